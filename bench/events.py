"""User events and queries in clusters of ten. All events are sent with `coalesce` false."""

import math
import random
import statistics
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from itertools import islice
from typing import NamedTuple

from cluster import (
    KINDS,
    LIMIT,
    Agent,
    Streams,
    Told,
    agents,
    both,
    by_field,
    in_turn,
    row,
    tool,
    until,
)
from partner import keep_step

from serfd.client.connection import Connection

SIZE = 10
BURST = 1000
PAYLOAD_SIZE = 100
BURST_LIMIT = 30.0
"""Seconds from the last request; later events, from a push/pull, are not counted."""
SINGLES = 10
"""Events or queries per run."""
SINGLE_LIMIT = 10.0
"""Seconds after which a single event counts as lost."""


class Heard(NamedTuple):
    """The events of a burst that one node received."""

    kind: str
    share: float
    """Percentage of the events."""
    whole: bool
    """Whether each event arrived once, in the order of the Lamport times."""
    last: float
    """Seconds from the first request to the last delivery."""
    cpu: float
    """CPU seconds until no agent has an event left to send, or until `BURST_LIMIT`."""


def events(quick: bool) -> None:
    """1,000 user events through one connection to 10 agents: share delivered, CPU time."""
    what = f"{BURST:,} events into {SIZE}"
    _burst_rows(what, in_turn(_burst, 3, what))
    if not quick:
        mixed = [_burst("mixed") for _ in range(3)]
        _burst_rows(
            f"{BURST:,} into a serfd of {SIZE // 2} and {SIZE // 2}",
            {kind: [[it for it in run if it.kind == kind] for run in mixed] for kind in KINDS},
        )


def _burst(kind: str) -> list[Heard]:
    with agents(kind, SIZE) as made:
        return burst(made)


def burst(made: Sequence[Agent]) -> list[Heard]:
    """Send `BURST` events to the first agent, and return what each agent has received."""
    with Streams(made, "user") as streams:
        keep_step()
        before = [agent.cpu() for agent in made]
        start = time.monotonic()
        for i in range(BURST):
            payload = b"%04d" % i
            made[0].client.event("burst", payload.ljust(PAYLOAD_SIZE, b"."), coalesce=False)
        with suppress(TimeoutError):
            until(
                lambda: not any(agent.count("event_queue") for agent in made),
                "no event waits to be sent", every=0.25, limit=BURST_LIMIT,
            )  # fmt: skip
        used = [agent.cpu() - cpu for agent, cpu in zip(made, before, strict=True)]
        return [
            _heard(agent, told, start, cpu)
            for agent, told, cpu in zip(made, streams.told, used, strict=True)
        ]


def _heard(agent: Agent, told: Sequence[Told], start: float, cpu: float) -> Heard:
    numbers = [int(record.body["Payload"][:4]) for record in told]
    ltimes = [record.body["LTime"] for record in told]
    whole = numbers == list(range(BURST)) and ltimes == sorted(set(ltimes))
    last = told[-1].at - start if told else math.inf
    return Heard(agent.kind, 100 * len(set(numbers)) / BURST, whole, last, cpu)


def _burst_rows(what: str, runs: dict[str, list[list[Heard]]]) -> None:
    taken = by_field({kind: list(map(_summary, each)) for kind, each in runs.items()})
    for (which, unit, goal), values in zip(
        (
            ("delivered, mean", "%", ""),
            ("delivered, worst node", "%", "≥ 100 %"),
            ("nodes that receive each once, in order", "%", "≥ 100 %"),
            ("until the last is received", "s", "≤ 1.5 s"),
            ("CPU per agent", "s", ""),
            ("CPU per event delivered", "µs", "≤ 0.6"),
        ),
        taken,
        strict=True,
    ):
        row(f"{what}: {which}", *values, unit, goal)


def _summary(nodes: Sequence[Heard]) -> tuple[float, ...]:
    """Return one run's value for each row of `_burst_rows`."""
    share = statistics.mean(node.share for node in nodes)
    cpu = statistics.mean(node.cpu for node in nodes)
    return (
        share,
        min(node.share for node in nodes),
        statistics.mean(100 * node.whole for node in nodes),
        max(node.last for node in nodes),
        cpu,
        1e6 * cpu / (BURST * share / 100),
    )


def event(quick: bool) -> None:
    """A single user event: time until each of 9 other agents receives it."""
    what = f"event to each of {SIZE - 1} others"
    _delay_rows(what, event_times, 3 if quick else 7, "≤ 3 ms")


def _delay_rows(what: str, times: Callable[..., list[float]], runs: int, goal: str) -> None:
    def once(kind: str) -> tuple[float, float]:
        with agents(kind, SIZE) as made:
            took = times(made, pause=_pause)
        return statistics.median(took), max(took)

    median, longest = by_field(in_turn(once, runs, what))
    row(f"{what}, median", *median, "ms", goal)
    row(f"{what}, max", *longest, "ms", "")


def event_times(made: Sequence[Agent], pause: Callable[[], None]) -> list[float]:
    """Return the milliseconds from each event at the first agent to each other agent."""
    took: list[float] = []
    with Streams(made[1:], "user") as streams:
        for i in range(SINGLES):
            pause()
            name = f"single-{i}"
            start = time.monotonic()
            made[0].client.event(name, b"." * PAYLOAD_SIZE, coalesce=False)
            with suppress(TimeoutError):
                until(
                    lambda name=name: max(streams.heard(name)) < math.inf, f"all have {name}",
                    every=0.02, limit=SINGLE_LIMIT,
                )  # fmt: skip
            took += [1000 * (at - start) for at in streams.heard(name)]
    return took


def query(quick: bool) -> None:
    """A query answered by a client of each of 10 agents: time to the last answer."""
    _delay_rows(f"query, last of {SIZE} answers", query_times, 3 if quick else 7, "≤ 0.5")


def query_times(made: Sequence[Agent], pause: Callable[[], None]) -> list[float]:
    """Return the milliseconds from each query at the first agent to its last answer."""
    took: list[float] = []
    with Streams(made, "query", answer=b"yes"), ExitStack() as stack:
        for _ in range(SINGLES):
            # Does not wait for the end of the query, which a real agent delays.
            client = stack.enter_context(Connection(made[0].rpc))
            client.stats()
            pause()
            start = time.monotonic()
            answers = len(list(islice(_responses(client), len(made))))
            took.append(1000 * (time.monotonic() - start) if answers == len(made) else math.inf)
    return took


def _responses(client: Connection):
    return (answer for answer in client.query("benchmark") if answer["Type"] == "response")


def query_command(quick: bool) -> None:
    """The same query from the command line: time until the command returns."""
    what = "query, until the command returns"
    row(what, *both(_query_command, 3 if quick else 5, what), "s", "≤ 0.5 s")


def _query_command(kind: str) -> float:
    """Seconds that the command line tool runs."""
    with agents(kind, SIZE) as made, Streams(made, "query", answer=b"yes"):
        start = time.monotonic()
        command = [tool(kind), "query", f"-rpc-addr={made[0].rpc}", "benchmark"]
        done = subprocess.run(command, capture_output=True, check=True, timeout=LIMIT)
        took = time.monotonic() - start
    heard = done.stdout.count(b"Response from")
    assert heard == SIZE, f"{heard} of {SIZE} answers: {done.stdout!r}"
    return took


def _pause() -> None:
    """Wait, so that requests fall at different moments of the gossip interval."""
    time.sleep(random.uniform(0.2, 0.6))

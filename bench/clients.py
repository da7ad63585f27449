"""How RPC clients and script handlers load one agent and slow each other down."""

import math
import os
import statistics
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from cluster import (
    Agent,
    Streams,
    Told,
    agents,
    announce,
    both,
    by_field,
    in_turn,
    row,
    until,
    within,
)
from partner import keep_step

from serfd.client.connection import Connection
from serfd.client.errors import SerfError

SUBSCRIBERS = 100
REQUESTS = 100
"""`members` requests while a handler runs."""
PROBES = 25
"""Events whose way to a stream is timed."""
WAITED = 0.1
"""Seconds from which such an event has waited for the handler."""
BACKLOG = 20
"""Events sent to a handler before the measured ones."""
FLOOD = 5000
"""Events sent to an agent whose handler hangs."""
PATIENCE = 10.0
"""Seconds after which something counts as never happening."""
STUCK = 3.0
"""Seconds without any answer after which a connection counts as dead."""


def members_rpc(quick: bool) -> None:
    """CPU time of an agent per `members` request, with 50, 1,000 and 5,000 members."""
    for size in (50, 1000, 5000):
        requests = (200_000 if quick else 1_000_000) // (size + 200)
        what = f"`members` of {size:,}, CPU of the agent"
        taken = both(partial(members_cpu, size=size, requests=requests), 3 if quick else 5, what)
        row(what, *taken, "µs", "≤ 1")


def members_cpu(kind: str, *, size: int, requests: int) -> float:
    """Return the CPU microseconds for each `members` request of an agent with `size` members."""
    with Agent(kind, "n1") as agent:
        announce(agent, size - 1)
        agent.client.members()
        keep_step()
        before = agent.cpu()
        for _ in range(requests):
            agent.client.members()
        return 1e6 * (agent.cpu() - before) / requests


class Fanout(NamedTuple):
    """How an agent delivered some events to its subscribers."""

    lost: int
    """Records that did not arrive."""
    cpu: float
    """Microseconds per record."""


def subscribers(quick: bool) -> None:
    """100 streams of all events from one agent: records lost, and CPU time per record.

    Requests one after the other keep the agent busy; with 50 ms between them, each record wakes it.
    """
    for pace, interval, count in (
        ("one after the other", 0.0, 200 if quick else 1000),
        ("every 50 ms", 0.05, 50 if quick else 100),
    ):
        what = f"events to {SUBSCRIBERS} streams, {pace}"
        lost, cpu = by_field(in_turn(partial(fan_out, count=count, interval=interval), 3, what))
        row(f"{what}: CPU per record", *cpu, "µs", "≤ 2")
        of = count * SUBSCRIBERS
        row(f"{what}: lost out of {of:,}, worst run", *map(max, lost), "records", "≤ 0 records")


def fan_out(kind: str, count: int, interval: float) -> Fanout:
    with agents(kind, 1) as made, Streams(made * SUBSCRIBERS, "*") as streams:
        keep_step()
        before = made[0].cpu()
        for i in range(count):
            made[0].client.event("news", b"%04d" % i * 25, coalesce=False)
            time.sleep(interval)
        with suppress(TimeoutError):
            until(
                lambda: all(_user_events(told) == count for told in streams.told),
                "every stream has every event", every=0.2, limit=PATIENCE,
            )  # fmt: skip
        used = made[0].cpu() - before
        heard = sum(map(_user_events, streams.told))
    return Fanout(count * SUBSCRIBERS - heard, 1e6 * used / heard)


def _user_events(told: Sequence[Told]) -> int:
    return sum(record.body["Event"] == "user" for record in told)


class Beside(NamedTuple):
    """How fast an agent does other work while a script handler runs, in milliseconds."""

    members: float
    """Until it answers `members`."""
    join: float
    """Until it lists a member that joined through another agent."""
    event: float
    """Until an event arrives on a stream."""


def slow_handler(quick: bool) -> None:
    """How fast an agent does other work while its script handler fails, sleeps or hangs.

    20 events wait for the script, unless it fails, while the other work is timed. "Never" means
    more than 10 seconds. Events count as accepted until a request has had no answer for 3 seconds.
    """
    with _hanging() as hang:
        for handler, script in (
            ("no handler", ""),
            ("handler fails", "exit 1"),
            ("handler sleeps", "sleep 0.2"),
            ("handler hangs", hang),
        ):

            def once(kind: str, script: str = script) -> Beside:
                return _beside(kind, script)

            runs = in_turn(once, 3 if quick else 5, handler)
            for what, goal, taken in zip(
                ("`members`", "join seen", "event to a stream"),
                ("≤ 10 ms", "≤ 0.5", "≤ 10 ms"),
                by_field(runs), strict=True,
            ):  # fmt: skip
                row(f"{handler}: {what}", *taken, "ms", goal)
        accepted = both(lambda kind: _flood(kind, hang), 3, "flood")
    row(f"handler hangs: events accepted, of {FLOOD:,}", *accepted, "events", f"≥ {FLOOD:,} events")


@contextmanager
def _hanging() -> Iterator[str]:
    """A script that hangs until the benchmark ends, even if the benchmark is killed."""
    with tempfile.TemporaryDirectory() as folder:
        pipe = Path(folder) / "never"
        os.mkfifo(pipe)
        writer = os.open(pipe, os.O_RDWR)
        try:
            yield f"exec cat {pipe}"
        finally:
            os.close(writer)


def _handled(script: str) -> list[str]:
    return [f"-event-handler=user={script}"] if script else []


def _beside(kind: str, script: str) -> Beside:
    with (
        Agent(kind, "slow", *_handled(script)) as slow,
        Agent(kind, "other") as other,
        Agent(kind, "late") as late,
        Streams([slow], "user") as streams,
    ):
        other.join(slow)
        until(lambda: slow.count() == 2, "slow lists other")
        for _ in range(BACKLOG):
            slow.client.event("load", coalesce=False)
        members = [within(PATIENCE, lambda: _members(slow))]
        while len(members) < REQUESTS and members[-1] < math.inf:
            members.append(within(PATIENCE, lambda: _members(slow)))

        def join() -> None:
            late.join(other)
            until(lambda: slow.count() == 3, "slow lists late", every=0.001)

        joined = within(PATIENCE, join)
        heard = [_to_stream(slow, streams, "probe")]
        # An event that has waited for the handler leaves no backlog for the next one.
        while len(heard) < PROBES and heard[-1] < WAITED:
            heard.append(_to_stream(slow, streams, f"probe{len(heard)}"))
    took = statistics.median(members), joined, statistics.median(heard)
    return Beside(*(1000 * seconds for seconds in took))


def _to_stream(agent: Agent, streams: Streams, name: str) -> float:
    """Seconds until an event is on the agent's own stream; inf if it never is."""
    start = time.monotonic()
    agent.client.event(name, coalesce=False)
    with suppress(TimeoutError):
        until(lambda: streams.heard(name)[0] < math.inf, f"the stream has {name}", limit=PATIENCE)
    return streams.heard(name)[0] - start


def _members(agent: Agent) -> None:
    with Connection(agent.rpc) as client:
        client.members()


def _flood(kind: str, hang: str) -> int:
    """Number of events that an agent accepts after its handler hangs on the first."""
    taken = 0
    with Agent(kind, "slow", *_handled(hang)) as slow:

        def send() -> None:
            nonlocal taken
            with suppress(SerfError):  # the agent ends first
                for _ in range(FLOOD):
                    slow.client.event("load", coalesce=False)
                    taken += 1

        sending = threading.Thread(target=send, daemon=True)
        sending.start()
        before = -1
        while sending.is_alive() and taken > before:
            before = taken
            sending.join(STUCK)
    return taken

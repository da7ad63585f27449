"""Shared by the benchmarks: agents of both kinds, their event streams, rows of the table."""

import math
import operator
import os
import selectors
import shlex
import socket
import statistics
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import msgpack

from serfd.client.connection import Connection
from serfd.client.errors import SerfError

sys.path.append(str(Path(__file__).resolve().parents[1]))
from scripts.agent_process import AgentProcess, command_of, free_port

Runs = float | Sequence[float]
"""The value of a single run, or that of each of several."""

BIN = Path(os.environ.get("SERFD_BIN") or Path(sys.executable).parent)
"""The folder of the `serfd` and `serfctl` to measure."""
KINDS = ("serf", "serfd")
LIMIT = 120.0
"""Seconds to wait for a condition; then the run fails."""
COMPARE = {"≤": operator.le, "<": operator.lt, "≥": operator.ge}

_installations = [BIN]


@contextmanager
def installation(folder: Path) -> Iterator[None]:
    """Within the block, start the `serfd` and `serfctl` of this folder instead of `BIN`'s."""
    _installations.append(folder)
    try:
        yield
    finally:
        _installations.pop()


def tool(kind: str) -> str:
    """Return the program that sends commands to an agent of this kind."""
    return "serf" if kind == "serf" else str(_installations[-1] / "serfctl")


def bundled_plugin(name: str) -> Path:
    """Return the file of a plugin in the current installation; an editable one has this tree's."""
    installed = _installations[-1].parent.glob(f"lib/*/*-packages/serfd/bundled_plugins/{name}.py")
    return next(installed, Path(__file__).resolve().parents[1] / f"plugins/{name}.py")


class Agent:
    """One agent of either kind, as a child process that ends when this process ends."""

    def __init__(self, kind: str, name: str, *options: str, profile: str = "lan") -> None:
        self.kind = kind
        self.name = name
        self._child = child = AgentProcess(
            kind, name, ["setpriv", "--pdeathsig=KILL", *command_of(kind, _installations[-1])],
            [f"-profile={profile}", *options],
            folder=Path(), env={}, keeps_log=False, own_group=True,
        )  # fmt: skip
        child.launch(f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}")
        self.addr, self.rpc, self.process = child.bind, child.rpc_addr, child.process
        try:
            self.client = until(self._connect, f"{name} answers RPC", every=0.001)
        except BaseException:
            self.end()
            raise

    def __enter__(self) -> Agent:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    def _connect(self) -> Connection | None:
        assert self._child.is_running, f"the agent has exited: {shlex.join(self.process.args)}"
        try:
            client = Connection(self.rpc)
            self.connected_at = time.monotonic()
            client.call("stats", None)
        except OSError, SerfError:  # not up yet; `until` limits the wait
            return None
        return client

    def count(self, key: str = "members") -> int:
        return int(self.client.call("stats", None)["serf"][key])

    def join(self, other: Agent) -> None:
        self.client.call("join", {"Existing": [other.addr], "Replay": False})

    def cpu(self) -> float:
        """CPU seconds used so far by all threads, to the nanosecond."""
        tasks = Path(f"/proc/{self.process.pid}/task").iterdir()
        return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks) / 1e9

    def children_cpu(self) -> float:
        """CPU seconds used by child processes that have ended, in steps of 10 ms."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK")

    def has_children(self) -> bool:
        tasks = Path(f"/proc/{self.process.pid}/task").iterdir()
        return any((task / "children").read_text() for task in tasks)

    def rss(self) -> float:
        """Resident memory in MiB."""
        return self._child.rss() / 2**20

    def end(self) -> None:
        """Kill the agent and its scripts, which are in the same process group."""
        self._child.kill()


@contextmanager
def agents(
    kind: str, size: int, *options: str, profile: str = "lan", joined: bool = True
) -> Iterator[list[Agent]]:
    """Start `size` agents. If `joined`, join them and wait until each lists all of them.

    With the kind `mixed`, serfd and serf alternate, serfd first.
    """
    made: list[Agent] = []
    try:
        for i in range(size):
            its_kind = kind if kind in KINDS else KINDS[1 - i % 2]
            made.append(Agent(its_kind, f"n{i}", *options, profile=profile))
        if joined:
            for agent in made[1:]:
                agent.join(made[0])
            for agent in made:
                until(lambda agent=agent: agent.count() == size, f"{agent.name} lists {size}")
        yield made
    finally:
        for agent in made:
            agent.end()


class Told(NamedTuple):
    """A record that arrived on a stream."""

    at: float
    """Monotonic seconds."""
    body: dict[str, Any]


class Streams:
    """One stream of events from each of several agents, all read by one thread."""

    def __init__(
        self, agents: Sequence[Agent], wanted: str, *, answer: bytes | None = None
    ) -> None:
        """Open the streams. `wanted` is a type as in spec/rpc 6; `answer` answers every query."""
        self._connections = [_Connection(agent, wanted, answer) for agent in agents]
        self.told = [connection.told for connection in self._connections]
        """For each stream, the records that have arrived."""
        self._closed = False
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def __enter__(self) -> Streams:
        return self

    def __exit__(self, *_: object) -> None:
        self._closed = True
        self._thread.join()
        for connection in self._connections:
            connection.socket.close()

    def heard(self, name: str) -> list[float]:
        """When the user event `name` arrived on each stream, in monotonic seconds; inf if never."""
        return [
            next((record.at for record in told if record.body["Name"] == name), math.inf)
            for told in self.told
        ]

    def _read(self) -> None:
        with selectors.DefaultSelector() as selector:
            for connection in self._connections:
                selector.register(connection.socket, selectors.EVENT_READ, connection)
            while not self._closed:
                for key, _ in selector.select(timeout=0.1):
                    if not key.data.read():
                        selector.unregister(key.fileobj)


class _Connection:
    """One RPC connection with one stream."""

    _STREAM, _STOP, _RESPOND = 1, 2, 3

    def __init__(self, agent: Agent, wanted: str, answer: bytes | None) -> None:
        self.told: list[Told] = []
        self._answer = answer
        self._unpacker = msgpack.Unpacker(raw=False, unicode_errors="surrogateescape")
        self._answered: set[int] = set()
        self._record_follows = False
        host, _, port = agent.rpc.partition(":")
        self.socket = socket.create_connection((host, int(port)))
        self._ask("handshake", 0, {"Version": 1})
        self._ask("stream", self._STREAM, {"Type": wanted})
        # A real agent starts a stream after its reply. It serves requests in order, so the stream
        # has started when the agent answers this `stop`, which stops nothing.
        self._ask("stop", self._STOP, {"Stop": 99})
        while self._STOP not in self._answered:
            assert self.read(), f"{agent.name} closed the connection"

    def read(self) -> bool:
        """Wait for bytes and handle them. Returns false if the agent closed the connection."""
        data = self.socket.recv(1 << 16)
        now = time.monotonic()
        self._unpacker.feed(data)
        for value in self._unpacker:
            if self._record_follows:
                self._record_follows = False
                self.told.append(Told(now, value))
                if self._answer is not None:
                    answer = {"ID": value["ID"], "Payload": self._answer}
                    self._ask("respond", self._RESPOND, answer)
            elif value["Seq"] == self._STREAM and self._STREAM in self._answered:
                self._record_follows = True
            elif value["Seq"] != self._RESPOND:  # The asker notices if an answer was too late.
                assert not value["Error"], value
                self._answered.add(value["Seq"])
        return bool(data)

    def _ask(self, command: str, seq: int, body: dict[str, Any]) -> None:
        header = {"Command": command, "Seq": seq}
        self.socket.sendall(msgpack.packb(header) + msgpack.packb(body))


def until(
    condition: Callable[[], object], what: str, *, every: float = 0.005, limit: float = LIMIT
):
    deadline = time.monotonic() + limit
    while True:
        found = condition()
        if found:
            return found
        if time.monotonic() > deadline:
            raise TimeoutError(f"not within {limit:.0f} s: {what}")
        time.sleep(every)


def within(seconds: float, call: Callable[[], object]) -> float:
    """Seconds that `call` takes; inf if more than `seconds`, and then its thread runs on."""
    took = math.inf
    start = time.monotonic()

    def run() -> None:
        nonlocal took
        with suppress(SerfError):  # the agent ends first
            call()
            took = time.monotonic() - start

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(seconds)
    return took


def announcement(size: int, *, packed: bool, port: int = 7946) -> bytes:
    """A push/pull request that announces `size` members with repeating tags."""
    from serfd.protocol.wire.envelope import Envelope
    from serfd.protocol.wire.push_pull_state import PushPullState
    from serfd.protocol.wire.serf_messages import encode, encode_tags
    from serfd.protocol.wire.stream import seal_stream
    from serfd.protocol.wire.swim_messages import NodeState, encode_push_pull

    metas = [
        encode_tags({"role": role, "dc": dc, "version": "1.4.2"}, protocol=5)
        for role in ("web", "db", "cache") for dc in ("east", "west")
    ]  # fmt: skip
    states = [
        NodeState(f"node-{i:05}", bytes((127, 9, i >> 8, i & 255)), port, metas[i % 6], 1, 0,
                  bytes((1, 5, 2, 2, 5, 5)))
        for i in range(size)
    ]  # fmt: skip
    names = {state.name: 1 for state in states}
    user = encode(PushPullState(5, names, [], 1, [], 1))
    body = encode_push_pull(states, user, join=True)
    if packed:
        from serfd.protocol.wire.envelope import compressed

        return compressed(body)
    return seal_stream(body, Envelope(compress=False), calling=True, nonce=bytes)


def announce(agent: Agent, size: int, *, port: int = 7946) -> None:
    """Announce `size` members with this port to a running agent. They need not exist."""
    host, _, own_port = agent.addr.partition(":")
    with socket.create_connection((host, int(own_port))) as s:
        s.sendall(announcement(size, packed=False, port=port))
        while s.recv(65536):
            pass
    until(lambda: agent.count() >= size, f"{agent.name} lists {size} members")


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


class Row(NamedTuple):
    """A row of a table. Two values at the same index were measured as a pair."""

    what: str
    theirs: Sequence[float]
    """The value of each run of the other program; empty if only serfd was measured."""
    ours: Sequence[float]
    """The value of each run of serfd."""
    unit: str
    goal: str = ""
    """`≤ 0.5` limits the ratio, `≤ 5 ms` limits serfd's value; empty if there is no goal."""
    shows_ranges: bool = False
    """Whether each program's range follows its value, even if there is a ratio."""

    @property
    def ratios(self) -> list[float]:
        """serfd's value divided by the other, for each pair in which the other is not 0."""
        pairs = zip(self.theirs, self.ours, strict=bool(self.theirs))
        return [ours / theirs for theirs, ours in pairs if theirs]

    def __str__(self) -> str:
        return f"| {' | '.join([self.what, *self.figures(), self._goal_reached()])} |"

    def figures(self) -> list[str]:
        """Return the medians of the other program, of serfd and of the ratios, as cells.

        The range of the runs follows the ratio, or serfd's value if there is no ratio.
        """
        ratios = self.ratios
        theirs = _cell(self.theirs, _value, self.unit, with_range=self.shows_ranges)
        ours = _cell(self.ours, _value, self.unit, with_range=self.shows_ranges or not ratios)
        return [theirs, ours, _cell(ratios, _ratio, "", with_range=True)]

    def _goal_reached(self) -> str:
        if not self.goal:
            return ""
        sign, bound, *of = self.goal.split()
        measured = statistics.median(self.ours if of else self.ratios or self.ours)
        met = COMPARE[sign](measured, float(bound.replace(",", "")))
        return f"{self.goal}, {'met' if met else 'missed'}"


WIDE_RANGE = 1.2
"""If the highest run exceeds the lowest by more than this factor, a third digit would be noise."""
TABLE_HEAD = "| what | serf | serfd | ratio | goal |\n|---|---:|---:|---:|---|"
ROWS: list[Row] = []
"""All rows of this run."""


def row(
    what: str, theirs: Runs | None, ours: Runs, unit: str, goal: str, *, shows_ranges: bool = False
) -> None:
    """Print a row of the table, and keep it."""
    ROWS.append(Row(what, _listed(theirs), _listed(ours), unit, goal, shows_ranges))
    print(ROWS[-1], flush=True)


def _listed(runs: Runs | None) -> Sequence[float]:
    if runs is None:
        return []
    return runs if isinstance(runs, Sequence) else [runs]


def _cell(
    runs: Sequence[float], written: Callable[[float, int], str], unit: str, *, with_range: bool
) -> str:
    if not runs:
        return "–"
    digits = 2 if max(runs) > WIDE_RANGE * min(runs) else 3
    median = statistics.median(runs)
    parts = [written(median, digits)]
    if unit and median != math.inf:
        parts.append(unit)
    if with_range and len(runs) > 1:
        parts.append(f"({written(min(runs), digits)}–{written(max(runs), digits)})")
    return " ".join(parts)


def _value(number: float, digits: int) -> str:
    if number == math.inf:
        return "never"
    rounded = float(f"{number:.{digits}g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:g}"


def _ratio(number: float, digits: int) -> str:
    if number >= 10:
        return _value(number, digits)
    decimals = 2 if round(number, 2) < 1 else digits - 1
    return f"{number:.{decimals}f}"


def in_turn[T](
    measure: Callable[[str], T], runs: int, what: str, *, kinds: Sequence[str] = KINDS
) -> dict[str, list[T]]:
    """Results of `measure` for each kind. The kinds alternate, run after run."""
    taken: dict[str, list[T]] = {kind: [] for kind in kinds}
    for run in range(runs):
        for kind in kinds:
            taken[kind].append(measure(kind))
            found = taken[kind][-1]
            shown = f"{found:.3f}" if isinstance(found, float) else _brief(found)
            say(f"  {what}, run {run + 1}/{runs}, {kind}: {shown}")
    return taken


def _brief(found: object) -> str:
    return f"{len(found)} measured" if isinstance(found, list) else str(found)


def both(measure: Callable[[str], float], runs: int, what: str) -> list[list[float]]:
    """Return the values of serf's runs and those of serfd's runs, measured in turn."""
    return list(in_turn(measure, runs, what).values())


def by_field(taken: dict[str, list[Sequence[float]]]) -> list[tuple[Sequence[float], ...]]:
    """Regroup runs that each return several values: for each of those, the runs of each kind."""
    return list(zip(*(zip(*runs, strict=True) for runs in taken.values()), strict=True))

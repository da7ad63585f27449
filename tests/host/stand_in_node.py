"""The daemon's agent, as the agent of a plugin uses it, with fixed members."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import Clock

from serfd.agent.agent import Agent, PluginStats
from serfd.config.durations import Seconds
from serfd.events import Member, QueryAnswer, QueryDone, Status
from serfd.metrics import Metrics
from serfd.serf.coordinates import Coordinate
from serfd.serf.query_values import EVERYBODY, QueryParams
from serfd.subprocesses.process import ProcessResult

RAN = ProcessResult(0, b"", b"", timed_out=False, seconds=Seconds(1.0))
NUMBERS = PluginStats(
    name="notebook", state="running", source="", durable=False, calls=1, errors=0, timeouts=0,
    merged=0, lost=0, waiting=0, seconds=0.5, last_error="",
)  # fmt: skip
FAR = Coordinate((0.1,) + (0.0,) * 7, 1.5, 0.0, 1e-5)
HERE = Coordinate((0.0,) * 8, 1.5, 0.0, 1e-5)


def member(name: str, status: Status = Status.ALIVE, **tags: str) -> Member:
    return Member(name, b"\x7f\0\0\1", 7946, tags, status, bytes(6))


class StandInNode(Agent):
    """The daemon's agent, with fixed members."""

    name = "n2"
    metrics = Metrics()
    reactor = Clock()

    def __init__(self) -> None:
        self.metrics = Metrics()
        self.reactor = Clock()
        self.plugins = lambda: [NUMBERS]
        self.asked: list[tuple[str, bytes, QueryParams]] = []
        self.answered: Callable[[QueryAnswer], None] = lambda answer: None
        self.query_over: Deferred[QueryDone] = Deferred()
        self.ran: dict[str, Any] = {}

    def members(self) -> list[Member]:
        return [
            member("n3", Status.FAILED, role="web"),
            member("n1", role="web", dc="east"),
            member("n2", role="db"),
            member("n4", Status.LEFT),
        ]

    def member(self, name: str) -> Member | None:
        return next((each for each in self.members() if each.name == name), None)

    def status_counts(self) -> dict[Status, int]:
        return {Status.ALIVE: 2}

    def stats(self) -> dict[str, dict[str, str]]:
        return {"serf": {"isolated": "false"}}

    def coordinate(self, name: str) -> Coordinate | None:
        return {"n1": FAR, "n2": HERE}.get(name)

    def query(
        self,
        name: str,
        payload: bytes = b"",
        *,
        answered: Callable[[QueryAnswer], None],
        params: QueryParams = EVERYBODY,
    ) -> "Deferred[QueryDone]":
        self.asked.append((name, payload, params))
        self.answered = answered
        return self.query_over

    def run(
        self,
        argv: Sequence[str],
        *,
        stdin: bytes = b"",
        env: Mapping[str, str],
        timeout: Seconds | None,
        output_max: int,
        pid_file: str = "",
    ) -> "Deferred[ProcessResult]":
        self.ran = {"argv": argv, "env": env, "timeout": timeout}
        return succeed(RAN)


class Caller:
    """Calls functions immediately, and records their results."""

    def __init__(self) -> None:
        self.virtual = Clock()
        self.clock: IReactorTime = self.virtual
        self.called: list[object] = []

    def call(self, function: Callable[[], object]) -> "Deferred[object]":
        self.called.append(function())
        return succeed(None)

    def failed(self, why: str) -> None:
        self.called.append(f"failed: {why}")

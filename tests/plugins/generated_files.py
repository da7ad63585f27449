"""A node on virtual time for plugins that write files: its members, and the programs they start.

Functions for threads run immediately, or when the test calls them.
"""

from collections import Counter
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from random import Random
from types import SimpleNamespace
from typing import Any, ClassVar

from twisted.internet.defer import Deferred, execute, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import Clock

from serfd.agent.agent import Agent
from serfd.agent.history import History
from serfd.agent.problem_list import ProblemList
from serfd.agent.watches import Watches
from serfd.config.durations import Seconds
from serfd.events import Event, Member, Status, Trust
from serfd.host.plugin_agent import PluginAgent
from serfd.metrics import Metrics
from serfd.subprocesses.process import ProcessResult
from tests.plugins.values import bundled, member

__all__ = ["DirectCaller", "Node", "agent_of", "bundled", "member"]


def exited(status: int = 0, output: bytes = b"", *, timed_out: bool = False) -> ProcessResult:
    return ProcessResult(status, output, b"", timed_out, Seconds(0.1))


@dataclass
class Started:
    """A program that a plugin started."""

    argv: list[str]
    timeout: Seconds | None
    done: "Deferred[ProcessResult]"


class Node(Agent):
    """The core's side of a plugin's agent."""

    name = "me"
    tags: ClassVar[dict[str, str]] = {}
    metrics = Metrics()

    def __init__(self) -> None:
        self.reactor = Clock()
        self.random = Random(1)
        self.known: dict[str, Member] = {}
        self.started: list[Started] = []
        self.held: list[tuple[Deferred[Any], Callable[[], Any]]] = []
        self.holds_threads = False
        self.program_result: ProcessResult | None = None
        """The result of every program; if None, the test fires the Deferred of each."""
        self.isolated = self.waiting = False
        self.failures: list[str] = []
        self.started_at = 0.0
        self.listeners: list[Callable[[Event], None]] = []
        self.changes = 0
        self.seen: dict[str, Member] = {}
        self.watches = Watches(self, lambda: self.trust)
        self.history = History(self)
        self.problem_list = ProblemList(self, 0, lambda: 0)
        self.put(member("me", 1))

    @property
    def is_isolated(self) -> bool:
        return self.isolated

    @property
    def awaits_others(self) -> bool:
        return self.waiting

    @property
    def trust(self) -> Trust:
        return Trust.JOINING if self.waiting else Trust.ISOLATED if self.isolated else Trust.TRUSTED

    def take_changed(self, notify):
        before, self.seen = self.seen, dict(self.known)
        return [name for name in before | self.seen if before.get(name) != self.seen.get(name)]

    def members(self) -> list[Member]:
        return list(self.known.values())

    @property
    def members_version(self) -> int:
        return self.changes

    def member(self, name: str) -> Member | None:
        return self.known.get(name)

    def status_counts(self) -> Mapping[Status, int]:
        return Counter(each.status for each in self.known.values())

    def subscribe(self, listener: Callable[[Event], None]) -> Callable[[], None]:
        self.listeners.append(listener)
        return lambda: self.listeners.remove(listener)

    def put(self, *members: Member) -> None:
        self.changes += 1
        self.known.update((each.name, each) for each in members)

    @property
    def threads(self) -> Any:
        return SimpleNamespace(run=lambda pool, *call, **kwargs: self.in_thread(*call, **kwargs))

    def in_thread(self, function: Any, *args: Any, **kwargs: Any) -> "Deferred[Any]":
        if not self.holds_threads:
            return execute(function, *args, **kwargs)
        held: Deferred[Any] = Deferred()
        self.held.append((held, lambda: function(*args, **kwargs)))
        return held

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
        if self.program_result is not None:
            return succeed(self.program_result)
        done: Deferred[ProcessResult] = Deferred()
        self.started.append(Started(list(argv), timeout, done))
        return done

    def programs(self) -> list[Started]:
        """Return the programs started since the last call."""
        started, self.started = self.started, []
        return started

    def program(self) -> Started:
        """Return the only program started since the last call."""
        (one,) = self.programs()
        return one

    def pass_time(self, seconds: float) -> None:
        """Advance the clock from call to call, so that each runs at its exact time."""
        self.watches.update()
        end = self.reactor.seconds() + seconds
        while calls := [c for c in self.reactor.getDelayedCalls() if c.getTime() <= end]:
            self.reactor.advance(max(0.0, calls[0].getTime() - self.reactor.seconds()))
        self.reactor.advance(max(0.0, end - self.reactor.seconds()))


class DirectCaller:
    """Calls a plugin's own functions immediately, in place of the host."""

    def __init__(self, clock: IReactorTime, failures: list[str]) -> None:
        self.clock = clock
        self._failures = failures

    def call(self, function: Callable[[], object]) -> "Deferred[object]":
        result = function()
        return Deferred.fromCoroutine(result) if isinstance(result, Coroutine) else succeed(result)

    def failed(self, error: str) -> None:
        self._failures.append(error)


def agent_of(node: Node, plugin: str) -> PluginAgent:
    """Return the agent of the plugin with this name."""
    agent = PluginAgent(node, plugin, None)
    agent.serve(DirectCaller(node.reactor, node.failures))
    return agent

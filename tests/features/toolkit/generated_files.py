"""A generated file in a simulated cluster, with fake programs that check and reload it."""

from pathlib import Path
from typing import NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from serfd.config.durations import Seconds
from serfd.hooks import FileSettings, GeneratedFile
from serfd.system.subprocesses.process import ProcessResult
from serfd.testing import SerfCluster
from tests.plugins.agents import agent_in


def names(members, me, old) -> bytes:
    return "".join(f"{each.name}\n" for each in members).encode()


def exited(status: int = 0, output: bytes = b"", *, timed_out: bool = False) -> ProcessResult:
    return ProcessResult(status, output, b"", timed_out, Seconds(0.1))


class Started(NamedTuple):
    argv: list[str]
    timeout: float
    done: Deferred[ProcessResult]


class Programs:
    """Stands in for checks and reloads, so that a test decides when and how each of them ends."""

    def __init__(self, reactor) -> None:
        self._reactor = reactor
        self.started: list[Started] = []
        self.result: ProcessResult | None = None
        """The result of every program; if None, the test fires the Deferred of each."""

    def run(self, argv, *, timeout, stdin=b""):
        result = self.result
        if result is not None:
            return deferLater(self._reactor, 0, lambda: result)
        self.started.append(Started(list(argv), timeout, Deferred()))
        return self.started[-1].done

    def all(self) -> list[Started]:
        """Return the programs started since the last call."""
        started, self.started = self.started, []
        return started

    def one(self) -> Started:
        """Return the only program started since the last call."""
        (one,) = self.all()
        return one


class Generated:
    """A file on n1, with the names of the members and then the lines that the test adds."""

    def __init__(
        self, cluster: SerfCluster, folder: Path, render=names, plugin="web", **settings
    ) -> None:
        self.target = folder / "file.conf"
        self.cluster = cluster
        self.agent = agent_in(cluster, plugin)
        self.programs = Programs(self.agent.reactor)
        self.agent.run = self.programs.run
        self.renders = 0
        self.render = render
        self.lines: list[str] = []
        self.settings = {"target": str(self.target), **settings}
        self.file = self.another()

    def another(self) -> GeneratedFile:
        return GeneratedFile(self.agent, self.new_settings(), self._render)

    def _render(self, members, me, old) -> bytes:
        self.renders += 1
        content: bytes = self.render(members, me, old)
        return content + "".join(f"{line}\n" for line in self.lines).encode()

    def new_settings(self, **changed) -> FileSettings:
        return FileSettings(**{**self.settings, **changed})

    def start(self) -> None:
        self.file.start()
        self.cluster.run(0)

    def change(self, *lines: str) -> None:
        self.lines += lines
        self.file.changed()

    def settle(self, *lines: str) -> None:
        self.change(*lines)
        self.cluster.run(0.5)

    @property
    def content(self) -> str | None:
        return self.target.read_text() if self.target.exists() else None

    @property
    def others(self) -> set[str]:
        """The names of all other files in the directory."""
        return {path.name for path in self.target.parent.iterdir()} - {self.target.name}

"""An agent on a simulated node, and plugins that are loaded from files as in the daemon."""

import sys
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock

from serfd.base.errors import CommandError, ConfigError
from serfd.config.settings import Config
from serfd.events import (
    Member,
    MemberEvent,
    MemberEventKind,
    Query,
    Status,
    UserEvent,
)
from serfd.plugin_host import loader
from serfd.plugin_host.host import PluginHost
from serfd.plugin_host.interpreter.guest_loop import GuestLoop
from serfd.plugin_host.loader import LoadedPlugin, Loader
from serfd.sim.cluster import Cluster
from serfd.testing.virtual_child import VirtualChild
from serfd.testing.virtual_machine import VirtualAgent
from tests.plugin_host.storing_host import ClockMachine, storing_host

HEADER = """
from collections.abc import Sequence
from twisted.internet.defer import CancelledError, Deferred, succeed
from serfd.hooks import Agent, Member, Meta, Seconds, Struct, hookimpl
"""


RESPONSE_MAX = 100


class ObservedAgent(VirtualAgent):
    """The daemon's agent on n1 of a simulated cluster, n0 to n3, in which no time passes.

    The test publishes the events, and plugins note what they see in `seen`.
    """

    def __init__(self, clock: Clock) -> None:
        cluster = Cluster(4, seed=1)
        self.machine = ClockMachine(cluster, clock)
        super().__init__(self.machine, cluster.config, shut_down=lambda: None)
        self.seen: list[Any] = []
        self.gates: dict[str, Deferred[Any]] = {}
        self.time = 0.0
        self.queries: list[Query] = []
        self.responses: list[tuple[Query, bytes]] = []

    def gate(self, name: str) -> Deferred[Any]:
        """Return a Deferred that a plugin waits for and the test fires."""
        return self.gates.setdefault(name, Deferred())

    def block(self, seconds: float) -> None:
        """Let time pass as if a hook blocked the reactor."""
        self.time += seconds

    def happen(self, *names: str, kind: MemberEventKind = MemberEventKind.JOIN) -> None:
        members = tuple(
            Member(name, b"\x0a\0\0\x01", 7946, {}, Status.ALIVE, bytes(6)) for name in names
        )
        self.publish(MemberEvent(kind, members))

    def user_event_happens(self, name: str = "deploy", payload: bytes = b"") -> None:
        self.publish(UserEvent(1, name, payload, coalesce=False))

    def query_happens(
        self, name: str = "load", *, deadline: float = 10.0, source: str = "n2"
    ) -> Query:
        query = Query(1, len(self.queries), name, b"", source, deadline)
        self.queries.append(query)
        self.publish(query)
        return query

    def respond(self, query: Query, payload: bytes) -> Deferred[None]:
        """Note the response: the node could not send it, as the query did not come by gossip."""
        if len(payload) > RESPONSE_MAX:
            return fail(CommandError("response exceeds limit"))
        self.responses.append((query, payload))
        return succeed(None)

    @property
    def is_listened_to(self) -> bool:
        return bool(self._listeners)


class Plugins:
    """Directories of plugins, and the configuration that enables them."""

    def __init__(self, folder: Path, agent: ObservedAgent, spawn=None) -> None:
        self._spawn = spawn
        self.folder = folder
        self._agent = agent
        self.bundled = folder / "bundled"
        self.state_dir = str(folder / "state")
        self.own = folder / "own"
        self.bundled.mkdir()
        self.own.mkdir()

    def write(self, name: str, body: str, *, to: Path | None = None) -> Path:
        """Write a plugin's file.

        `body` is the body of its class `Plugin`, whose hooks find the stand-in agent in
        `self.agent`; or the whole file, if it has such a class.
        """
        body = textwrap.dedent(body)
        if "class Plugin" not in body:
            body = (
                "class Plugin:\n"
                "    def __init__(self, agent): self.agent = agent._agent\n"
                + textwrap.indent(body, "    ")
            )
        return self.write_module(name, body, to=to)

    def write_module(self, name: str, source: str, *, to: Path | None = None) -> Path:
        """Write a plugin's file as it is, but for some imports above it."""
        path = (to or self.own) / f"{name}.py"
        path.write_text(HEADER + textwrap.dedent(source))
        return path

    def load(
        self,
        *names: str,
        held: Sequence[LoadedPlugin] = (),
        handlers: Sequence[str] = (),
        tables: Mapping[str, dict[str, Any]] = {},
        **more_tables: dict[str, Any],
    ) -> list[LoadedPlugin]:
        config = Config(
            plugin_dirs=[str(self.own)],
            plugins={**{name: {} for name in names}, **tables, **more_tables},
            event_handlers=list(handlers),
            state_dir=self.state_dir,
            own_process=False,  # `both_modes` adds the other mode
            resync_members=False,  # the test publishes all events itself
        )
        return Loader(
            config, self._agent, held=held, bundled=self.bundled, spawn=self._spawn
        ).load()

    def error(
        self, *names: str, held: Sequence[LoadedPlugin] = (), **tables: dict[str, Any]
    ) -> str:
        """Return the error of a configuration that cannot be loaded."""
        with pytest.raises(ConfigError) as caught:
            self.load(*names, held=held, tables=tables)
        return str(caught.value)


class Install(Protocol):
    def __call__(
        self, name: str, value: str, source: str, *, package: str = "", version: str = "1.2"
    ) -> None: ...


@pytest.fixture
def install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Install:
    """A function that makes a package as if it were installed, with one entry point."""
    site = tmp_path / "site"
    monkeypatch.syspath_prepend(site)

    def install(
        name: str, value: str, source: str, *, package: str = "", version: str = "1.2"
    ) -> None:
        package = package or f"serfd_{name}"
        info = site / f"{package}-{version}.dist-info"
        info.mkdir(parents=True)
        (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {package}\nVersion: 1.2\n")
        (info / "entry_points.txt").write_text(f"[serfd.plugins]\n{name} = {value}\n")
        module = value.partition(":")[0]
        monkeypatch.delitem(sys.modules, module, raising=False)
        (site / f"{module}.py").write_text(source)

    return install


@pytest.fixture(autouse=True)
def forget_plugins() -> Iterator[None]:
    """Drop the modules of the plugins that a test has loaded."""
    yield
    for name in [name for name in sys.modules if name.startswith("serfd_plugin_")]:
        del sys.modules[name]


@pytest.fixture
def agent(clock: Clock) -> Iterator[ObservedAgent]:
    agent = ObservedAgent(clock)
    yield agent
    agent.machine.end()


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def plugins(tmp_path: Path, agent: ObservedAgent, request) -> Plugins:
    def spawn(name, root, ended):
        local = {each: getattr(agent, each) for each in ("seen", "gate", "gates", "block")}
        runtime = request.getfixturevalue("host").runtime
        runtime = runtime._replace(loop=GuestLoop(runtime.clock))
        return VirtualChild(runtime, local, root, ended, agent.machine.call_soon)

    return Plugins(tmp_path, agent, spawn)


@pytest.fixture(params=[False, True], ids=["daemon", "child"])
def both_modes(request, monkeypatch):
    """Run a test with each plugin in the daemon, and in a simulated process of its own."""
    tables = loader._tables

    def with_mode(config):
        mode = {"own_process": request.param}
        return {name: mode | table for name, table in tables(config).items()}

    monkeypatch.setattr(loader, "_tables", with_mode)
    return request.param


@pytest.fixture
def host(agent: ObservedAgent, clock: Clock) -> Iterator[PluginHost]:
    with storing_host(agent, clock, seconds=lambda: agent.time) as host:
        yield host

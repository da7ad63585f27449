"""Runs plugins in a `PluginHost` as the daemon does, on a clock that the test moves."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from serfd.agent.agent import PluginStats
from serfd.plugin_host.host import PluginHost
from serfd.plugin_host.loader import LoadedPlugin
from tests.plugin_host.conftest import Plugins

EMPTY = "pass"
WEBHOOK = """
class Plugin:
    class Settings(Struct, frozen=True, kw_only=True):
        url: str
        retries: int = 3
        every: Seconds = Seconds(10)
        api_token: str = ""
    def __init__(self, agent, settings):
        self.settings = settings
"""

RECORDER = """
@hookimpl
def start(self): self.agent.seen.append("{name} start")
@hookimpl
def stop(self): self.agent.seen.append("{name} stop")
@hookimpl
def member_join(self, members):
    self.agent.seen += [f"{name} {{m.name}}" for m in members]
"""


def write_recorders(plugins: Plugins, *names: str) -> None:
    for name in names:
        plugins.write(name, RECORDER.format(name=name))


def start(
    host: PluginHost, plugins: Plugins, *names: str, **tables: dict[str, Any]
) -> tuple[list[LoadedPlugin], list[object]]:
    """Load and start plugins; return them, and what the start has fired with (see `outcome`)."""
    loaded = plugins.load(*names, tables=tables)
    host.attach(loaded)
    return loaded, awaited(host, host.start())


def awaited(host: PluginHost, deferred: Deferred[None]) -> list[object]:
    """Return the `outcome`, after the threads and the plugins' processes have answered."""
    fired = outcome(deferred)
    host.runtime.clock.advance(0)
    return fired


def outcome(deferred: Deferred[None]) -> list[object]:
    """Return a list that gets the Deferred's result when it fires."""
    fired: list[object] = []
    _ = deferred.addBoth(fired.append)
    return fired


def stats(host: PluginHost, name: str) -> PluginStats:
    return next(each for each in host.stats() if each.name == name)


def turns(clock: Clock, count: int = 20) -> None:
    """Let the reactor make some turns without any time passing."""
    clock.pump([0.0] * count)


TROUBLE = {
    "raises": "def member_join(self): raise ValueError('no such luck')",
    "exits": "def member_join(self): raise SystemExit(3)",
    "raises later": """async def member_join(self):
    await self.agent.gate("opened")
    raise ValueError("no such luck")""",
    "fails": "def member_join(self): return Deferred()",
    "hangs": "async def member_join(self): await Deferred()",
    "blocks": "def member_join(self): self.agent.block(60)",
    "refuses to be cancelled": """async def member_join(self):
    while True:
        try: await Deferred()
        except CancelledError: pass""",
    "cannot be cancelled": """def member_join(self):
    def canceller(_): raise KeyError("no")
    return Deferred(canceller)""",
}


ANSWER = """
@hookimpl
def query(self, query):
    self.agent.seen.append("{name} " + query.name)
    return {answer}
"""


WAITS = """
@hookimpl
async def query(self, query):
    self.agent.seen.append("begin " + query.name)
    try:
        return await self.agent.gate(query.name)
    except CancelledError:
        self.agent.seen.append("cancelled " + query.name)
        raise
@hookimpl
async def member_join(self, members):
    self.agent.seen.append("join")
    await self.agent.gate("join")
"""

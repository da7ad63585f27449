"""`Child`: starts and restarts the process of one plugin, and kills it if it blocks or grows.

It lives in the daemon, and pings the process to notice that it blocks. `PluginServer` is the object
in that process whose methods the daemon calls, and `_Services` the one here that it calls back.
"""

import logging
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred

from serfd.agent.agent import Agent
from serfd.base.errors import UnavailableError
from serfd.config.redaction import known_secrets
from serfd.plugin_host.api.plugin_metrics import PluginMetrics
from serfd.plugin_host.child.output import QUEUE_WAIT_MAX
from serfd.plugin_host.child.process import STACK_TIME, ChildProcess, Process, Spawn
from serfd.plugin_host.child.replica import MemberFeed, Update
from serfd.plugin_host.child.template import Template
from serfd.plugin_host.loading.finding import Found, PluginFile
from serfd.plugin_host.loading.options import PluginOptions
from serfd.system.storage import queued_output
from serfd.system.timer import Timer

STUCK = 5.0
"""Seconds after which a step of loading is logged as slow."""
LOOK_INTERVAL = 1.0
MEMORY_INTERVAL = 0.25
"""The most seconds between two checks of whether a plugin's process is blocked or too large: the
first for a plugin without a `memory_limit`, the second for one with it."""
_LOAD_ADVICE = "raise load_timeout if it needs longer"

log = logging.getLogger("serfd.hooks.child")


@dataclass(eq=False, repr=False)
class Child:
    """The process of one plugin with `own_process`, and each process that replaces it."""

    found: Found
    table: Mapping[str, Any]
    options: PluginOptions
    _node: Agent
    _state_root: Path | None
    _spawn: Spawn | None
    _load_max: float
    """The limit, in seconds, for each of the import, `__init__` and `first_tags`."""
    is_alive: bool = False
    may_end: bool = False
    """Whether serfd expects the plugin's process to end, so that its exit is no failure."""
    was_blocked: bool = False
    """Whether serfd has killed the plugin's latest process for blocking."""
    _loading_step: str = ""
    """Such as `__init__`; empty while the plugin is not loading."""
    _ping_unanswered_for: float | None = None
    """None if no ping is open."""

    def __post_init__(self) -> None:
        self.process: Process
        self.setting_names: frozenset[str] = frozenset()
        self.ended: Callable[[str], None] = lambda why: None
        """Is called with the reason when the process has ended."""
        self.doing: Callable[[], str] = str
        """Returns `, during HOOK` for the log while a hook runs, and otherwise an empty string."""
        self.block_max = self._load_max
        """Seconds for which a loaded plugin's process may leave a ping unanswered."""
        self._services: _Services
        self._next_check = Timer(self._node.reactor, self._check_process)

    async def prepare(self, *, blocking: bool, template: Template | None = None) -> None:
        """Start a process, which imports and checks the plugin. Raises ConfigError."""
        found = self.found
        self._services = _Services(self._node)
        try:
            self.process = self._new_process(template)
        except OSError as error:
            raise UnavailableError(f"plugin {found.name!r}: no process: {error}") from None
        self.is_alive = True
        self.may_end = False
        self._ping_unanswered_for = None
        self.was_blocked = False
        self._check_process()
        file = found if isinstance(found, PluginFile) else None
        arguments = found.name, file, self.table, self.options, known_secrets()
        self.setting_names = await self._load(
            "its import", "prepare", *arguments, blocking=blocking
        )

    @property
    def pid(self) -> int:
        """The id of the plugin's process; 0 while there is none."""
        return self.process.pid if self.is_alive else 0

    def build(self, *, blocking: bool) -> Deferred[Any]:
        """Construct the plugin in its process; fires with what `build` returns."""
        return self._load("__init__", "build", self._state_root, blocking=blocking)

    def first_tags(self, *, blocking: bool) -> Deferred[Any]:
        """Call the hook `first_tags` in the plugin's process; fires with its result."""
        return self._load("first_tags", "first_tags", blocking=blocking)

    def ask(self, method: str, *args: object, blocking: bool = False) -> Deferred[Any]:
        """Call a method of `PluginServer` in the plugin's process; fires with its result.

        With `blocking`, the daemon waits, so the Deferred has already fired when it is returned.
        """
        process = self.process
        result = process.bridge.ask(process.bridge.other, method, *args)
        if blocking and not result.called:
            seconds = self._node.reactor.seconds
            deadline = seconds() + self._seconds_allowed
            while not result.called:
                process.wait()
                if seconds() > deadline:
                    self._kill_as_blocked()
                # `kill` lets the process write its stack, and sets a timer to end it. No timer
                # fires while the daemon waits here.
                if seconds() > deadline + STACK_TIME:
                    process.end()
        return result

    def tell(self, method: str, *args: object, **kwargs: object) -> None:
        """Call a method of `PluginServer` in the plugin's process, without awaiting a result."""
        self.process.bridge.tell(self.process.bridge.other, method, *args, **kwargs)

    def heard(self, _: object = None) -> None:
        """Note that the plugin's process has answered, so it is not blocked."""
        self._ping_unanswered_for = None

    def kill(self, why: str) -> None:
        """Kill the plugin's process for the reason `why`, and log that with its stack."""
        self.may_end = False
        if isinstance(self.process, ChildProcess):
            self.process.kill(why)
        else:
            self.process.end()

    def discard(self) -> None:
        """End the plugin's process without logging that as a failure."""
        if self.is_alive:
            self.may_end = True
            self.process.end()

    def _new_process(self, template: Template | None) -> Process:
        """Fork a process from the template, or else start a fresh interpreter. Raises OSError."""
        name = self.found.name
        spawn = self._spawn or partial(ChildProcess, self._node.reactor)
        if template is not None:
            try:
                return ChildProcess(
                    self._node.reactor, name, self._services, self._process_ended, template
                )
            except OSError as error:
                # A fork may exist although the template has not reported it. Its sockets are
                # closed by now, which ends it, and the next process gets new ones.
                log.warning("plugin %s: starting a new interpreter; no fork: %s", name, error)
        return spawn(name, self._services, self._process_ended)

    def _load(self, step: str, method: str, *args: object, blocking: bool) -> Deferred[Any]:
        """Ask the process for a step of loading, under `load_max`; `step` names it in the log."""
        seconds = self._node.reactor.seconds
        began = seconds()

        def ended(result: object) -> object:
            self._loading_step = ""
            self.heard()
            took = seconds() - began
            if took >= STUCK:
                log.warning("plugin %s: %s took %.0f s", self.found.name, step, took)
            return result

        self._loading_step = step
        return self.ask(method, *args, blocking=blocking).addBoth(ended)

    @property
    def _seconds_allowed(self) -> float:
        return self._load_max if self._loading_step else self.block_max

    def _kill_as_blocked(self) -> None:
        where = f" in {self._loading_step}; {_LOAD_ADVICE}" if self._loading_step else ""
        self.was_blocked = True
        self.kill(f"blocked for {self._seconds_allowed:g} s{where}")

    def _check_process(self) -> None:
        """Ping the process, and kill it if it has blocked for too long or uses too much memory.

        The planned pauses between the looks are added up, and their sum is what counts, in place
        of the real time, so that a stall of the daemon itself does not count against the plugin.
        """
        process = self.process
        if not isinstance(process, ChildProcess):
            return
        limit = self.options.memory_limit
        wait = min(self.block_max / 4, MEMORY_INTERVAL if limit else LOOK_INTERVAL)
        self._next_check.set(wait)
        memory = process.memory() if limit else 0
        if process.has_exited():
            # Clean up after a pause, in which its last messages are read.
            self._node.reactor.callLater(STACK_TIME, process.end)
        elif limit < memory:
            self.kill(f"used {memory / 1e6:.0f} MB, more than its memory_limit")
        elif self._ping_unanswered_for is None:
            # The last ping was answered, so send the next one.
            self._ping_unanswered_for = self._services.queue_waits = 0.0
            _ = self.ask("ping").addBoth(self.heard)
        else:
            self._ping_unanswered_for += wait
            # Time in which the plugin's `print` waited for the daemon does not count as blocking.
            if self._ping_unanswered_for >= self._seconds_allowed + self._services.queue_waits:
                self._kill_as_blocked()

    def _process_ended(self, how: str, stack: str) -> None:
        self.is_alive = False
        self._next_check.cancel()
        self._services.stop()
        name = self.found.name
        why = f"its process {how}{self.doing()}"
        bridge = self.process.bridge
        if not self.may_end:
            log.error("plugin %s: %s", name, why, extra={"details": stack})
        self.ended(why)
        bridge.close(f"plugin {name!r}: {why}", cancel=not self.may_end)


class _Services:
    """What a plugin in a separate process can use of the daemon: members, log and metrics."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self.all_metrics = PluginMetrics(agent.metrics, "").all
        self._feed: MemberFeed | None = None
        self.queue_waits = 0.0
        """Seconds for which `print` has waited for the daemon's queue since the last ping."""

    def fetch_members(self, changed: Callable[[], None]) -> Update:
        self._feed = self._feed or MemberFeed(self.agent, changed)
        return self._feed.fetch()

    def print(self, descriptor: int, data: bytes, *, only_if_behind: bool) -> bool:
        # While nobody reads the stdout and stderr that it shares with the daemon, the child hands
        # its output to the daemon's queue.
        return queued_output.take_over(descriptor, data, only_if_behind=only_if_behind)

    def may_wait_for_queue(self, descriptor: int, waited: float) -> bool:
        self.queue_waits += waited
        return self.queue_waits < QUEUE_WAIT_MAX and queued_output.is_half_full(descriptor)

    def record(self, method: str, *args: object, **kwargs: object) -> None:
        getattr(self.agent.metrics, method)(*args, **kwargs)

    def log(self, name: str, level: int, text: str, details: str, *, is_heard: bool) -> None:
        record = logging.LogRecord(name, level, "", 0, text, None, None)
        record.details = details
        with nullcontext() if is_heard else self.agent.log.unheard():
            logging.getLogger("serfd").handle(record)

    def stop(self) -> None:
        if self._feed is not None:
            self._feed.stop()

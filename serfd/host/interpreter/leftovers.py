"""`Leftovers`: the threads and timers that outlive their plugin in the daemon's process.

`LeftTimers` ends the timers that keep calling a stopped plugin's own code. A thread cannot be ended
from outside, and a library may share its timers between plugins, so those are only reported.

What an origin has started is a leftover once that origin is no longer in use.
"""

import logging
import re
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import FrameType
from typing import Any, NamedTuple

from twisted.internet.task import LoopingCall, deferLater

from serfd.host.interpreter import origins
from serfd.host.interpreter.left_timers import CANCELLED, LeftTimers
from serfd.host.interpreter.origins import origin_of
from serfd.host.interpreter.plugin_code import Origin, callers, forget_imports_but, module_of
from serfd.host.interpreter.plugin_tasks import CLEANUP_TIME
from serfd.net.threads import pool_of
from serfd.net.timer import Timer
from serfd.problems import NodeProblem, ProblemSet, Report

LOOK_INTERVAL = 1.0
"""Seconds between two looks at whether the reported threads and timers still run."""
_WAIT_STEP = 0.05
"""The same while a reload waits for them, which it does for at most `CLEANUP_TIME`."""

_IDLE = re.compile(
    r"threading|queue|concurrent\.futures\.thread|twisted\._threads\..*"
    r"|twisted\.python\.(threadpool|context)|serfd\..*"
)
"""The modules in which a thread waits for work, or passes it on."""

log = logging.getLogger("serfd.hooks.host")


class _Leftover(NamedTuple):
    plugin: str
    what: str
    runs: Callable[[], bool]


class Leftovers:
    """At each reload, call `take_stock` when the old plugins have stopped, and `clear` last."""

    def __init__(self, reactor: Any, report: Report) -> None:
        self._reactor = reactor
        self._problems = ProblemSet(report)
        self._live_origins: set[Origin | None] = set()
        """None stands for no plugin's code."""
        self._stopped_plugins: set[str] = set()
        self._timers: LeftTimers
        """The timers of those plugins, from `take_stock` until `clear`."""
        self._found: dict[FrameType | LoopingCall, _Leftover] = {}
        """The leftovers, each under its `LoopingCall` or the frame in which its thread works."""
        self._next_look = Timer(reactor, self._look)

    def take_stock(
        self,
        instances: Mapping[str, object],
        running: Mapping[str, tuple[Origin | None, Origin | None]],
    ) -> None:
        """Note what is left of all plugins but the `running` ones, before any new one starts.

        The modules that are no longer in use must have been dropped from `sys.modules`.

        Args:
            instances: the users' plugins that have stopped in this process, by their names.
            running: for each plugin that remains, the origins of its import and of its instance.
        """
        self._next_look.cancel()
        self._live_origins = {None, *(origin for both in running.values() for origin in both)}
        self._stopped_plugins = set(instances)
        self._timers = LeftTimers(self._reactor, instances, forget_imports_but(self._live_origins))
        # What a hook starts from a plugin's thread pool belongs to the instance that runs now.
        origins.of_pools = {pool_of(name): built for name, (_, built) in running.items() if built}
        for thread in threading.enumerate():
            plugin = self._stopped_owner(thread)
            if not plugin:
                continue
            if work := _work_of(thread):
                code = work.f_code
                what = f"the thread {thread.name!r}, in {code.co_name}() of {code.co_filename}"
                self._found[work] = _Leftover(plugin, what, partial(_is_working, thread, work))
        for loop in origins.looping_calls:
            origin = origin_of(loop)
            if origin and origin not in self._live_origins:
                what = f"a LoopingCall of {getattr(loop.f, '__qualname__', 'a function')}"
                self._found[loop] = _Leftover(origin.plugin, what, partial(_is_looping, loop))

    async def clear(self) -> list[tuple[str, str]]:
        """Give the leftovers a moment to end, then cancel or report them.

        Returns each warning with the name of its plugin.
        """
        deadline = self._reactor.seconds() + (CLEANUP_TIME if self._stopped_plugins else 0)
        while self._reactor.seconds() < deadline and (self._remaining() or self._timers.exist()):
            await deferLater(self._reactor, _WAIT_STEP)
        cancelled = self._timers.end_repeats()
        del self._timers  # which would keep the stopped plugins in memory
        self._look()
        warnings = [
            (plugin, f"{_cause(names)}; {_remedy(plugin)}")
            for plugin, names in self._remaining().items()
        ]
        for plugin, warning in warnings:
            log.warning("plugin %s: %s", plugin, warning)
        return [*((plugin, CANCELLED) for plugin in cancelled), *warnings]

    def cancel_timers(self, wait: float) -> None:
        """Cancel stopped plugins' timers that cannot fire in the `wait` seconds until serfd exits.

        Each `threading.Timer` is a thread, for which the exit would wait in vain.
        """
        for timer in threading.enumerate():
            if not isinstance(timer, threading.Timer):
                continue
            plugin = self._stopped_owner(timer)
            if not plugin:
                continue
            due = origins.due_in(timer)
            if due > wait:
                timer.cancel()
                text = "plugin %s: cancelling the timer %r of a stopped version, due in %.0f s"
                log.warning(text, plugin, timer.name, due)

    def _look(self) -> None:
        remaining = self._remaining()
        self._problems.replace(
            NodeProblem(
                "plugin",
                f"plugin {plugin}: {_cause(names)}",
                _remedy(plugin),
                subject=f"leftovers of {plugin}",
            )
            for plugin, names in remaining.items()
        )
        if remaining:
            self._next_look.set(LOOK_INTERVAL)

    def _remaining(self) -> dict[str, list[str]]:
        """Forget the leftovers that have ended; return the others' descriptions by plugin."""
        self._found = {key: leftover for key, leftover in self._found.items() if leftover.runs()}
        by_plugin: dict[str, list[str]] = {}
        for leftover in self._found.values():
            by_plugin.setdefault(leftover.plugin, []).append(leftover.what)
        return by_plugin

    def _stopped_owner(self, thread: threading.Thread) -> str:
        """Return the name of the stopped plugin that a thread works for; "" if there is none."""
        # A thread of a plugin's pool is known by its name, not by its origin, because the plugin's
        # next version inherits the pool. `pool_of` makes a pool's name from a plugin's. Python
        # appends `_N` to it for a thread, and Twisted makes `PoolThread-NAME-N` of it.
        if pool := re.fullmatch(rf"(?:PoolThread-)?{pool_of('(.+)')}[_-]\d+", thread.name):
            return pool[1] if pool[1] in self._stopped_plugins else ""
        origin = origin_of(thread)
        return origin.plugin if origin and origin not in self._live_origins else ""


def _stack_of(thread: threading.Thread) -> list[FrameType]:
    return list(callers(sys._current_frames().get(thread.ident or 0)))


def _work_of(thread: threading.Thread) -> FrameType | None:
    """Return the call that a thread was started or asked to make; None if it waits for one."""
    frames = reversed(_stack_of(thread))
    return next((frame for frame in frames if not _IDLE.fullmatch(module_of(frame))), None)


def _is_working(thread: threading.Thread, work: FrameType) -> bool:
    return work in _stack_of(thread)


def _is_looping(loop: LoopingCall) -> bool:
    return loop.running


def _cause(names: Sequence[str]) -> str:
    more = f" and {len(names) - 1} more" if len(names) > 1 else ""
    return f"what a stopped version has started still runs: {names[0]}{more}"


def _remedy(plugin: str) -> str:
    return (
        f"end such work in the hook stop, or set own_process = true in [plugins.{plugin}]; "
        "a restart of serfd ends it now"
    )

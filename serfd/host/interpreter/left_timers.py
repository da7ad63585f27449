"""`LeftTimers`: the timers of Twisted and `threading` that call the code of stopped plugins.

A pending timer fires, because it may have to finish something, such as lifting a ban. What it
starts may fire too, unless that would run the same code again. A `LoopingCall` is stopped.

After a reload, `leftovers.py` waits a little for the timers to go, and then calls `end_repeats`.
"""

import gc
import inspect
import logging
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from types import CoroutineType, FrameType, FunctionType, GeneratorType, MethodType
from typing import Any, NamedTuple, TypeAlias

from twisted.internet.base import DelayedCall
from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall

from serfd.host.interpreter import origins

LOOK_INTERVAL = 1.0
"""Seconds between two looks at the timers, for as long as one is pending or may start again."""
RESTART_TIME_MAX = 60.0
"""The most seconds after a timer has fired in which serfd notices that it starts itself again."""
CANCELLED = "serfd has cancelled the timers that a stopped version had left"

_REFERENCES_MAX = 200
"""The most objects that are examined to learn whose code a timer calls."""
_WRAPPERS = (partial, MethodType, LoopingCall, Deferred, list, tuple, dict)
"""What may stand between a timer and the function or coroutine that it runs."""

log = logging.getLogger("serfd.hooks.host")

_OneShot: TypeAlias = DelayedCall | threading.Timer


class _Callee(NamedTuple):
    """What a timer calls."""

    plugin: str
    places: tuple[object, ...]
    """The code of each function on the way to the plugin, and where a coroutine would resume."""


class LeftTimers:
    """The timers of the plugins that one reload has stopped. It outlasts that reload if they do."""

    def __init__(
        self, reactor: Any, instances: Mapping[str, object], packages: Mapping[str, str]
    ) -> None:
        """Note which timers are pending now.

        Args:
            reactor: the daemon's reactor.
            instances: the stopped plugins, by their names.
            packages: the name of the plugin of each top-level module that is no longer in use.
        """
        self._reactor = reactor
        self._instances = instances
        self._packages = packages
        self._pending: dict[_OneShot, frozenset[_Callee]] = {}
        """The timers that may fire, each with its callee and those of the timers that led to it."""
        self._called: frozenset[_Callee] = frozenset()
        """The callees of the timers that fired last, and of those that led to them. Nothing records
        who has started a new timer, so it is assumed that one of these has."""
        self._restart_deadlines: list[float] = []
        """For each timer that has fired, until when to look for a new one that it has started."""
        for timer, callee in self._timers():
            if not isinstance(timer, LoopingCall):
                self._let_fire(timer, callee)

    def exist(self) -> bool:
        """Whether any timer would call one of the stopped plugins."""
        return any(self._timers())

    def end_repeats(self) -> list[str]:
        """End the timers that repeat, now and later; return the plugins that this concerns now."""
        now = self._reactor.seconds()
        if fired := [timer for timer in self._pending if not _is_pending(timer)]:
            self._called = frozenset().union(*map(self._pending.pop, fired))
            self._restart_deadlines += [now + RESTART_TIME_MAX] * len(fired)
        plugins = sorted(set(self._end_new_repeats()))
        for plugin in plugins:
            log.warning("plugin %s: %s", plugin, CANCELLED)
        self._restart_deadlines = [
            deadline for deadline in self._restart_deadlines if deadline > now
        ]
        if self._pending or self._restart_deadlines:
            self._reactor.callLater(LOOK_INTERVAL, self._look)
        return plugins

    def _look(self) -> None:
        # The search examines all of the daemon's timers, so it waits until one of ours has fired.
        if self._restart_deadlines or not all(map(_is_pending, self._pending)):
            self.end_repeats()
        else:
            self._reactor.callLater(LOOK_INTERVAL, self._look)

    def _end_new_repeats(self) -> Iterator[str]:
        """Let each new timer fire, or end it and yield the name of its plugin."""
        for timer, callee in self._timers():
            if timer in self._pending:
                continue
            if isinstance(timer, LoopingCall):
                timer.stop()
                yield callee.plugin
                continue
            # A new timer is taken for the successor of the one that fired first. If it would run
            # code that has led to it, it is a repeat.
            del self._restart_deadlines[:1]
            if callee in self._called:
                timer.cancel()
                yield callee.plugin
            # A cancelled thread may be in its function already, and so may yet start another timer.
            if callee not in self._called or isinstance(timer, threading.Timer):
                self._let_fire(timer, callee)

    def _let_fire(self, timer: _OneShot, callee: _Callee) -> None:
        self._pending[timer] = self._called | {callee}
        # A subclass may call its function in a loop until it is cancelled.
        if isinstance(timer, threading.Timer) and type(timer).run is not threading.Timer.run:
            timer.function = partial(_call_last, timer, timer.function)

    def _timers(self) -> Iterator[tuple[_OneShot | LoopingCall, _Callee]]:
        """Yield each timer that would call a stopped plugin, with its callee."""
        # Each timer is examined when its turn comes, since cancelling one may have ended another.
        for loop in list(origins.looping_calls):
            callee = self._callee(loop) if loop.running else None
            if callee:
                yield loop, callee
        for call in list(self._reactor.getDelayedCalls()):
            callee = self._callee(call.func) if call.active() else None
            if callee:
                yield call.func if isinstance(call.func, LoopingCall) else call, callee
        for thread in threading.enumerate():
            if isinstance(thread, threading.Timer) and _is_pending(thread):
                callee = self._callee(thread.function)
                if callee:
                    yield thread, callee

    def _callee(self, function: object) -> _Callee | None:
        """Return what a function calls of a stopped plugin; None if it leads to no such plugin."""
        reached = [function]
        places = list[object]()
        # A breadth-first search: `reached` grows during the loop.
        for target in reached:
            plugin = next(
                (name for name, instance in self._instances.items() if instance is target), ""
            )
            match target:
                case FunctionType():
                    places.append(target.__code__)
                    plugin = self._stopped_plugin_of(
                        getattr(inspect.unwrap(target), "__globals__", {})
                    )
                case (
                    CoroutineType(cr_frame=FrameType() as at)
                    | GeneratorType(gi_frame=FrameType() as at)
                ):
                    places.append((at.f_code, at.f_lasti))
                    plugin = self._stopped_plugin_of(at.f_globals)
                case _:
                    if isinstance(target, _WRAPPERS):
                        reached += gc.get_referents(target)[: _REFERENCES_MAX - len(reached)]
            if plugin:
                return _Callee(plugin, tuple(places))
        return None

    def _stopped_plugin_of(self, namespace: Mapping[str, object]) -> str:
        """Return the stopped plugin whose module has these globals; "" if there is none."""
        module = str(namespace.get("__name__"))
        # A file that was removed and put back is imported under the same name again.
        if getattr(sys.modules.get(module), "__dict__", None) is namespace:
            return ""
        return self._packages.get(module.partition(".")[0], "")


def _is_pending(timer: _OneShot) -> bool:
    if isinstance(timer, threading.Timer):
        return timer.is_alive() and not timer.finished.is_set()
    return timer.active()


def _call_last(
    timer: threading.Timer, function: Callable[..., object], /, *args: object, **kwargs: object
) -> None:
    """Cancel a timer that might repeat, and call its function one last time."""
    timer.cancel()
    function(*args, **kwargs)

"""Records which version of which plugin has started each thread and each `LoopingCall`.

A thread's own stack does not tell: that of an MQTT client runs only the library's code. So the two
`start` methods are wrapped as soon as a user's plugin is loaded, and look at who calls them.
The same wrapper sends a thread's traceback to the log, which hides secrets.
"""

import logging
import sys
import threading
from collections.abc import Callable, Container, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, partial, wraps
from typing import Any
from weakref import WeakSet

from twisted.internet.task import LoopingCall

from serfd.host.interpreter.attribution import callers, module_of
from serfd.net.threads import CURRENT_POOL

_ATTRIBUTE = "_serfd_origin"


@dataclass(frozen=True, eq=False)
class Origin:
    """One import of a plugin's file, or one instance of a plugin.

    They differ because a module outlives its instance if only the plugin's settings change.
    """

    plugin: str


_LOADING: ContextVar[Origin | None] = ContextVar("loading", default=None)
_of_packages: dict[str, Origin | None] = {}
"""The top-level modules of users' plugins. An installed package, which stays, has no origin."""
_of_pools: dict[str, Origin] = {}
"""The instances that run, by the value that `CURRENT_POOL` has in their hooks."""
looping_calls: WeakSet[LoopingCall] = WeakSet()
"""Those that have an origin."""


def follow_file(module: str, plugin: str) -> Origin | None:
    """Record what the module of a plugin's file starts; return the origin of its import."""
    _wrap_starts()
    if module not in sys.modules or module not in _of_packages:
        _of_packages[module] = Origin(plugin)
    return _of_packages[module]


def follow_package(module: str) -> None:
    """Record what the instances of a plugin start whose code is in this module's package."""
    _wrap_starts()
    _of_packages.setdefault(module.partition(".")[0], None)


@contextmanager
def loading(origin: Origin | None) -> Iterator[None]:
    """Run a plugin's import or `__init__`, and give what it starts this origin."""
    outer = _LOADING.set(origin)
    try:
        yield
    finally:
        _LOADING.reset(outer)


def run_instances(by_pool: Mapping[str, Origin]) -> None:
    """Give these origins to what the plugins' hooks start from now on."""
    _of_pools.clear()
    _of_pools.update(by_pool)


def forget_all_but(live: Container[Origin | None]) -> dict[str, str]:
    """Drop the names of the modules that are no longer in use; return each with its plugin."""
    unused = {name: it.plugin for name, it in _of_packages.items() if it and it not in live}
    for module in unused:
        del _of_packages[module]
    return unused


def origin_of(started: threading.Thread | LoopingCall) -> Origin | None:
    """Return who has started a thread or a timer; None if no user's plugin has."""
    return getattr(started, _ATTRIBUTE, None)


def _current() -> Origin | None:
    """Return on whose behalf the calling code runs. What serfd starts for a plugin is serfd's."""
    inherited = origin_of(threading.current_thread())
    for frame in callers(sys._getframe(2)):
        package = module_of(frame).partition(".")[0]
        if package == "serfd":
            return None
        if package in _of_packages:
            running = _LOADING.get() or _of_pools.get(CURRENT_POOL.get())
            return running or inherited or _of_packages.get(package)
    return inherited


def _thread_raised(show: Callable[[threading.Thread], None], thread: threading.Thread) -> None:
    """Log the exception that ends a thread, where Python's `show` would print it with its secrets.

    A `threading.excepthook` of a plugin or of pytest still gets the exception, and a program that
    has its own log keeps Python's output.
    """
    if threading.excepthook is not threading.__excepthook__ or logging.getLogger("serfd").propagate:
        show(thread)
    elif not isinstance(error := sys.exception(), SystemExit):
        origin = origin_of(thread)
        log = logging.getLogger(f"serfd.plugins.{origin.plugin}" if origin else "serfd.plugins")
        log.error("Exception in thread %s", thread.name, exc_info=error)


@cache
def _wrap_starts() -> None:
    def wrap(kind: Any) -> None:
        original = kind.start

        @wraps(original)
        def start(self: Any, *args: object, **kwargs: object) -> object:
            setattr(self, _ATTRIBUTE, origin := _current())
            if origin is not None and kind is LoopingCall:
                looping_calls.add(self)
            if kind is threading.Thread and hasattr(self, "_invoke_excepthook"):
                self._invoke_excepthook = partial(_thread_raised, self._invoke_excepthook)
            return original(self, *args, **kwargs)

        kind.start = start

    wrap(threading.Thread)
    wrap(LoopingCall)

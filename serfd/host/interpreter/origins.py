"""Records which version of which plugin has started each thread and each `LoopingCall`.

A thread's own stack does not tell: that of an MQTT client runs only the library's code. So the two
`start` methods are wrapped as soon as a user's plugin is loaded, and look at who calls them.

The same wrapper sends a thread's traceback to the log, which hides secrets, and logs the error
that ends a `LoopingCall`.
"""

import logging
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial, wraps
from typing import Any
from weakref import WeakSet

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure

from serfd.host.interpreter import patches, plugin_code
from serfd.host.interpreter.plugin_code import Origin, PluginCode, callers, module_of
from serfd.net.threads import CURRENT_POOL

_ATTRIBUTE = "_serfd_origin"
_STARTED_AT = "_serfd_started_at"

_LOADING: ContextVar[Origin | None] = ContextVar("loading", default=None)
"""The origin of the import or `__init__` that is running, if any."""
of_pools: dict[str, Origin] = {}
"""The origin of each running plugin, by its thread pool's name: `CURRENT_POOL` in its hooks."""
looping_calls: WeakSet[LoopingCall] = WeakSet()
"""The `LoopingCall`s that users' plugins have started."""


def follow_file(module: str, plugin: str) -> Origin | None:
    """Record what the module of a plugin's file starts; return the origin of its import."""
    code = follow_package(module)
    # A module that is still loaded will not be imported again, and so keeps its origin.
    if module not in sys.modules or code.imported is None:
        code.imported = Origin(plugin)
    return code.imported


def follow_package(module: str) -> PluginCode:
    """Enter a module as that of a user's plugin, and record what its package's code starts."""
    patches.replace(threading.Thread, "start", _recording)
    patches.replace(LoopingCall, "start", _recording)
    code = plugin_code.enter(module)
    code.users_modules |= {module}
    return code


@contextmanager
def loading(origin: Origin | None) -> Iterator[None]:
    """Run a plugin's import or `__init__`, and give what it starts this origin."""
    outer = _LOADING.set(origin)
    try:
        yield
    finally:
        _LOADING.reset(outer)


def origin_of(started: threading.Thread | LoopingCall) -> Origin | None:
    """Return who has started a thread or a timer; None if no user's plugin has."""
    return getattr(started, _ATTRIBUTE, None)


def due_in(timer: threading.Timer) -> float:
    """Return the seconds until a timer that has an origin fires; negative if it has fired."""
    elapsed: float = time.monotonic() - vars(timer)[_STARTED_AT]
    if type(timer).run is not threading.Timer.run and timer.interval:  # it may repeat
        elapsed %= timer.interval
    return timer.interval - elapsed


def _current() -> Origin | None:
    """Return on whose behalf the calling code runs. What serfd starts for a plugin is serfd's."""
    inherited = origin_of(threading.current_thread())
    # Walk outwards from the caller of the wrapped `start`. The nearest frame of serfd or of a
    # user's plugin decides, and those of libraries are skipped. Without either, the new thread or
    # timer gets the origin of the thread that starts it.
    for frame in callers(sys._getframe(2)):
        module = module_of(frame)
        if module.partition(".")[0] == "serfd":
            return None
        code = plugin_code.of_module(module)
        if code.users_modules or code.imported:
            running = _LOADING.get() or of_pools.get(CURRENT_POOL.get())
            return running or inherited or code.imported
    return inherited


def _thread_raised(show: Callable[[threading.Thread], None], thread: threading.Thread) -> None:
    """Log the exception that ends a thread, where Python's `show` would print it with its secrets.

    A `threading.excepthook` of a plugin or of pytest still gets the exception, and a program that
    has its own log keeps Python's output.
    """
    # The logger `serfd` propagates unless serfd has set up the log itself.
    if threading.excepthook is not threading.__excepthook__ or logging.getLogger("serfd").propagate:
        show(thread)
        return
    error = sys.exception()
    if not isinstance(error, SystemExit):
        origin = origin_of(thread)
        log = logging.getLogger(f"serfd.plugins.{origin.plugin}" if origin else "serfd.plugins")
        log.error("Exception in thread %s", thread.name, exc_info=error)


def _log_unhandled_end(loop: LoopingCall, ended: Any, plugin: str) -> None:
    """Log the error that ends a loop, unless the plugin handles it. `ended` is the loop's Deferred.

    Twisted reports that error only when the Deferred is freed, so never if the plugin keeps it.
    """

    def failed(failure: Failure) -> Failure:
        if not failure.check(CancelledError):
            loop.clock.callLater(0, report)  # after the plugin's own errbacks
        return failure

    def report() -> None:
        unhandled = getattr(ended._debugInfo, "failResult", None)
        if unhandled is not None:
            ended._debugInfo.failResult = None  # so that Twisted does not report it again
            logging.getLogger(f"serfd.plugins.{plugin}").error(
                "a LoopingCall has failed and will not run again; agent.every goes on after errors",
                extra={"details": unhandled},
            )

    ended.addErrback(failed)


def _recording(original: Callable[..., object]) -> Callable[..., object]:
    """Wrap `Thread.start` or `LoopingCall.start`, so that it notes the origin on the object."""

    @wraps(original)
    def start(self: Any, *args: object, **kwargs: object) -> object:
        origin = _current()
        setattr(self, _ATTRIBUTE, origin)
        setattr(self, _STARTED_AT, time.monotonic())
        if origin is not None and isinstance(self, LoopingCall):
            looping_calls.add(self)
        if hasattr(self, "_invoke_excepthook"):
            self._invoke_excepthook = partial(_thread_raised, self._invoke_excepthook)
        started = original(self, *args, **kwargs)
        if origin is not None and isinstance(started, Deferred):
            _log_unhandled_end(self, started, origin.plugin)
        return started

    return start

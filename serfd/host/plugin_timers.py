"""`PluginTimers`: the functions that a plugin wants to be called later, or repeatedly."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime


class Caller(Protocol):
    """Calls a plugin's own functions as it calls hooks: with limits, log and counters."""

    clock: IReactorTime

    def call(self, function: Callable[[], object]) -> "Deferred[object]":
        """Call a function now, even during a hook. Fires when it has ended, and never fails."""

    def failed(self, why: str) -> None:
        """Count an error that no hook has raised, and show it as the last one."""


class _Timer:
    """A function to be called once, or repeatedly."""

    def __init__(self, delay: float, function: Callable[[], object], *, is_repeated: bool) -> None:
        self._delay = delay
        self._function = function
        self._is_repeated = is_repeated
        self._caller: Caller | None = None
        self._call: IDelayedCall | None = None
        self.is_over = False

    def start(self, caller: Caller) -> None:
        """Start the delay now."""
        if not self.is_over:
            self._caller = caller
            self._call = caller.clock.callLater(self._delay, self._due)

    def cancel(self) -> None:
        """Make no further calls. A call under way continues."""
        self.is_over = True
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _due(self) -> None:
        assert self._caller is not None
        self._call = None
        self.is_over = not self._is_repeated
        caller = self._caller
        _ = caller.call(self._function).addCallback(lambda _: self.start(caller))


class PluginTimers:
    """The timers of one plugin. They run while the plugin does."""

    def __init__(self) -> None:
        self._caller: Caller | None = None
        self._timers: list[_Timer] = []

    def add(
        self,
        delay: float,
        function: Callable[..., object],
        args: tuple[object, ...],
        kwargs: Mapping[str, object],
        *,
        is_repeated: bool,
    ) -> Callable[[], None]:
        """Call a function after `delay` seconds; return a function that cancels the timer."""
        timer = _Timer(delay, _bound(function, args, kwargs), is_repeated=is_repeated)
        self._timers = [timer, *(other for other in self._timers if not other.is_over)]
        if self._caller is not None:
            timer.start(self._caller)
        return timer.cancel

    def start(self, caller: Caller) -> None:
        """Start all delays now; `caller` makes the calls."""
        self._caller = caller
        for timer in self._timers:
            timer.start(caller)

    def stop(self) -> None:
        """Cancel all timers."""
        self._caller = None
        for timer in self._timers:
            timer.cancel()
        self._timers = []


def _bound(
    function: Callable[..., object], args: tuple[object, ...], kwargs: Mapping[str, object]
) -> Callable[[], object]:
    """Bind the arguments to a function, which keeps its name for the log."""
    if not args and not kwargs:
        return function
    bound = partial(function, *args, **kwargs)
    bound.__dict__["__name__"] = getattr(function, "__name__", repr(function))
    return bound

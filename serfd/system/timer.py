"""`Timer`: one delayed call, which can be set, moved and cancelled again and again."""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any, Protocol, TypeAlias

from serfd.base.text import function_name

ROUNDING = 1e-6
"""Seconds that `set_at` adds, because `now + (due - now)` can be a little less than `due`."""

_Later: TypeAlias = Callable[[float, Callable[[], object]], Callable[[], None]]
"""Calls a function after a delay in seconds, and returns a function that cancels the call."""


class _PluginAgent(Protocol):
    @property
    def reactor(self) -> Any: ...
    def later(self, delay: float, function: Callable[[], object]) -> Callable[[], None]: ...


class Timer:
    """Calls one function once each time the timer has been set and its time has come.

    At most one call is pending: setting the timer replaces the time that was set before. The timer
    is no longer set when the function is called, so the function may set it again.
    """

    __slots__ = ("_cancel", "_clock", "_function", "_later", "due")

    def __init__(self, reactor: Any, function: Callable[[], object]) -> None:
        """The reactor calls `function` directly. A plugin uses `Timer.in_plugin` instead."""
        self._clock = reactor
        self._function = function
        self._later: _Later = partial(call_later, reactor)
        self._cancel: Callable[[], None] | None = None
        self.due = inf
        """The time of the pending call, in `reactor.seconds()`; infinite if there is none."""

    @classmethod
    def in_plugin(cls, agent: _PluginAgent, function: Callable[[], object]) -> Timer:
        """Return a timer that calls `function` as `agent.later` does.

        The function may be a coroutine, and it is not called after the plugin has stopped.
        """
        timer = cls(agent.reactor, function)
        timer._later = partial(_in_plugin, agent, function_name(function))
        return timer

    @property
    def is_set(self) -> bool:
        """Whether a call is pending."""
        return self._cancel is not None

    def set(self, delay: float) -> None:
        """Call the function after `delay` seconds, or never if the delay is infinite."""
        self.cancel()
        if delay == inf:
            return
        delay = max(0.0, delay)
        self.due = self._clock.seconds() + delay
        self._cancel = self._later(delay, self._ring)

    def set_at(self, due: float) -> None:
        """Call the function when `reactor.seconds()` has passed `due`; never if it is infinite."""
        self.set(max(0.0, due - self._clock.seconds()) + ROUNDING)

    def set_within(self, delay: float) -> None:
        """Call the function after `delay` seconds, unless the pending call comes earlier."""
        if self._clock.seconds() + delay < self.due:
            self.set(delay)

    def cancel(self) -> None:
        """Cancel the pending call, if there is one."""
        cancel, self._cancel = self._cancel, None
        self.due = inf
        if cancel is not None:
            cancel()

    def _ring(self) -> object:
        self._cancel = None
        self.due = inf
        return self._function()


def call_later(
    reactor: Any, delay: float, function: Callable[..., object], *args: object
) -> Callable[[], None]:
    """Make one delayed call; return a function that cancels it if it is still pending."""
    call = reactor.callLater(delay, function, *args)
    # A reactor that has stopped may have cancelled its calls itself.
    return lambda: call.cancel() if call.active() else None


def _in_plugin(
    agent: _PluginAgent, name: str, delay: float, ring: Callable[[], object]
) -> Callable[[], None]:
    named = partial(ring)
    named.__dict__["__name__"] = name  # the plugin's log has this name if the function fails
    return agent.later(delay, named)

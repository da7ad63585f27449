"""`Subscriptions`: a plugin's timers, watches and listeners, which last while the plugin runs."""

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial, wraps
from typing import Protocol, TypeAlias

from msgspec import Struct
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from serfd.plugin_host.hook_calls import FAILURES_MAX, Outcome
from serfd.system.logs.ring import LINES_KEPT, LogRing

LOG_INTERVAL = 0.1
"""Seconds between two calls with new lines of the log."""
FAILING_TIME_MAX = 3600.0
"""Seconds that a repeated timer may go without a success before its next failure is a problem, even
if it has failed less than `FAILURES_MAX` times. So a daily task is not lost three times unseen."""

End: TypeAlias = Callable[[], None]
Listener: TypeAlias = Callable[[Sequence[str]], Awaitable[None] | None]


class FunctionCaller(Protocol):
    """Calls a plugin's own functions as it calls hooks: with limits, log and counters."""

    clock: IReactorTime
    failed: Callable[[str], None]
    """Counts an error that no hook has raised, and shows it as the last one."""
    judge_function: Callable[..., None]
    """Shows the plugin as failing while the repeated function with this number `is_failing`."""

    def call(self, function: Callable[[], object]) -> Deferred[object]:
        """Call a function now, even during a hook. Fires with its `Outcome`, and never fails."""

    def explain(self, error: BaseException) -> tuple[str, str]:
        """Return the fix for an error and the plugin's own `FILE:LINE`; each empty if unknown."""


Step: TypeAlias = Callable[[FunctionCaller], Deferred[object]]
"""What a timer does when it is due: it calls a plugin's function through the `FunctionCaller`."""


class Subscriptions:
    """Keeps subscriptions: functions that begin something, and return the function to end it.

    They begin when the plugin runs, in the order in which they were added, and end when it stops.
    """

    def __init__(self) -> None:
        self.caller: FunctionCaller | None = None
        """None unless the plugin runs."""
        self._end_by_begin: dict[Callable[[], End], End | None] = {}
        """A subscription has no `End` until the plugin runs."""

    def add(self, begin: Callable[[], End]) -> End:
        """Call `begin` as soon as the plugin runs, and its result when the subscription ends."""
        self._end_by_begin[begin] = None if self.caller is None else begin()
        return partial(self.end, begin)

    def end(self, begin: Callable[[], End]) -> None:
        """End a subscription, unless it has ended."""
        if end := self._end_by_begin.pop(begin, None):
            end()

    def serve(self, caller: FunctionCaller | None) -> None:
        """Begin all subscriptions; with None, end them."""
        self.caller = caller
        for begin in tuple(self._end_by_begin):
            if caller is None:
                self.end(begin)
            elif begin in self._end_by_begin:
                self._end_by_begin[begin] = begin()

    def timer(self, delay: float, step: Step, *, is_repeated: bool) -> End:
        """Take a step after `delay` seconds; if repeated, that long after each has ended."""
        return self.add(_Timer(self, delay, step, is_repeated=is_repeated).begin)

    def follow_log(self, ring: LogRing, level: int, listener: Listener) -> End:
        """Call `listener` with lines from `level` upwards. Threads log too, so they are polled."""
        lines: deque[str] = deque(maxlen=LINES_KEPT)

        @wraps(listener)
        async def deliver() -> None:
            try:
                result = listener([lines.popleft() for _ in range(len(lines))])
                if result is not None:
                    await result
            except BaseException:
                end()  # otherwise it would get the log lines of its own error, and fail again
                raise

        def poll(caller: FunctionCaller) -> Deferred[object]:
            if not lines:
                return succeed(None)
            # What the listener logs in this call is not passed to listeners, or it would never end.
            with ring.unheard():
                return caller.call(deliver)

        def end() -> None:
            detach()
            cancel()

        detach = self.add(lambda: ring.attach(level, lines.append))
        cancel = self.timer(LOG_INTERVAL, poll, is_repeated=True)
        return end


class FailuresInARow(Struct, eq=False):
    """Counts a repeated function's failures in a row; too many show the plugin as failing."""

    _owner: Subscriptions
    interval: float = 0.0
    """The seconds between two calls, if those are fixed."""
    count: int = 0
    _caller_showing_failure: FunctionCaller | None = None
    _has_ended: bool = False

    def record_call(self, *, has_failed: bool) -> None:
        """Take the outcome of a call."""
        self.count = count = self.count + 1 if has_failed and not self._has_ended else 0
        is_failing = count >= FAILURES_MAX or count * self.interval >= FAILING_TIME_MAX
        before = self._caller_showing_failure
        self._caller_showing_failure = self._owner.caller if is_failing else None
        caller = self._caller_showing_failure or before
        if caller is not None:
            caller.judge_function(id(self), is_failing=self._caller_showing_failure is not None)

    def end(self) -> None:
        """Forget the failures and ignore further ones, because the function is no longer used."""
        self._has_ended = True
        self.record_call(has_failed=False)


@dataclass(eq=False, repr=False)
class _Timer:
    """The subscription for one timer. Only a repeated timer counts its failures."""

    _owner: Subscriptions
    _delay: float
    _step: Step
    is_repeated: bool
    _call: IDelayedCall | None = None
    """The next call, or the one under way; None after the end."""

    def __post_init__(self) -> None:
        self._failures = FailuresInARow(self._owner, interval=self._delay)

    def begin(self) -> End:
        caller = self._owner.caller
        assert caller is not None
        self._call = caller.clock.callLater(self._delay, self._due, caller)
        return self._cancel

    def _cancel(self) -> None:
        self._failures.end()
        call, self._call = self._call, None
        if call is not None and call.active():
            call.cancel()

    def _due(self, caller: FunctionCaller) -> None:
        if not self.is_repeated:
            self._owner.end(self.begin)
        _ = self._step(caller).addCallback(self._ended)

    def _ended(self, outcome: object) -> None:
        if self._call is not None:
            self._failures.record_call(has_failed=outcome in (Outcome.FAILED, Outcome.TIMED_OUT))
            self.begin()

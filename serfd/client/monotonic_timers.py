"""Timers for a Twisted reactor that a step of the wall clock does not move.

Twisted's own reactors schedule by the wall clock. If it is set forward by an hour, every request
that is under way times out. If it is set back, a stream waits an hour before it reconnects.
"""

from collections.abc import Callable
from functools import partial
from threading import TIMEOUT_MAX, Condition, Thread
from time import monotonic
from typing import Any


class MonotonicClock:
    """The part of Twisted's `IReactorTime` that `deferLater` and `addTimeout` use."""

    seconds = staticmethod(monotonic)

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor

    def callLater(self, delay: float, function: Callable[..., object], /, *args: object) -> Timer:
        """Let the reactor call `function` after `delay` seconds."""
        timer = Timer(self._reactor, monotonic() + delay, partial(function, *args))
        _SCHEDULE.add(timer)
        return timer


class Timer:
    """A call that is due at a monotonic time."""

    def __init__(self, reactor: Any, due: float, call: Callable[[], object]) -> None:
        self.due = due
        self._reactor = reactor
        self._call: Callable[[], object] | None = call

    def active(self) -> bool:
        """Whether the call has been neither made nor cancelled."""
        return self._call is not None

    def cancel(self) -> None:
        """Do not make the call."""
        self._call = None
        _SCHEDULE.discard(self)

    def ring(self) -> None:
        """Hand the call to the reactor; from any thread."""
        self._reactor.callFromThread(self._make_call)

    def _make_call(self) -> None:
        call, self._call = self._call, None
        if call is not None:
            call()


class _Schedule:
    """The timers of all clients, and one thread that runs for as long as any is pending."""

    def __init__(self) -> None:
        self._changed = Condition()
        self._pending: set[Timer] = set()
        self._thread: Thread | None = None
        self._wakes_at = 0.0

    def add(self, timer: Timer) -> None:
        with self._changed:
            self._pending.add(timer)
            # After a fork, the child has the object of the thread but not the thread.
            if self._thread is None or not self._thread.is_alive():
                self._thread = Thread(target=self._run, name="serfd client timers", daemon=True)
                self._thread.start()
            elif timer.due < self._wakes_at:
                self._changed.notify()

    def discard(self, timer: Timer) -> None:
        with self._changed:
            self._pending.discard(timer)

    def _run(self) -> None:
        with self._changed:
            while self._pending:
                self._wakes_at = min(timer.due for timer in self._pending)
                self._changed.wait(min(self._wakes_at - monotonic(), TIMEOUT_MAX))
                now = monotonic()
                for timer in [pending for pending in self._pending if pending.due <= now]:
                    self._pending.discard(timer)
                    timer.ring()
            self._thread = None


_SCHEDULE = _Schedule()

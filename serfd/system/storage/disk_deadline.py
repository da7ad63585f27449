"""`DiskDeadline`: the one time limit for every wait for a disk.

A thread that waits for a disk cannot be stopped, and its write may still happen hours later. So the
deadline never ends the work. It only releases those who wait for the result, and tells the owner of
the file, who reports a problem.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from twisted.internet.defer import Deferred, fail

from serfd.system.timer import Timer

WRITE_TIME_MAX = 5.0
"""Seconds after which a read or a write counts as hanging: it is a problem, and nobody waits for
it any longer."""

HANGS = f"the disk has not answered for {WRITE_TIME_MAX:g} s"


class DiskDeadline:
    """Notices when work on a file or directory takes more than 5 s, and ends the waiting for it."""

    def __init__(self, clock: Any, report: Callable[[str], None] = lambda _: None) -> None:
        """`clock` is the reactor.

        `report` is called with a reason when the disk begins to hang, and with an empty string when
        all work that hung has ended.
        """
        self._clock = clock
        self._report = report
        self._timers: dict[Timer, None] = {}
        """One for each watched work that is not overdue."""
        self._is_paused = False
        self._overdue_work: set[Timer] = set()
        self._unfired_waits: dict[Deferred[Any], None] = {}

    @property
    def hangs(self) -> bool:
        """Whether some work has been going on for more than 5 s."""
        return bool(self._overdue_work)

    def run[**P, T](
        self, begin: Callable[P, Deferred[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Deferred[T]:
        """Begin work and return its result, as in `run(agent.in_thread, path.read_bytes)`.

        Fails with TimeoutError, which is an OSError, after 5 s; the work goes on. While the disk
        hangs, the call fails at once and begins nothing, so that threads and memory do not pile up.
        """
        return self.wait(lambda: self.watch(begin(*args, **kwargs)))

    def watch[T](self, work: Deferred[T]) -> Deferred[T]:
        """Count the disk as hanging if `work` takes more than 5 s, and return `work` itself.

        This is for a caller that must know the real outcome, however late it comes.
        """
        if work.called and not work.paused:  # the usual case with `eagerly`, which needs no timer
            return work

        def ended(outcome: T) -> T:
            timer.cancel()
            self._timers.pop(timer, None)
            if timer in self._overdue_work:
                self._overdue_work.remove(timer)
                if not self.hangs:
                    self._report("")
            return outcome

        timer = Timer(self._clock, lambda: self._expire(timer))
        self._timers[timer] = None
        if not self._is_paused:
            timer.set(WRITE_TIME_MAX)
        return work.addBoth(ended)

    @contextmanager
    def _paused(self) -> Iterator[None]:
        """Let the work wait for another file, which has its own deadline; then give it 5 s anew."""
        self._is_paused = True
        for timer in self._timers:
            timer.cancel()
        try:
            yield
        finally:
            self._is_paused = False
            for timer in self._timers:
                timer.set(WRITE_TIME_MAX)

    def wait[T](self, begin: Callable[[], Deferred[T]]) -> Deferred[T]:
        """Return the result of `begin()`, which may have to wait for work that is being watched.

        Fails with TimeoutError as soon as the disk hangs, and without calling `begin` if it hangs
        already. Cancelling the result does not cancel the work.
        """
        if self.hangs:
            return fail(TimeoutError(HANGS))
        result: Deferred[T] = Deferred(self._unfired_waits.pop)

        def ended(outcome: Any) -> None:
            if result in self._unfired_waits:
                del self._unfired_waits[result]
                result.callback(outcome)

        work = begin()
        self._unfired_waits[result] = None
        _ = work.addBoth(ended)
        return result

    def _expire(self, timer: Timer) -> None:
        is_new = not self.hangs
        del self._timers[timer]
        self._overdue_work.add(timer)
        if is_new:
            self._report(HANGS)
        while self._unfired_waits:
            result = next(iter(self._unfired_waits))
            del self._unfired_waits[result]
            result.errback(TimeoutError(HANGS))

"""`DiskDeadline`: the one time limit for every wait for a disk.

A thread that waits for a disk cannot be stopped, and its write may still happen hours later. So the
deadline never ends the work. It only releases those who wait for the result, and tells the owner of
the file, who reports a problem.
"""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, fail

from serfd.system.timer import call_later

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
        self._overdue_work: set[object] = set()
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
        key = object()

        def ended(outcome: T) -> T:
            cancel_timer()
            if key in self._overdue_work:
                self._overdue_work.remove(key)
                if not self.hangs:
                    self._report("")
            return outcome

        cancel_timer = call_later(self._clock, WRITE_TIME_MAX, self._expire, key)
        return work.addBoth(ended)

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

    def _expire(self, key: object) -> None:
        is_new = not self.hangs
        self._overdue_work.add(key)
        if is_new:
            self._report(HANGS)
        while self._unfired_waits:
            result = next(iter(self._unfired_waits))
            del self._unfired_waits[result]
            result.errback(TimeoutError(HANGS))

"""`Lookups`: examines files, such as programs to start, in a thread, since any disk may hang."""

from collections.abc import Callable
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred

from serfd.base.bounded import BoundedMap
from serfd.base.problems import NodeProblem, ProblemSet, Report
from serfd.system.storage.disk_deadline import DiskDeadline
from serfd.system.storage.writer import InThread, eagerly
from serfd.system.waiters import Waiters, shielded

PATHS_MAX = 1024
"""Paths with a deadline of their own. One more displaces the path that was used longest ago."""


class Lookups:
    """Notices a hanging disk for each path separately, so that it delays only its own paths."""

    def __init__(self, in_thread: InThread, clock: Any, report: Report) -> None:
        """`report` lists the problem of a path whose lookup has taken more than 5 s."""
        self._in_thread = eagerly(in_thread)
        self._clock = clock
        self._problems = ProblemSet(report)
        self._deadlines: BoundedMap[str, DiskDeadline] = BoundedMap(PATHS_MAX)
        self._held_back: dict[str, Waiters[None]] = {}
        """For each path that hangs, the further lookups that wait for it without a thread."""

    def run[T](self, path: str, look: Callable[[], T]) -> Deferred[T]:
        """Call `look` in a thread, and return its result; at once if the disk answers quickly.

        This waits for as long as the disk takes. A caller with a time limit cancels the result.
        """
        held_back = self._held_back.get(path)
        if held_back is not None:
            # Wait until the disk answers, and then begin again.
            return held_back.wait().addCallback(lambda _: self.run(path, look))
        work = self._in_thread(look)
        if work.called:
            return work
        deadline = self._deadlines.get(path) or DiskDeadline(
            self._clock, partial(self._set_hanging, path)
        )
        self._deadlines.renew(path, deadline)
        result = shielded(work)  # cancelling it must not end the watch over the thread
        _ = deadline.watch(work)
        return result

    def _set_hanging(self, path: str, why: str) -> None:
        """Note why the disk of a path counts as hanging; an empty `why` says that it answers."""
        if why:
            self._held_back.setdefault(path, Waiters())
            cause = f"the start of {path} is delayed: {why}"
            self._problems.set(path, NodeProblem("file", cause, "check that disk", subject=path))
        else:
            self._problems.set(path, None)
            self._held_back.pop(path, Waiters()).fire(None)

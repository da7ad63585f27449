"""`RunQueues`: coroutines that run in queues, so that a queue that hangs does not block the others.

A plugin imports it from `serfd.hooks`.
"""

import itertools
import logging
from collections import deque
from collections.abc import Callable, Coroutine, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred

from serfd.system.waiters import Waiters


@dataclass(eq=False, slots=True, kw_only=True)
class QueuedRun:
    """Something to run for an event; derive from it to add what the run needs."""

    queue: str
    """The queue in which runs keep their order."""
    label: str
    """What the log calls the run."""
    before: QueuedRun | None = None
    """The run of the same event that must end before this one starts."""
    is_over: bool = False
    """Whether the run has ended or was dropped."""

    @property
    def is_ready(self) -> bool:
        """Whether the run before this one is over."""
        return self.before is None or self.before.is_over

    def _end(self) -> None:
        """Note that the run has ended or was dropped; the runs that waited for it start next."""
        self.is_over = True


class RunLimits(NamedTuple):
    """How many runs there may be."""

    running_per_queue: int
    """Runs of one queue at the same time. If it is 1, they start in the order of their events."""
    running: float
    """Runs of all queues at the same time."""
    waiting_per_queue: int
    """Runs of one queue that wait; the oldest is dropped for one more."""


class RunQueues[R: QueuedRun]:
    """Starts each run when its queue, its event and the limits allow.

    The runs of one event start one after the other; those of different events run side by side.
    """

    def __init__(
        self,
        run: Callable[[R], Coroutine[Any, Any, None]],
        limits: RunLimits,
        logger: logging.Logger,
    ) -> None:
        self._run = run
        self.limits = limits
        self._logger = logger
        self._queues: dict[str, _Queue[R]] = {}
        self._running: dict[R, Deferred[None]] = {}
        self._arrivals = itertools.count()
        self._is_starting = False
        self._all_started = Waiters[None]()

    @property
    def running(self) -> int:
        """The number of runs in progress."""
        return len(self._running)

    @property
    def waiting(self) -> int:
        """The number of runs that wait for their turn."""
        return sum(map(len, self._queues.values()))

    def put(self, runs: Sequence[R]) -> None:
        """Start the runs of one event as soon as it is their turn."""
        dropped = 0
        length_max = self.limits.waiting_per_queue
        for run in runs:
            queue = self._queues.setdefault(run.queue, _Queue(self._logger))
            dropped += len(queue) >= length_max
            queue.put(next(self._arrivals), run, length_max=length_max)
        self._start_ready()
        self._backlog_changed(dropped=dropped)

    def all_started(self) -> Deferred[None]:
        """Return a Deferred that fires when no run waits any more."""
        done = self._all_started.wait()
        self._start_ready()
        return done

    def _backlog_changed(self, *, dropped: int) -> None:
        """Let a subclass act after runs have come or ended; `dropped` ones have just made room."""

    def _waiting_runs(self) -> Iterator[R]:
        return itertools.chain.from_iterable(self._queues.values())

    def _start_ready(self) -> None:
        # A run that fails to start ends immediately and would call this method recursively.
        if self._is_starting:
            return
        self._is_starting = True
        while len(self._running) < self.limits.running:
            found = self._oldest_ready()
            if found is None:
                break
            self._start(*found)
        self._is_starting = False
        if not self.waiting:
            self._all_started.fire(None)

    def _oldest_ready(self) -> tuple[int, R] | None:
        most = self.limits.running_per_queue
        with_room = (queue for queue in self._queues.values() if queue.running < most)
        ready = (queue.ready(in_order=most == 1) for queue in with_room)
        return min(filter(None, ready), key=lambda found: found[0], default=None)

    def _start(self, arrival: int, run: R) -> None:
        self._queues[run.queue].take(arrival, run)
        self._running[run] = running = Deferred.fromCoroutine(self._run(run))
        _ = running.addErrback(
            lambda failure: self._logger.error(
                "Running %s failed", run.label, extra={"details": failure}
            )
        ).addCallback(lambda _: self._ended(run))

    def _ended(self, run: R) -> None:
        run._end()
        run.before = None
        del self._running[run]
        queue = self._queues[run.queue]
        queue.running -= 1
        if not queue.running and not queue:
            del self._queues[run.queue]
        self._start_ready()
        self._backlog_changed(dropped=0)


@dataclass(eq=False, repr=False)
class _Queue[R: QueuedRun]:
    """The runs that wait for their turn, in the order of their events."""

    _logger: logging.Logger

    def __post_init__(self) -> None:
        self.running = 0
        self._waiting: deque[tuple[int, R]] = deque()
        self._dropped = 0
        """Runs dropped since the queue was last empty."""

    def __len__(self) -> int:
        return len(self._waiting)

    def __iter__(self) -> Iterator[R]:
        return (run for _, run in self._waiting)

    def put(self, arrival: int, run: R, *, length_max: int) -> None:
        """Append the run; if `length_max` runs wait already, drop the oldest."""
        if len(self._waiting) >= length_max:
            _, oldest = self._waiting.popleft()
            oldest._end()
            if not self._dropped:
                self._logger.warning(
                    "%s: limit of %d waiting runs reached, dropping the oldest",
                    run.label,
                    length_max,
                )
            self._dropped += 1
        self._waiting.append((arrival, run))

    def ready(self, *, in_order: bool) -> tuple[int, R] | None:
        """Return the first run that may start, with its arrival.

        With `in_order`, no run is passed.
        """
        for arrival, run in self._waiting:
            if run.is_ready:
                return arrival, run
            if in_order:
                return None
        return None

    def take(self, arrival: int, run: R) -> None:
        """Remove the run, which starts."""
        self._waiting.remove((arrival, run))
        self.running += 1
        if self._dropped and not self._waiting:
            self._logger.warning(
                "%s: dropped %d runs, none is waiting now", run.label, self._dropped
            )
            self._dropped = 0

"""`QueueLimit`: bounds the events that wait for each handler of a plugin.

`user=audit` and `user:deploy=deploy` both get the event `deploy`. If a flood of other events fills
the queue of `audit`, the oldest rows lose that handler. The deploy's row stays for its other one.
"""

import logging
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Set

from serfd.agent.event_outcomes import OutcomeState
from serfd.plugin_host.delivery.context import DeliveryContext
from serfd.plugin_host.delivery.row import Row
from serfd.plugin_host.loading.terms import Queue, filters_for

UNMATCHED_MAX = 16384
"""The most rows that wait although they match no filter."""
DROPPED = "a run was dropped, because too many were waiting"
_UNMATCHED = Queue("", "", frozenset())

log = logging.getLogger("serfd.hooks.runner")


class QueueLimit:
    """Drops a handler's oldest run when too many wait for it.

    It applies to the rows that the mailbox does not limit.
    """

    def __init__(self, context: DeliveryContext, is_about_to_begin: Callable[[Row], bool]) -> None:
        self._context = context
        self._table = context.table
        self._is_about_to_begin = is_about_to_begin
        self._keys: dict[Queue, deque[int]] = defaultdict(deque)
        """The keys of each queue's rows. The first ones may no longer wait."""
        self._dropped = Counter[Queue]()
        """The runs that each queue has dropped since it was last empty."""

    def add(self, row: Row, filters: Set[str]) -> None:
        """Count a new row that these filters match, and drop the oldest run of each full queue."""
        queues = self._queues_for(row, filters)
        for queue in queues:
            self._keys[queue].append(row.key)
        for queue in queues:
            self._trim(queue)

    def recount(self) -> None:
        """Count the waiting rows anew, because the terms have changed or a row has left early."""
        self._keys.clear()
        rows = (self._table.open[key] for key, _ in self._table.waiting.items())
        for row in rows if self._context.terms.keeps_apart else ():
            if not row.opening.is_transient:
                for queue in self._queues_for(row, filters_for(row.event)):
                    self._keys[queue].append(row.key)

    def log_losses(self) -> None:
        """Log the losses of each queue that has become empty."""
        for queue in list(self._dropped):
            if not self._waiting(queue):
                count = self._dropped.pop(queue)
                log.warning("%s: dropped %d runs, none is waiting now", queue.label, count)

    def _queues_for(self, row: Row, filters: Set[str]) -> list[Queue]:
        matching = [queue for queue in self._context.terms.queues if queue.filters & filters]
        if filters and not matching:
            return [_UNMATCHED]
        return [queue for queue in matching if queue.name not in row.opening.dropped_from]

    def _waiting(self, queue: Queue) -> deque[int]:
        keys = self._keys[queue]
        while keys and not self._is_waiting(keys[0]):
            keys.popleft()
        return keys

    def _is_waiting(self, key: int) -> bool:
        row = self._table.open.get(key)
        return row is not None and row.state is OutcomeState.WAITING

    def _trim(self, queue: Queue) -> None:
        keys = self._waiting(queue)
        most = UNMATCHED_MAX if queue is _UNMATCHED else self._context.terms.queue_max
        if len(keys) <= most:
            return
        # A row that has begun before, or is about to, is not among the waiting ones.
        first = self._table.open[keys[0]]
        spared = int(bool(first.runs) or self._is_about_to_begin(first))
        if len(keys) > most + spared:
            key = keys[spared]
            del keys[spared]
            if self._is_waiting(key):
                self._drop(self._table.open[key], queue)

    def _drop(self, row: Row, queue: Queue) -> None:
        if queue is _UNMATCHED:
            self._table.drop([row])
            return
        if not self._dropped[queue]:
            line = "%s: limit of %d waiting runs reached, dropping the oldest"
            log.warning(line, queue.label, self._context.terms.queue_max)
        self._dropped[queue] += 1
        self._table.lost += 1
        self._context.tally.dropped += 1
        self._context.tally.overflowed()
        self._table.drop_from_queue(row, queue.name)
        if row.opening.is_transient:
            self._table.drop([row])
        elif not self._queues_for(row, filters_for(row.event)):
            self._table.fail_unlisted(row, DROPPED)

"""`Ahead`: the rows that a plugin's own process gets while it still handles an earlier one.

That saves a round trip for each event of a burst.
"""

from collections import deque
from itertools import islice

from serfd.agent.mailbox import Pending
from serfd.plugin_host.delivery.context import DeliveryContext
from serfd.plugin_host.delivery.option import Option
from serfd.plugin_host.delivery.row import Row

AHEAD_MAX = 63
"""The most events that are sent to a plugin's own process while it still handles an earlier one."""


class Ahead:
    """Picks the rows that go to a plugin's own process in a batch.

    A batch has 1, 3, 7 … rows, for as long as the process gets through each.
    """

    def __init__(self, context: DeliveryContext, option: Option) -> None:
        self._context = context
        self._table = context.table
        self._option = option
        self._size = 1
        self.rows: deque[Row] = deque()

    @property
    def size(self) -> int:
        """The most rows of the next batch; 0 if the plugin gets none."""
        plugin = self._context.plugin
        # A durable plugin's event must have left the journal before the next one begins.
        if plugin.child is None or plugin.durable or not self._context.returns_mean_success:
            return 0
        return self._size

    def take(self) -> list[tuple[Pending, str]]:
        """Begin the rows of a batch, and return their events, each with its ticket."""
        table = self._table
        # The last event stays, so that changes can still be merged into it.
        count = max(0, min(self._size, len(table.waiting) - 1))
        self._size = 1
        for key, _ in list(islice(table.waiting.items(), count)):
            row = table.open[key]
            if not (table.store.may_go_ahead(row) and self._option.may_go_ahead(row)):
                break
            table.begin(row)
            self.rows.append(row)
        return [(row.pending, row.clearance.ticket) for row in self.rows]

    def next(self) -> Row:
        """Return the row at which the process has arrived."""
        self._size = min(self._size + 2, AHEAD_MAX)
        return self.rows.popleft()

    def put_back(self) -> None:
        """Let the rows wait again that the process has not reached."""
        while self.rows:
            self._table.put_back(self.rows.pop())

"""`Store`: what a `Table` tells the disk. This one keeps nothing; `durable/store.py` does.

The disk only follows the rows. It is read once, when it is opened, and no view asks it.
"""

from collections.abc import Callable, Sequence

from twisted.internet.defer import Deferred, succeed

from serfd.events import UserEvent
from serfd.plugin_host.delivery.row import Row


class Store:
    """Follows a table's rows on the disk, and says when one may begin.

    This one is for a daemon without a `state_dir`.
    """

    is_stored = False
    """Whether waiting events outlast the daemon."""
    keeps_results = False
    """Whether it is still known after a restart how events have ended."""
    outlasts_plugin = False
    """Whether the daemon stops, and events are stored for its next start."""
    awaits_members = False
    """Whether `is_ready` waits for the list of members."""

    @property
    def awaits_permit(self) -> bool:
        """Whether `is_ready` waits for a sync."""
        return False

    def stores(self, event: object) -> bool:
        """Return whether an event is stored while it waits."""
        return False

    def is_repeat(self, event: UserEvent) -> bool:
        """Return whether this is the replay of an event that an earlier daemon has stored."""
        return False

    def was_coalescing(self, event: UserEvent) -> bool:
        """Return whether a stop or a kill has kept this coalescing event from the table."""
        return False

    def has_room(self) -> bool:
        """Return whether the disk takes a further user event."""
        return False

    def save(self, new: Sequence[Row] = (), gone: Sequence[int] = ()) -> None:
        """Store rows that have opened, and remove those with these keys: all of it or none."""

    def update(self, rows: Sequence[Row], *, may_wait: bool = False) -> None:
        """Store the progress of open rows."""

    def end(self, key: int, result: Row | None) -> None:
        """Remove the row that was open with this key, unless that is 0, and store its result."""

    def list_failed(self, changed: Sequence[Row] = (), gone: Sequence[Row] = ()) -> None:
        """Store the changes of the list of failed rows."""

    def is_ready(self, row: Row, wake: Callable[[], object], *, ahead: int, is_owed: bool) -> bool:
        """Return whether a row may begin; if not, `wake` is called when to ask again.

        `ahead` further rows may go with it. `is_owed` is False if nothing will be done for it.
        """
        return True

    def may_go_ahead(self, row: Row) -> bool:
        """Return whether a row may begin without `is_ready`."""
        return True

    async def before_work(self, row: Row, *, may_reset_host: bool) -> bool:
        """Wait until a restart would find the row's records; return False if it would not."""
        return False

    def withdraw(self, rows: Sequence[Row]) -> None:
        """Note that these rows stay stored, and do not begin in this daemon."""

    def end_wait(self) -> None:
        """Let stored events wait for the list of members no longer."""

    def confirm(self) -> Deferred[str]:
        """Fire with "" when the disk has all changes so far, or else with why it has not."""
        return succeed("")

    def close(self) -> Deferred[None]:
        """Release the file, whose content stays; fires when that is done."""
        return succeed(None)

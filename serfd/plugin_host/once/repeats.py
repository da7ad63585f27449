"""`NoticeRepeats`: when a failed notice is repeated, and by which member. It has no I/O.

The pager's API answers 503, and the page for n4 fails on n1, n2 and n3. If all three went on
trying, a large cluster would flood the API. So after each pause a member asks the others, and
stands by if one of them comes before it. That is n1 at first. But its token may have expired, and
then it would fail for ever. So after `TURN_LENGTH` failures it comes after the others.
"""

from serfd.base.limits import Backoff
from serfd.plugin_host.once.ledger import PAUSE

PAUSES = Backoff(first=5.0, longest=300.0)
"""The seconds between two repeats, of whichever notices."""
TURN_LENGTH = 7
"""The failed calls after which the next member repeats: the first call and five minutes of them."""


class NoticeRepeats:
    """Decides when this member repeats a failed notice.

    Times are in seconds on the reactor's clock.
    """

    def __init__(self, own_name: str) -> None:
        self._own_name = own_name
        self._pauses = 0
        self.failures = 0
        """This member's failed calls since it last had no failed notice."""
        self.due = 0.0
        """When this member next asks whether it is to repeat."""

    def comes_before(self, member: str, failures: int) -> bool:
        """Return whether this member repeats, rather than another one with these failures."""
        own_rank = self.failures // TURN_LENGTH, self._own_name
        return own_rank < (failures // TURN_LENGTH, member)

    def failed(self, now: float, *, is_first_call: bool) -> None:
        """Note a failed call. The pauses begin anew with each new notice."""
        self.failures += 1
        if is_first_call:
            self._pauses = 1
        self.due = now + PAUSES.pause(self._pauses)

    def asked(self, now: float) -> None:
        """Note that this member has found out whether it is to repeat."""
        self._pauses += 1
        self.due = now + PAUSES.pause(self._pauses)

    def succeeded(self, now: float) -> None:
        """Note that a failed notice has got through at last, so that the others may too."""
        self._pauses = 0
        self.due = min(self.due, now + PAUSE)

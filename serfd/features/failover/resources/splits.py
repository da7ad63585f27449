"""`Splits`: tells a holder without a quorum when another member may have held too, and has stopped.

`OwnedResource` runs the program `gained` again after each split.

n1 and n2 are separated, and both tell a provider to send an address to them. When they meet, n2
lets go, but the provider has heard n2 last. n1 need not ever see n2's request: n2 may have been
quicker, or have crashed. So a voter counts that returns after it was listed as failed, unless it
has only just started. With `repeat_gained = true`, every voter that was out of touch counts.
"""

import math
from collections.abc import Collection, Mapping
from typing import NamedTuple

from serfd.base.bounded import BoundedMap
from serfd.features.failover.protocol.knowledge import ReceivedVote
from serfd.features.failover.protocol.terms import RENEWALS, VoterView

SILENCE = 2.4 / RENEWALS
"""The share of a term after which a silent voter has missed two renewals, and is out of touch."""
JUST_STARTED = 2.0
"""The terms of uptime within which a daemon cannot have held on the other side of a partition."""
FAILED_MAX = 1024
"""The most failed voters whose return is awaited; the one that was listed longest ago goes."""


class _Contact(NamedTuple):
    """When a voter was last asked and answered, and its daemon's uptime in that vote."""

    at: float
    uptime: float


class Splits:
    """Follows one holding. It has no clock and sends nothing."""

    def __init__(self, now: float, voters: Collection[str], *, doubts_all: bool) -> None:
        """Create it at the moment when this node begins to hold the resource.

        `doubts_all`: whether any voter that is new, was silent or has restarted may have held.
        """
        self._since = now
        self._doubts_all = doubts_all
        self._last = dict.fromkeys(voters, _Contact(now, 0.0))
        self._failed_until: BoundedMap[str, float] = BoundedMap(FAILED_MAX)
        """When each voter was last listed as failed, if it has not voted since; oldest first."""
        self._is_in_doubt = False
        """Whether another member may have held since the last split was reported."""

    def has_healed(
        self, now: float, view: VoterView, heard: Mapping[str, ReceivedVote], term: float
    ) -> bool:
        """Look at the last votes of the other voters; return true once after each split."""
        self._remember_failed(now, view.failed)
        # A voter that has failed or left is new when it comes back.
        self._last = {name: last for name, last in self._last.items() if name in view.voters}
        has_rival = False
        for name, (vote, asked_at) in heard.items():
            # A vote from before this holding, or from a voter that is silent now, says nothing.
            if asked_at < max(self._since, now - SILENCE * term):
                continue
            has_rival |= bool(vote.rivals or vote.holder)
            contact = _Contact(asked_at, vote.uptime or 0.0)
            if self._doubts_all:
                self._is_in_doubt |= has_rival or self._was_out_of_touch(name, contact, term)
            else:
                self._is_in_doubt |= self._has_run_apart(name, contact, term) or vote.holder == name
            self._last[name] = contact
        # While a rival is named, the doubt stays and nothing is reported: `gained` must be repeated
        # after the rival has let go, so that the outside hears this node last.
        if has_rival or not self._is_in_doubt:
            return False
        self._is_in_doubt = False
        return True

    def _remember_failed(self, now: float, failed: Collection[str]) -> None:
        for name in sorted(failed):
            self._failed_until.renew(name, now)

    def _was_out_of_touch(self, name: str, contact: _Contact, term: float) -> bool:
        """Whether the voter is new, is back after a silence, or has restarted."""
        last = self._last.get(name)
        return last is None or contact.at > last.at + SILENCE * term or contact.uptime < last.uptime

    def _has_run_apart(self, name: str, contact: _Contact, term: float) -> bool:
        """Whether this is the first vote of a voter that ran while it was listed as failed."""
        if contact.at <= self._failed_until.get(name, math.inf):
            return False
        del self._failed_until[name]
        return contact.uptime > JUST_STARTED * term

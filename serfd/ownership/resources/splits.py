"""`Splits`: tells a holder without a quorum when another member may have held too, and has stopped.

`OwnedResource` runs the program `gained` again after each split.

n1 and n2 are separated, and both tell a provider to send an address to them. When they meet, n2
lets go, but the provider has heard n2 last. n1 need not ever see n2's request: n2 may have been
quicker, or have crashed. So every voter that was out of touch counts.
"""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from serfd.ownership.protocol.knowledge import Heard
from serfd.ownership.protocol.values import RENEWALS

SILENCE = 2.4 / RENEWALS
"""The share of a term after which a silent voter has missed two renewals, and is out of touch."""


class _Contact(NamedTuple):
    """When a voter was last asked and answered, and its daemon's uptime in that vote."""

    at: float
    uptime: float


class Splits:
    """Follows one holding. It has no clock and sends nothing."""

    def __init__(self, now: float, voters: Collection[str]) -> None:
        """Create it at the moment when this node begins to hold the resource."""
        self._since = now
        self._last = dict.fromkeys(voters, _Contact(now, 0.0))
        self._is_in_doubt = False
        """Whether another member may have held since the last split was reported."""

    def has_healed(
        self, now: float, voters: Collection[str], heard: Mapping[str, Heard], term: float
    ) -> bool:
        """Look at the last votes of the other voters; return true once after each split."""
        # A voter that has failed or left is new when it comes back.
        self._last = {name: contact for name, contact in self._last.items() if name in voters}
        has_rival = False
        for name, (vote, asked_at) in heard.items():
            # A vote from before this holding, or from a voter that is silent now, says nothing.
            if asked_at < max(self._since, now - SILENCE * term):
                continue
            has_rival |= bool(vote.rivals or vote.holder)
            last = self._last.get(name)
            contact = _Contact(asked_at, vote.uptime or 0.0)
            # The voter is new, is back after a silence, or has restarted. It may have held unseen.
            if last is None or asked_at > last.at + SILENCE * term or contact.uptime < last.uptime:
                self._is_in_doubt = True
            self._last[name] = contact
        # While a rival is named, the doubt stays and nothing is reported: `gained` must be repeated
        # after the rival has let go, so that the outside hears this node last.
        was_in_doubt, self._is_in_doubt = self._is_in_doubt, has_rival
        return was_in_doubt and not has_rival

"""`ElectionRules`: the settings of one `Owners`, and the functions that check them."""

import math
import re
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from serfd.agent.view.selection import Selection
from serfd.features.failover.leases.lease_problems import settings_digest
from serfd.features.failover.protocol.grants import MARGIN
from serfd.features.failover.protocol.terms import LeaseTerms
from serfd.protocol.serf.patterns import matcher

HEALTH = "health"
"""The tag that shows failed checks and maintenance."""
TERM_MIN = 0.5
TERM_MAX = 3600.0
"""The least and greatest seconds for which a lease may last without a renewal."""


class ElectionRules(NamedTuple):
    """Who may own the keys of one `Owners`, and on which terms. `Owners` describes the settings."""

    terms: LeaseTerms
    """What all its leases have in common; `terms_for` completes this for one lease."""
    tags: Mapping[str, str]
    has_tags: Selection
    """Tells whether a member matches `tags`."""
    prefer: tuple[str, ...]
    witnesses: frozenset[str]
    alone_after: float
    """Seconds after its start from which a node that has met nobody acts alone; 0: never."""
    is_majority: bool
    """Whether the quorum was given as `"majority of N"`, so that more voters deserve a warning."""
    is_ranked: bool = False
    """Whether the resource has a `rank` program."""
    follows: str = ""
    """The resource that this one follows in a group, and whose voters it uses; else empty."""

    @property
    def minds_maintenance(self) -> bool:
        """Whether `tags` exclude a member that is in maintenance."""
        return HEALTH in self.tags and not matcher(self.tags[HEALTH], whole=True)("maint")

    @property
    def scope(self) -> str:
        """The text that keeps apart the leases of two `Owners` with different `tags` or `prefer`.

        It is hashed into a lease's key, so it must never change, not even from a list to a tuple.
        An upgraded n1 would ask for another lease than n2, and both would hold (leases.md §2).
        """
        return ascii((sorted(self.tags.items()), list(self.prefer)))

    def terms_for(self, start_max: float) -> LeaseTerms:
        """Return the terms for a resource whose start may take `start_max` seconds."""
        terms = self.terms
        # Voters exchange a digest of these settings, to notice that theirs differ. Other releases
        # hash `ascii(value)` too, so each value must keep its type.
        settings = {
            "tags": sorted(self.tags.items()),
            "quorum": (terms.quorum, terms.members),
            "prefer": list(self.prefer),
            "sticky": terms.is_sticky,
            "settle": float(terms.settle),
            "lease": float(terms.term),
            "allowance": float(terms.allowance),
            "timeout": float(start_max),
            "witnesses": sorted(self.witnesses),
            "rank": self.is_ranked,
            "follows": self.follows,
            "wait_for_restart": terms.restart_wait,
        }
        return terms._replace(start_max=start_max, digest=settings_digest(settings))


def common_terms(
    quorum: int | str, lease: float, allowance: float, settle: float, *, is_sticky: bool
) -> LeaseTerms:
    """Return `ElectionRules.terms` for these arguments of `Owners`. Raises ValueError."""
    if settle < 0:
        raise ValueError(f"settle is {settle:g}, expected 0 or more seconds")
    check_lease(lease, allowance)
    size = quorum_size(quorum)
    members = _voter_count(quorum)
    memory = MARGIN * lease + allowance
    start_max = 0.0  # `terms_for` fills it in
    return LeaseTerms(size, lease, allowance, start_max, memory, members, is_sticky, settle=settle)


def quorum_size(quorum: int | str) -> int:
    """Return the number that `3` or `"majority of 5"` means. Raises ValueError."""
    if isinstance(quorum, int):
        if quorum >= 0:
            return quorum
    elif (found := re.fullmatch(r"majority of ([1-9][0-9]{0,5})", quorum)) is not None:
        return int(found[1]) // 2 + 1
    raise ValueError(f"quorum is {quorum!r}, expected a number, or a string like 'majority of 5'")


def _voter_count(quorum: int | str) -> int:
    """Return the number of voters of which a valid quorum is a majority."""
    return int(quorum.split()[-1]) if isinstance(quorum, str) else 2 * quorum - 1


def check_voters(
    quorum: int | str, witnesses: Collection[str], alone_after: float, prefer: Sequence[str] = ()
) -> None:
    """Raise ValueError if `witnesses` or `alone_after` does not suit the other settings."""
    size = quorum_size(quorum)
    if isinstance(witnesses, str) or not all(witnesses):
        raise ValueError(f"witnesses is {witnesses!r}, expected a list of members' names")
    if witnesses and size < 2:
        raise ValueError('witnesses needs a quorum that counts them, such as "majority of 3"')
    if witnesses and len(set(witnesses)) >= _voter_count(quorum):
        raise ValueError(f"quorum is {quorum!r}, which leaves no candidate beside the witnesses")
    if both := sorted(set(witnesses).intersection(prefer)):
        raise ValueError(f"{both[0]!r} is in prefer and in witnesses, but a witness never holds")
    if not 0 <= alone_after < math.inf:
        raise ValueError(f"alone_after is {alone_after:g} s, expected 0 or more seconds")
    if alone_after and size > 1:
        raise ValueError(f"alone_after excludes a quorum: one member is never {size} voters")


def check_lease(lease: float, allowance: float) -> None:
    """Raise ValueError if the setting `lease` or `allowance`, in seconds, is out of range."""
    for name, value, least in (("lease", lease, TERM_MIN), ("allowance", allowance, 0)):
        if not least <= value <= TERM_MAX:
            raise ValueError(f"{name} is {value:g} s, expected {least:g} to {TERM_MAX:g} seconds")

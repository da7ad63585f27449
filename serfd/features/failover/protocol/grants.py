"""Counts grants: whether a member may begin to hold a lease, and until when it may go on.

A voter keeps a request for its duration from its arrival, unless a later ballot of the same member
replaces it. It grants one member at a time (`protocol/extensions/leases/voter.py`).

Why no two members run the resource (leases.md §4, Exclusion), if all have the same voters and
settings, and the quorum is a majority of those voters:

1. A holds only for one term from the moment at which it *sent* a ballot, once each voter of a
   quorum has granted that ballot or a later one (`Grants`). If no later ballot has a quorum by
   then, A stops the resource, and must begin anew (`TRANSITIONS` in `state.py`).
2. Each voter of that quorum got the ballot after it was sent. It keeps the request for more than a
   term plus the time that A needs to stop, and to finish a start first (`request_duration`). A
   withdraws its request only when it has stopped. So while A may be running, a majority keeps its
   request, and grants only A.
3. B begins only with the grants of a quorum (`may_begin`). Two majorities have a voter in common,
   and that voter names A as a rival. So B cannot begin while A may be running.
4. A voter that crashes forgets its requests. Its grant helps nobody to *begin* until all that it
   may have forgotten has expired (`_is_reliable`), or unless all voters grant: A is then among
   them and knows its own request, or it has stopped and left the cluster. The voter may *renew* a
   holder at once, because that only prolongs a holding which has never lapsed.

Only durations are compared, never two machines' dates. The argument fails if A cannot stop in time:
its daemon is frozen or dead, or it is cut off and its stop takes longer than `allowance`.
"""

import math
from collections.abc import Collection, Iterable
from typing import NamedTuple

from serfd.features.failover.protocol.terms import LeaseTerms
from serfd.protocol.wire.ballots import Vote

MARGIN = 1.05
"""Voters keep a request for this many terms: timers are late, and clocks differ in speed."""


def request_duration(terms: LeaseTerms, *, may_be_starting: bool) -> float:
    """Return for how many seconds the voters must keep a request.

    At worst, n1 is cut off right after a ballot. It holds for a term, finishes its start, and then
    stops. The voters must refuse n2 for all that time (leases.md §2).
    """
    # The resource may linger only while a quorum renews the lease, so never when it is cut off.
    stopping = terms.allowance - terms.linger
    if may_be_starting:  # a start is not interrupted: the stop comes after it
        stopping += terms.start_max
    return MARGIN * terms.term + stopping


def may_begin(votes: Iterable[Vote], terms: LeaseTerms, departure_ages: Iterable[float]) -> bool:
    """Whether these votes, one for each voter, prove that no other member may be running."""
    return would_know_holder([vote for vote in votes if not vote.rivals], terms, departure_ages)


def would_know_holder(
    votes: Collection[Vote], terms: LeaseTerms, departure_ages: Iterable[float]
) -> bool:
    """Whether at least one of these voters would know the request of any holder."""
    if len(votes) < max(1, terms.quorum):  # a quorum of 0 promises nothing: see `no_quorum`
        return False
    if sum(_is_reliable(vote, terms) for vote in votes) >= terms.quorum:
        return True
    # Otherwise all `terms.members` voters must answer, except one that has left within the memory
    # of all the others. It stopped before it left, and cannot have begun again without them.
    remembered = min(vote.memory for vote in votes)
    absent = sum(seconds < remembered for seconds in departure_ages)
    return len(votes) >= terms.members - absent


def _is_reliable(vote: Vote, terms: LeaseTerms) -> bool:
    """Whether every request that the voter may have forgotten in a crash has expired.

    Unless it has heard from a holder since, it may have forgotten the longer request of a start.

    Suppose that n1 holds with the vote of n3, and cannot reach n2. n3 crashes, and is back at once.
    If its grant counted, n2 would begin while n1 still holds (leases.md §3, "Restarts").
    """
    longest = terms.memory + (0.0 if vote.knows_holder else terms.start_max)
    return vote.memory >= longest


class SentBallot(NamedTuple):
    """When a ballot was sent, and until when a grant of it lets the member hold."""

    at: float
    until: float


class Grants:
    """The ballots that a member has sent in the last term, and the last that a quorum granted."""

    def __init__(self) -> None:
        self.sent: dict[int, SentBallot] = {}
        """By number. A vote on any other ballot is too late to count."""
        self._last_granted_number = 0

    @property
    def last(self) -> SentBallot:
        """The last ballot that a quorum has granted. A holder must let go at its `until`."""
        return self.sent.get(self._last_granted_number) or SentBallot(-math.inf, -math.inf)

    def add_sent_ballot(self, now: float, number: int, term: float) -> None:
        """Record a ballot that is about to be sent."""
        # A ballot replaces the request of those before it, so a shorter term shortens theirs too.
        # Otherwise n1 would rely on an old grant when the voters already grant n2 (leases.md §4).
        self.sent = {
            earlier: SentBallot(at, min(until, now + term))
            for earlier, (at, until) in self.sent.items()
            if until > now
        } | {number: SentBallot(now, now + term)}

    def count(self, votes: Iterable[Vote], quorum: int) -> None:
        """Count each voter's last vote since this member began to bid; `quorum` is at least 1."""
        granted = (vote.ballot.number for vote in votes if not vote.rivals)
        numbers = sorted(number for number in granted if number in self.sent)
        if len(numbers) >= quorum:
            # A quorum has granted this ballot or a later one. That stands if a voter then leaves.
            self._last_granted_number = max(self._last_granted_number, numbers[-quorum])

    def clear(self) -> None:
        """Rely on no earlier grant."""
        self._last_granted_number = 0

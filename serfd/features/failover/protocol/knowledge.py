"""`Knowledge`: the votes that a member has heard about one resource; it draws no conclusions."""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from serfd.features.failover.protocol.terms import LeaseTerms, VoterView
from serfd.protocol.wire.ballots import Role, Vote


class ReceivedVote(NamedTuple):
    """A vote, and when its ballot was sent."""

    vote: Vote
    asked_at: float


@dataclass(eq=False, repr=False)
class Knowledge:
    """What all parts of a lease read: the time, the settings, the members and their votes."""

    name: str
    terms: LeaseTerms
    view: VoterView = field(default_factory=VoterView)
    now: float = -math.inf
    round_began_at: float = -math.inf
    first_of_round: int = 1
    number: int = 0
    """The number of the last ballot."""
    sent_at: float = -math.inf
    """When the last ballot was sent."""
    heard: dict[str, ReceivedVote] = field(default_factory=dict)
    """The last vote of each voter, however old."""
    own: Vote | None = None
    """The last vote of this node's own voter."""
    own_until: float = -math.inf
    """When the requests of the rivals in `own` expire."""
    overdue_at: float = -math.inf
    """When the rivals in `own` become overdue."""

    def begin_round(self) -> None:
        """Count only votes on later ballots.

        n3 names no rival when n1 merely asks, and then grants the request of n2. If n1 took that
        earlier vote for a grant of its own bid, both could hold (leases.md §3).
        """
        self.round_began_at = self.now
        self.first_of_round = self.number + 1

    def begin_ballot(self) -> None:
        """Number a new ballot, and forget the members that no longer vote."""
        self.number = self.number + 1
        self.sent_at = self.now
        self.heard = {name: heard for name, heard in self.heard.items() if name in self.view.voters}

    def set_own_vote(self, vote: Vote) -> None:
        """Record what this node's own voter says, whether it was asked or not."""
        self.own = vote
        self.own_until = self.now + vote.local.remaining
        self.overdue_at = self.now - vote.local.silence + self.terms.memory

    def is_overtaken(self, vote: Vote) -> bool:
        """Whether the voter has answered a later ballot already."""
        before = self.heard.get(vote.voter)
        return before is not None and before.vote.ballot.number > vote.ballot.number

    @property
    def votes(self) -> dict[str, Vote]:
        """The last vote of each voter in this round."""
        voters = self.view.voters
        return {
            name: heard.vote
            for name, heard in self.heard.items()
            if heard.vote.ballot.number >= self.first_of_round and name in voters
        }

    @property
    def answering(self) -> list[Vote]:
        """The votes of this round that are fresh, and count for the quorum."""
        return [
            vote for vote in self.votes.values() if self.is_fresh(vote.voter) and self._counts(vote)
        ]

    @property
    def departure_ages(self) -> list[float]:
        """For each former voter that has left the cluster, the seconds since it was a voter."""
        return [self.now - at for at in self.view.departures]

    @property
    def has_slept(self) -> bool:
        """Whether no ballot was sent for a term, as when the process did not run."""
        return self.now > self.sent_at + self.terms.term

    def is_fresh(self, name: str) -> bool:
        """Whether a voter's last vote answers a ballot of the last half term."""
        return self.heard[name].asked_at >= self.now - self.terms.term / 2

    def rivals_in(self, vote: Vote) -> Sequence[str]:
        """Return the rivals in a vote for which this member must wait."""
        # With `awaits_restart`, a holder keeps the lease while its daemon restarts. It may be
        # listed as failed then, and even for a moment afterwards, so failed rivals count too.
        if self.terms.quorum or self.terms.awaits_restart:
            return vote.rivals
        # Without a quorum, two holders are better than none: nobody waits for a failed member.
        return [name for name in vote.rivals if name not in self.view.failed]

    def own_rivals(self) -> list[str]:
        """Return the rivals whose requests this node's own voter still keeps."""
        if self.own is None or self.now >= self.own_until:
            return []
        return list(self.rivals_in(self.own))

    def counted(self, votes: Iterable[Vote]) -> list[Vote]:
        """Return the votes that count for the quorum, each with only the rivals that count."""
        if self.terms.quorum:
            return [vote for vote in votes if self._counts(vote)]
        return [replace(vote, rivals=tuple(self.rivals_in(vote))) for vote in votes]

    def _counts(self, vote: Vote) -> bool:
        """Whether a vote counts. That of an unwell member does only if it knows the resource.

        n4 has nothing to do with the resource, but matches `tags` except for its health. As a
        fourth voter, it could give n1 a quorum of 2 while n2 has one with n3 (leases.md §1).
        """
        if not self.terms.quorum:
            return True
        if vote.uptime is None:  # a Serf agent acks the ballots of two rivals alike
            return False
        return vote.voter not in self.view.unwell or vote.role is not Role.STRANGER

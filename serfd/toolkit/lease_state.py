"""`LeaseState`: how one member obtains, renews and gives back a lease; without a clock or sockets.

A member that wants a key first *looks*: it asks the voters who has claims, and makes none, so that
a member that cannot hear the answers blocks nobody. If nobody has one, it *bids*, and if its claim
comes first everywhere, it *holds*. Afterwards it renews the claim until its work has stopped.

With a quorum, it holds only for `term` from the moment at which it sent a ballot that a quorum has
granted. The voters keep that claim for longer, by the time that stopping takes. Two majorities have
a voter in common, so nobody else holds meanwhile. Only lengths of time are compared, never two
machines' clocks.
"""

import math
from collections.abc import Sequence
from enum import Enum, IntEnum, auto
from typing import NamedTuple

from serfd.gossip.votes import Ballot, Vote

RENEWALS = 4
"""Ballots per term while the voters answer."""
RETRIES = 16
"""Ballots per term while they do not, or while another member has the key."""
MARGIN = 1.05
"""Voters keep a claim for this many terms: timers are late, and clocks differ in speed."""


class Work(IntEnum):
    """What a member does with the thing."""

    NONE = 0
    RUNNING = 1
    """It has the thing, or is stopping it."""
    STARTING = 2
    """It could begin to stop only when the start has ended."""


class Terms(NamedTuple):
    """The settings of a lease; times are in seconds."""

    quorum: int
    """Votes that a holder needs; with 0, only the absence of rivals counts."""
    term: float
    allowance: float
    """How long stopping may take."""
    start_max: float
    """How long starting may take."""
    memory: float
    """How long the claim of any holder lasts once its start has ended."""
    candidates: int
    """How many candidates there are at most."""


class Phase(Enum):
    """See the module's description."""

    IDLE = auto()
    LOOKING = auto()
    BIDDING = auto()
    HOLDING = auto()


class _Sent(NamedTuple):
    """When a ballot was sent, and until when a vote on it counts."""

    at: float
    until: float


class LeaseState:
    """After each input, and at `due`, call `advance`, act on `phase`, and send the `ballot`."""

    def __init__(self, name: str, key: bytes, session: int, terms: Terms) -> None:
        self._name, self._key, self._session = name, key, session
        self.terms = terms
        self.voters: Sequence[str] = ()
        self.departures: Sequence[float] = ()
        """When each former voter that has left the cluster was last a voter."""
        self.is_wanted = False
        self.work = Work.NONE
        self.mark = self.mark_since = self.mark_max = 0
        self.phase = Phase.IDLE
        self.votes: dict[str, Vote] = {}
        """The last vote of each voter since the phase began, or since the bid."""
        self.due = math.inf
        self._since = self._sent_at = self._woke_at = -math.inf
        self._patient_until = self._no_bid_before = -math.inf
        self._last = Ballot(key, session, 0, 0.0)
        self._last_voters: Sequence[str] = ()
        self._sent: dict[int, _Sent] = {}
        """The ballots that still count, by number."""
        self._claimed: dict[str, float] = {}
        """The voters that may have a claim of this session, and until when."""
        self._has_held = False
        """Whether the current work began under the lease."""

    def voted(self, now: float, vote: Vote) -> None:
        """A vote has arrived."""
        self._expire(now)
        ballot, before = vote.ballot, self.votes.get(vote.voter)
        if self.mark < vote.mark <= self.mark_max:
            self.mark, self.mark_since = vote.mark, min(vote.mark_since, vote.mark)
        if ballot.number not in self._sent or (before and before.ballot.number > ballot.number):
            return
        if not ballot.duration:
            self._claimed.pop(vote.voter, None)
        if vote.voter in self.voters:
            self.votes[vote.voter] = vote

    def advance(self, now: float) -> None:
        """Go on to the next phase, if it is time."""
        self._expire(now)
        term = self.terms.term
        if not self.is_wanted:
            self._enter(Phase.IDLE, now)
        elif self.phase is Phase.IDLE:
            self._enter(Phase.LOOKING, now)
        elif self.phase is Phase.LOOKING:
            if now >= self._no_bid_before and self._is_free(now):
                self._enter(Phase.BIDDING, now)
        elif self.phase is Phase.BIDDING:
            if self._is_free(now):
                self.phase, self._has_held = Phase.HOLDING, True
            elif self.rivals or now > self._since + term / 2:
                self._enter(Phase.LOOKING, now)
                # Of two members that bid at the same moment, one must be the first next time.
                luck = hash((self._session, self._last.number)) % 4
                self._no_bid_before = now + luck * term / RETRIES

    def ballot(self, now: float, *, is_urgent: bool = False) -> tuple[list[str], Ballot] | None:
        """Return what to send now, and to whom; set `due`."""
        term, duration, last = self.terms.term, self._duration(), self._last
        self._claimed = {name: until for name, until in self._claimed.items() if until > now}
        is_active = duration or self.phase is not Phase.IDLE
        to = list(self.voters) if is_active else []
        if not duration:
            to += [name for name in self._claimed if name not in to]
        if (is_urgent or self.mark != last.mark) and not to:
            to = [self._name]
        is_holding = self.phase is Phase.HOLDING
        news = duration, self.mark, is_holding, self.voters
        is_news = news != (last.duration, last.mark, last.is_holding, self._last_voters)
        is_sent = to and (is_urgent or is_news or not self._sent or now >= self._next_ballot())
        if is_sent:
            number = last.number + 1
            self._last = Ballot(
                self._key, self._session, number, duration, self.mark, self.mark_max, is_holding,
                self.mark_since,
            )  # fmt: skip
            self._last_voters, self._sent_at = self.voters, now
            # If the term has become shorter, this ballot shortens the claims of those before it.
            self._sent = {
                each: _Sent(at, min(until, now + term))
                for each, (at, until) in self._sent.items()
                if until > now
            } | {number: _Sent(now, now + term)}
            self.votes = {n: v for n, v in self.votes.items() if v.ballot.number in self._sent}
            for name in to if duration else ():
                self._claimed[name] = max(now + duration, self._claimed.get(name, now))
        self.due = self._next_ballot() if to else math.inf
        if is_holding:
            self.due = min(self.due, self.expiry)
        return (to, self._last) if is_sent else None

    @property
    def rivals(self) -> list[str]:
        """The members whose claims come before this one's."""
        votes = [vote for name, vote in self.votes.items() if name in self.voters]
        return sorted({name for vote in votes for name in vote.rivals})

    @property
    def confirmed_at(self) -> float:
        """When the last ballot was sent that a quorum granted; without one, another voter."""
        return self._confirmed().at

    @property
    def expiry(self) -> float:
        """When a holder must let go unless more votes arrive."""
        return self._confirmed().until if self.terms.quorum else math.inf

    def _confirmed(self) -> _Sent:
        granted = {name: vote.ballot.number for name, vote in self.votes.items() if not vote.rivals}
        if not self.terms.quorum and len(self.voters) > 1:
            granted.pop(self._name, None)
        if len(granted) < (needed := max(1, self.terms.quorum)):
            return _Sent(-math.inf, -math.inf)
        return self._sent[sorted(granted.values())[-needed]]

    def _expire(self, now: float) -> None:
        term = self.terms.term
        has_slept = self._sent and now > self._sent[self._last.number].until
        if self.phase is not Phase.HOLDING:
            if has_slept:
                self._enter(Phase.IDLE, now)
            return
        if has_slept:
            self._woke_at = now
        # Without a quorum there may be two holders; this says which of them gives way.
        against = sum(bool(vote.rivals) for vote in self.votes.values())
        is_replaced = against > (0 if now < self._woke_at + term else len(self.voters) / 2)
        if now >= self.expiry or is_replaced:
            self._enter(Phase.LOOKING, now)

    def _enter(self, phase: Phase, now: float) -> None:
        if phase is not self.phase:
            self.phase, self._since = phase, now
            self._sent, self.votes = {}, {}
            self._patient_until = now + self.terms.term / RENEWALS

    def _is_free(self, now: float) -> bool:
        """Whether enough voters have answered, and none knows a rival."""
        quorum = self.terms.quorum
        fresh = now - self.terms.term / 2
        votes = [vote for vote in self.votes.values() if self._sent[vote.ballot.number].at >= fresh]
        votes = [vote for vote in votes if not vote.rivals]  # of former voters too
        if self.rivals or not votes:
            return False
        reliable = sum(map(self._is_reliable, votes))
        # If all have answered, a holder is among them, and knows its own claim.
        # One that has left let go first, and could only hold again by a vote that is remembered.
        remembered = min(math.inf if vote.uptime is None else vote.uptime for vote in votes)
        absent = sum(now - at < remembered for at in self.departures)
        if reliable < quorum and len(votes) < max(quorum, self.terms.candidates - absent):
            return False
        is_majority = 2 * quorum > len(self.voters)
        return is_majority or self.votes.keys() >= set(self.voters) or now >= self._patient_until

    def _is_reliable(self, vote: Vote) -> bool:
        """Whether every claim that the voter may have forgotten in a restart has expired."""
        longest = self.terms.memory + (0.0 if vote.knows_holder else self.terms.start_max)
        return vote.uptime is None or vote.uptime >= longest

    def _duration(self) -> float:
        """Return for how long the voters are to keep the claim."""
        quorum, term, allowance, start_max, *_ = self.terms
        if self.phase is not Phase.HOLDING and not self.work:
            self._has_held = False
        if self.phase is not Phase.BIDDING and not self._has_held:
            return 0.0
        is_starting = self.phase is Phase.BIDDING or self.work is Work.STARTING
        return MARGIN * term + (allowance + start_max * is_starting if quorum else 0.0)

    def _next_ballot(self) -> float:
        is_calm = self.phase is Phase.HOLDING and self.confirmed_at >= self._sent_at
        return self._sent_at + self.terms.term / (RENEWALS if is_calm else RETRIES)

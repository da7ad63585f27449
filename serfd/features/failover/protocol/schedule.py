"""`BallotSchedule`: when a member repeats its ballot, and which voters get it.

Say n1 has stopped the resource and ends its request, but that ballot is lost on the way to n3. n1
repeats it until n3 confirms it, or until the request has expired. Otherwise n3 would keep the
request, and go on refusing the next holder.
"""

import math
from dataclasses import dataclass, field

from serfd.features.failover.protocol.knowledge import Knowledge
from serfd.features.failover.protocol.terms import RENEWALS, REQUESTING, STEPS, Phase
from serfd.protocol.wire.ballots import Vote

SLOW_STEPS = 3
"""Steps between two ballots of a member that has been waiting for a whole term."""


@dataclass(eq=False, repr=False)
class BallotSchedule:
    """Keeps a standby quiet, and repeats the end of a request until each voter has confirmed it."""

    _known: Knowledge
    request_expiries: dict[str, float] = field(default_factory=dict)
    """By name, for the other voters that may keep a request of this session."""
    patience: float = 0.0
    """Seconds to wait for votes before a ballot is repeated. `LeaseDriver` sets it; it is 0
    unless CPU is short."""
    _surveyed_at: float = -math.inf
    """When a ballot last went to all voters."""
    _surveyed_voters: tuple[str, ...] = ()

    @property
    def surveys_at(self) -> float:
        """When a standby next asks all voters."""
        return self._surveyed_at + self._known.terms.survey

    def survey_early(self) -> None:
        """Let a standby ask all voters at its next step."""
        self._surveyed_at = -math.inf

    def forget_expired(self) -> None:
        """Stop waiting for the voters whose requests have expired."""
        now = self._known.now
        self.request_expiries = {
            name: until for name, until in self.request_expiries.items() if until > now
        }

    def confirm_ended_request(self, vote: Vote) -> None:
        """A vote on a ballot of this round that requests nothing confirms the end of a request."""
        if not vote.ballot.duration and vote.ballot.number >= self._known.first_of_round:
            self.request_expiries.pop(vote.voter, None)

    def choose_recipients(self, phase: Phase, duration: float) -> list[str]:
        """Return the other members that get a new ballot, and record that they have it."""
        known = self._known
        now = self._known.now
        voters = self._known.view.voters
        # Between surveys, a standby asks only its own voter, which hears the holder anyway.
        if phase is Phase.STANDBY:
            asks_all = now >= self.surveys_at or voters != self._surveyed_voters
        else:
            asks_all = phase is not Phase.IDLE
        others = []
        if asks_all:
            others = [name for name in voters if name != known.name]
            self._surveyed_at = now
            self._surveyed_voters = voters
        # This ballot ends any request, so it also goes to all that may keep one, voters or not.
        if phase not in REQUESTING:
            return others + [name for name in self.request_expiries if name not in others]
        for name in others:
            self.request_expiries[name] = max(now + duration, self.request_expiries.get(name, now))
        return others

    def next_ballot_at(self, phase: Phase, *, is_calm: bool) -> float:
        """Return when a ballot is due if nothing changes.

        A holder that `is_calm` has its last ballot granted and expects no handover: it renews less
        often.
        """
        known = self._known
        terms = known.terms
        if phase is Phase.HOLDING:
            return self._end_of_pause(terms.term / (RENEWALS if is_calm else STEPS), phase)
        # The end of a request is repeated, below, until all voters have confirmed it.
        if phase is Phase.STANDBY and not self.request_expiries:
            return self.surveys_at
        if phase is Phase.IDLE and not self.request_expiries:
            return math.inf
        is_slow = known.sent_at > known.round_began_at + terms.term
        return self._end_of_pause(SLOW_STEPS * terms.step if is_slow else terms.step, phase)

    def _end_of_pause(self, pause: float, phase: Phase) -> float:
        """Return when a pause after the last ballot ends.

        `patience` may prolong it, but not so far that a request or the votes so far would expire.
        """
        term = self._known.terms.term
        # A LOOKING member has no request to renew, but begins its round anew after a term without a
        # ballot (`LeaseState.has_overslept`). All others keep at least the pace of renewals.
        longest = term - term / RENEWALS if phase is Phase.LOOKING else term / RENEWALS
        return self._known.sent_at + max(pause, min(self.patience, longest))

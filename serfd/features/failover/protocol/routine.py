"""`Routine`: saves CPU time while the holder of a lease only renews it.

n1 holds a virtual IP for weeks. Several times per term it sends a ballot, and n2 and n3 vote as
they did before. A full step of the `LeaseSession` would look at every transition, problem and
report, and find nothing. So `Routine` takes a short path, which only records that the votes have
arrived.

Whatever else happens takes a full step, as when n2 falls silent or names a rival. So does the first
timer after `LeaseTerms.survey` seconds on the short path. `Grants` counts the votes on both paths.
"""

import math
from operator import attrgetter

from serfd.features.failover.protocol.knowledge import ReceivedVote
from serfd.features.failover.protocol.session import LeaseSession
from serfd.features.failover.protocol.terms import RENEWALS, Phase
from serfd.protocol.wire.ballots import Ballot, Role, Vote

_significant_fields = attrgetter(
    "rivals", "mark", "knows_holder", "mark_since", "role", "holder", "settings", "leftovers",
    "announced", "is_unfit", "has_lost_mark", "local.given_back_by", "local.chosen",
    "local.is_superseded",
)  # fmt: skip
"""Returns the fields of a vote whose change needs a full step. Those are all but its times and
`ended`, which the lease only passes on in its next ballot."""


class Routine:
    """Call `end` before each full step of the session, and `begin` after it."""

    def __init__(self, session: LeaseSession) -> None:
        self._session = session
        self._state = session.state
        self._known = session.state.known
        self._full_step_due = -math.inf
        self._fresh_voters: tuple[str, ...] = ()
        """As of the last full step."""

    def end(self) -> None:
        """Take only full steps until the next call of `begin`."""
        self._full_step_due = -math.inf

    def begin(self, until: float) -> None:
        """Take short paths if the lease is at rest. `until`: when the caller needs a full step."""
        known = self._known
        if self._is_steady():
            self._full_step_due = min(until, known.now + known.terms.survey)
            self._fresh_voters = tuple(name for name in known.votes if known.is_fresh(name))

    @property
    def renews_at(self) -> float:
        """When a holder whose last ballot is granted sends the next one; otherwise infinity."""
        state = self._state
        sent_at = self._known.sent_at
        at = sent_at + self._known.terms.term / RENEWALS
        is_holding = state.phase is Phase.HOLDING
        # An earlier `state.due` means that the state wants to send or decide something before then.
        is_calm = is_holding and state.due >= at and state.grants.last.at >= sent_at
        return at if is_calm else math.inf

    @property
    def _only_awaits_renewal(self) -> bool:
        return self.renews_at < math.inf

    def absorb_if_unchanged(self, now: float, vote: Vote) -> bool:
        """Record a vote if it changes nothing but times; return whether it did. Sets `due`."""
        state = self._state
        known = self._known
        heard = known.heard.get(vote.voter)
        if now >= self._full_step_due or now >= state.due or heard is None:
            return False
        is_own = vote.voter == known.name
        is_holding = state.phase is Phase.HOLDING
        # The own voter also sends news unasked, so `known.own` may be newer than `heard`.
        before = known.own if is_own and known.own is not None else heard.vote
        if vote.ballot.number != known.number or _significant_fields(vote) != _significant_fields(
            before
        ):
            return False
        # A watermark above the limit is ignored, so an unchanged one is news once that has risen.
        if state.watermark.mark < vote.mark <= state.watermark.limit:
            return False
        # A voter that answers again after a silence changes the reports and problems.
        if is_holding and (vote.voter not in self._fresh_voters or self._is_last_renewal()):
            return False
        known.now = now
        if heard.vote.ballot.number < known.number:
            known.heard[vote.voter] = ReceivedVote(vote, known.sent_at)
        if is_own:
            known.set_own_vote(vote)
        # A standby must wake when the holder's request expires. That time can move closer, because
        # a holder requests less time once its resource has started.
        if not is_holding:
            state.due = min(state.due, known.own_until, known.overdue_at)
        elif not self._only_awaits_renewal:
            self._count_grants()
        return True

    def ballots(self, now: float) -> list[tuple[list[str], Ballot]] | None:
        """Take a step in which only time has passed; None if that needs a full step."""
        state = self._state
        known = self._known
        if now >= self._full_step_due:
            return None
        if state.phase is Phase.HOLDING:
            is_granted = self._only_awaits_renewal and now < state.expiry
            # A voter that has missed the last ballot may have fallen silent, even if a quorum is
            # left.
            if not is_granted or self._count_answers() < len(self._fresh_voters):
                return None
            known.now = now
            self._session.is_urgent = False
            return state.renewal()
        # This is a standby. The holder's request has expired or is overdue, so the phase changes.
        if now >= min(known.own_until, known.overdue_at):
            return None
        known.now = now
        if ballots := self._session.ballots(now):  # a full step then reports who has answered
            self._full_step_due = min(self._full_step_due, now + known.terms.term / 2)
        return ballots

    def _is_steady(self) -> bool:
        """Whether time alone changes nothing, as long as the holder's renewals are granted."""
        known = self._known
        if not (self._is_quiet_standby() or self._only_awaits_renewal):
            return False
        # Without a quorum, decisions also depend on who has failed; `_count_grants` needs one too.
        if not known.terms.quorum or not self._session.is_at_rest(known.now):
            return False
        # While a candidate is about to ask for the resource, the holder sends ballots more often.
        if self._state.expects_asker:
            return False
        # A candidate that asks for the resource is judged by the age of its last vote, so time
        # alone can change something.
        return all(
            vote.role is not Role.ASKING
            and not (vote.rivals and self._state.phase is Phase.HOLDING)
            for vote, _ in known.heard.values()
        )

    def _is_last_renewal(self) -> bool:
        """Whether a holder has its grant, and would need a full step for the next renewal.

        It is cheaper to take that step now: until a grant, each vote would need another one.
        """
        is_near = self._full_step_due <= self._state.due + self._known.terms.step
        return is_near and self._only_awaits_renewal

    def _is_quiet_standby(self) -> bool:
        """Whether a standby awaits no votes, and is not about to repeat a ballot."""
        known = self._known
        term = known.terms.term
        # Votes on a ballot are fresh for half a term, so none is awaited after that. A standby that
        # still repeats the end of its request is due within a term.
        return (
            self._state.phase is Phase.STANDBY
            and known.sent_at + term / 2 <= known.now < self._state.due - term
        )

    def _count_answers(self) -> int:
        """Return how many of the voters that used to answer have answered the last ballot."""
        heard = self._known.heard
        number = self._known.number
        return [heard[name].vote.ballot.number for name in self._fresh_voters].count(number)

    def _count_grants(self) -> None:
        """If a quorum has granted the last ballot, prolong the lease and plan its renewal."""
        state = self._state
        known = self._known
        if self._count_answers() >= known.terms.quorum:
            state.grants.count(known.counted(known.votes.values()), known.terms.quorum)
            if state.grants.last.at >= known.sent_at:
                state.due = known.sent_at + known.terms.term / RENEWALS

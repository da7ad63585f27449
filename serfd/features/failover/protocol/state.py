"""`LeaseState`: the phases of one member's lease, and the ballots that it sends in each.

Say the quorum is 2 of 3, n1 holds, and n2 is in STANDBY. n1 is cut off, so after a term it goes
from HOLDING to STOPPING. Its request expires later, and n2 then goes through LOOKING and BIDDING to
HOLDING. If n1 went on holding without grants, both would run the resource.

`TRANSITIONS`, at the end of the file, lists every change of phase. Its conditions ask the other
parts of this package; `grants` has the argument that only one member holds.

Why does this member not take the resource?

- It is not in its own order (`_is_candidate`). Its tags, health or role exclude it
  (`Candidates.why_excluded`), it is drained (`Overrides.apply`), or it does not run what the
  resource follows (`OwnedResource._follower_view`).
- It has not joined, or cannot trust its list of members (`_may_take`, from `lease_view`).
- It leaves the resource to another member, for a reason that makes a holder let go (`is_wanted`).
- Another member holds, and this one may not ask for a handover: it comes later, has not settled,
  is unfit or has given up, or the resource is sticky (`Succession.may_replace`).
- Nobody holds, and it is still waiting; see the last question.

When does a holder let go?

- It is no candidate any more, or its plugin stops. A drained holder remains a candidate until it
  has a successor (`_is_candidate`).
- A candidate that may replace it asks for the resource (`Succession.is_asked`).
- It is unfit, and a fit candidate might not ask in time (`NoQuorum.yields_to_fitter_candidate`).
- No quorum has granted a ballot for a term (`has_expired`).
- Without a majority, it has met a second holder and gives way (`NoQuorum.is_outvoted`).

What does the next holder wait for, in this order?

1. The end of the last holder's request. That member withdraws it when nothing may be running and
   no restart is awaited (`has_stopped`, `HolderState`); otherwise it expires (`_request_duration`).
2. The votes of a quorum that cannot have forgotten a request (`grants.may_begin`). Without a
   majority, also the votes of members that may be holding (`NoQuorum.awaits_vote`).
3. Its turn after the better candidates (`Succession.bid_time`), and the grants of its bid.
4. With the lease in hand, the comparison by `rank`, and the stop of a resource that a reload has
   replaced (`OwnedResource._must_wait_to_start`). Last, a program that an earlier daemon has left
   running (`Holder._await_earlier_program`).
"""

import math
from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from serfd.features.failover.protocol.ends import (
    count_reported_ends,
    ends_of_leftovers,
    missed_ends,
)
from serfd.features.failover.protocol.grants import (
    Grants,
    may_begin,
    request_duration,
    would_know_holder,
)
from serfd.features.failover.protocol.knowledge import Knowledge, ReceivedVote
from serfd.features.failover.protocol.no_quorum import NoQuorum
from serfd.features.failover.protocol.schedule import BallotSchedule
from serfd.features.failover.protocol.succession import Succession
from serfd.features.failover.protocol.terms import REQUESTING, LeaseTerms, Phase, Work
from serfd.features.failover.protocol.watermark import Watermark
from serfd.protocol.wire.ballots import ANY_MARK, RIVALS_MAX, Ballot, Ended, LocalRole, Role, Vote


class _BallotCause(NamedTuple):
    """What a ballot was sent for. When any of it changes, the next ballot is sent at once."""

    round: int
    phase: Phase
    work: Work
    stuck_until: float
    restarts_until: float
    role: Role
    is_unfit: bool
    mark: int
    term: float
    voters: tuple[str, ...]
    ends_reported: int
    """How many ended requests the other voters have reported while this member waits for a rival's
    request to end. Its own voter must hear of each."""
    has_leftovers: bool
    """Whether voters still keep requests of this member's earlier sessions, which it may end."""
    was_too_early: bool
    """Whether the bid has reached a voter before the last holder's give-back did."""


class LeaseState:
    """The state machine of one member's lease on one resource. It does no I/O.

    After each input, and at `due`: call `advance`, act on `phase`, and send the `ballots`.
    """

    def __init__(self, name: str, key: bytes, session: int, terms: LeaseTerms) -> None:
        self.key = key
        self.session = session
        self.known = Knowledge(name, terms)
        """Its `terms` and `view` are inputs."""
        self.work = Work.NONE
        """An input: what this member does with the resource."""
        self.stuck_until = -math.inf
        """An input: until when a stop that has failed counts as running."""
        self.restarts_until = -math.inf
        """An input: until when the request stands because this member's daemon is restarting."""
        self.knows_resource = False
        """An input: whether this member has started or stopped the resource, and so knows what
        runs on its machine."""
        self.phase = Phase.IDLE
        self.due = math.inf
        self.grants = Grants()
        self.watermark = Watermark()
        self.succession = Succession(self.known)
        """Decides who bids next, and when."""
        self._no_quorum = NoQuorum(self.known, self.succession)
        self.schedule = BallotSchedule(self.known)
        """Decides when ballots go out, and to which voters."""
        self._last_cause: _BallotCause | None = None
        self._is_work_leased = False

    # Inputs.

    def voted(self, now: float, vote: Vote) -> None:
        """Take in a vote that has arrived."""
        self.advance(now)  # a lease that has expired is not renewed by a vote that was waiting
        known = self.known
        if vote.voter == known.name:
            known.set_own_vote(vote)
        self.watermark.adopt_if_higher(vote)
        # The own voter says unasked when a holder has ended its request. A member with a request
        # keeps its round, because a new one would discard its grants.
        if vote.local.given_back_by and self.phase not in REQUESTING:
            self.succession.record_give_back(vote.local.given_back_by)
            self._begin_round()  # the votes so far name the holder
        else:
            self.succession.update_last_holder(vote)
        sent = self.grants.sent.get(vote.ballot.number)
        if sent is not None and not known.is_overtaken(vote):
            self.schedule.confirm_ended_request(vote)
            if vote.voter in known.view.voters:
                known.heard[vote.voter] = ReceivedVote(vote, sent.at)

    def advance(self, now: float) -> None:
        """Make the transitions that are due."""
        self.known.now = now
        self.succession.update_later_holders()
        # Count before the transitions, since `has_expired` goes by the last granted ballot.
        if self.phase in REQUESTING:
            self._count_grants()
        if self.is_involved() and self.known.view.may_begin:
            self.succession.start_able_time()
        # Another member may have taken over during the stall; see `NoQuorum.is_outvoted`.
        if self.phase is Phase.HOLDING and self.known.has_slept:
            self._no_quorum.woke_at = now
        while (phase := self._next_phase()) is not None:
            self._enter(phase)

    def ballots(self, *, is_urgent: bool = False) -> list[tuple[list[str], Ballot]]:
        """Return what to send now, and to whom; set `due`."""
        self.schedule.forget_expired()
        cause = self._ballot_cause()
        # A member that has never been a voter has no news for anybody. One that has just become
        # IDLE must still tell of that.
        has_begun = self.phase is not Phase.IDLE or self.known.number > 0
        is_due = is_urgent or self.known.now >= self._next_ballot_at()
        ballots = []
        if is_due or (has_begun and cause != self._last_cause):
            self._last_cause = cause
            ballots = self._new_ballots()
        self.due = min(self._next_ballot_at(), self._next_transition_at())
        return ballots

    def renewal(self) -> list[tuple[list[str], Ballot]]:
        """Like an urgent `ballots`, for a holder for which nothing but the time has changed."""
        ballots = self._new_ballots()
        self.due = min(self.schedule.next_ballot_at(self.phase, is_calm=False), self.expiry)
        return ballots

    # Conclusions.

    @property
    def rivals(self) -> list[str]:
        """The members whose requests come before this one's."""
        known = self.known
        votes = [vote for name, vote in known.votes.items() if known.is_fresh(name)]
        rivals = [name for vote in votes for name in known.rivals_in(vote)]
        if self._was_too_early():  # that vote is no grant, but no reason to give up either
            rivals = [name for name in rivals if name != self.succession.last_holder]
        return known.own_rivals() or rivals

    @property
    def holder(self) -> str:
        """The member that holds the lease, for all that this one knows; empty if nobody does."""
        known = self.known
        if self.phase is Phase.HOLDING:
            return known.name
        # The own voter reports changes unasked, so it is believed first. Its `holder` is empty
        # while the rival only bids or is stopping.
        if known.own is not None and known.own_rivals():
            return known.own.holder
        for name, vote in known.votes.items():
            if not known.is_fresh(name):
                continue
            if known.rivals_in(vote):
                return vote.holder
        return ""

    @property
    def is_wanted(self) -> bool:
        """Whether this member would hold if it could."""
        gives_way = self.succession.is_asked() or self._no_quorum.yields_to_fitter_candidate()
        return self._is_candidate() and not gives_way

    @property
    def defers_to_fit_rival(self) -> bool:
        """Whether this member is unfit or has given up, and lets a fit candidate bid first."""
        return self.succession.fit_candidates_head_start() > 0

    @property
    def may_be_in_the_way(self) -> bool:
        """Whether the lease seems free, and a candidate may be waiting in vain for this member."""
        return self.phase is Phase.LOOKING and self._no_quorum.may_be_awaited()

    @property
    def expects_asker(self) -> bool:
        """Whether this member holds, and a candidate that may replace it will soon ask for that."""
        return self.phase is Phase.HOLDING and self.succession.expects_asker()

    @property
    def expiry(self) -> float:
        """When a holder must let go unless more votes arrive."""
        return self.grants.last.until if self.known.terms.quorum else math.inf

    @property
    def surveys_at(self) -> float:
        """When a standby next asks the other voters; infinity in the other phases."""
        return self.schedule.surveys_at if self.phase is Phase.STANDBY else math.inf

    def is_confirmed(self, since: float) -> bool:
        """Whether the voters have granted a ballot that was sent since then, and to no other."""
        if self.grants.last.at < since:
            return False
        # Without a quorum, a single grant counts, and does not rule out a second holder.
        return bool(self.known.terms.quorum) or not self._no_quorum.is_replaced()

    # The conditions of `TRANSITIONS`.

    def is_involved(self) -> bool:
        """Whether this member is a voter, and its plugin runs."""
        return self.known.name in self.known.view.voters and not self.known.view.is_closed

    def is_uninvolved(self) -> bool:
        """Whether this member is no voter, or its plugin has stopped."""
        return not self.is_involved()

    def has_overslept(self) -> bool:
        """Whether the process did not run for a term, so the voters had no chance to answer."""
        # Without the first test, the new round that this condition begins would at once have
        # overslept too, for ever.
        return self.known.number >= self.known.first_of_round and self.known.has_slept

    def sees_request(self) -> bool:
        """Whether this node's voter has another member's request, and still hears from it."""
        return bool(self.known.own_rivals()) and self.known.now < self.known.overdue_at

    def sees_no_request(self) -> bool:
        """Whether this node's voter has no request of another member, or only an overdue one.

        Other voters may know that an overdue request is over. n1 is starting, so its request is
        long, when it loses its link to n2. It shortens the request with n3, and crashes.
        """
        return not self.sees_request()

    def should_start_asking(self) -> bool:
        """Whether this member has a better right to the resource than the holder."""
        rivals = self.known.own_rivals()
        name = self.known.name
        return bool(rivals) and self._may_take() and self.succession.may_replace(name, rivals[0])

    def should_stop_asking(self) -> bool:
        """Whether this member no longer has a better right to the resource than the holder."""
        return not self.should_start_asking()

    def is_successor(self) -> bool:
        """Whether the holder has just given the lease back, and no other candidate comes first."""
        own = self.known.own
        if own is None or not own.local.given_back_by or self.known.own_rivals():
            return False
        return self._may_take() and not (
            self.succession.bidders_ahead() or self.defers_to_fit_rival
        )

    def is_due_to_bid(self) -> bool:
        """Whether the lease has been free for so long that no better candidate is going to bid."""
        return self.known.now >= self._bid_time()

    def is_free(self) -> bool:
        """Whether this member wants the resource, and the votes show that nobody else has it.

        This must be true twice: before the bid, and of the votes on the bid. n1 and n2 both find
        the lease free, but only one of their requests comes first with a quorum (leases.md §3).
        """
        known = self.known
        if not self._may_take() or self.rivals:
            return False
        is_granted = may_begin(known.counted(known.answering), known.terms, known.departure_ages)
        return is_granted and not self._no_quorum.awaits_vote()

    def has_failed_to_win(self) -> bool:
        """Whether a rival was first, too few voters answer, or this member may not take it."""
        is_late = self.known.now > self.known.round_began_at + self.known.terms.term / 2
        return is_late or bool(self.rivals) or not self._may_take()

    def must_let_go(self) -> bool:
        """Whether this member is no candidate any more, or must leave the resource to another."""
        return not self.is_wanted

    def has_expired(self) -> bool:
        """Whether no quorum has granted a ballot of the last term.

        n1 is cut off, so nobody can tell it to stop. It must stop by its own clock before the
        voters drop its request and grant that of n2 (leases.md §4, Exclusion).
        """
        return self.known.now >= self.expiry

    def is_outvoted(self) -> bool:
        """Whether there are two holders for lack of a majority, and this one gives way."""
        return self._no_quorum.is_outvoted()

    def has_stopped(self) -> bool:
        """Whether nothing that began under the lease is running any more.

        Only then is the request withdrawn. n2 starts one round trip later, so n1 must not withdraw
        it while `lost` still runs, or has failed within `timeout` (leases.md §4, Exclusion).
        """
        # After a failed bid, any work did not begin under this request unless this member was still
        # stopping, and so is no reason to keep the winner waiting.
        return not (self._is_work_leased and (self.work or self.known.now < self._blocks_until))

    # Phases.

    @property
    def _blocks_until(self) -> float:
        """Until when the request stands although no step is in progress."""
        return max(self.stuck_until, self.restarts_until)

    def _count_grants(self) -> None:
        """Work out from this round's votes which of this member's ballots was last granted."""
        known = self.known
        if known.terms.quorum:
            self.grants.count(known.counted(known.votes.values()), known.terms.quorum)
        else:
            self.grants.clear()  # what a member has granted itself while alone proves nothing later
            self.grants.count(self._no_quorum.confirmations(), 1)

    def _next_phase(self) -> Phase | None:
        if self.phase is Phase.LOOKING:
            self.succession.set_free(is_free=self.is_free())
        for phases, condition, then in TRANSITIONS:
            if self.phase in phases and condition(self):
                return then
        return None

    def _enter(self, phase: Phase) -> None:
        # Read the rivals before the new round discards the votes that name them.
        if self.phase is Phase.BIDDING:
            rivals = self.rivals
            if rivals:
                self.succession.count_collision(min(rivals))
        self.phase = phase
        if phase is Phase.HOLDING:  # the round goes on: the votes on the bid are the first grants
            self._is_work_leased = True
            self._no_quorum.woke_at = -math.inf
            self.succession.reset_after_win()
            return
        self.watermark.withdraw_announcement()
        # It stays set from STOPPING to BIDDING, because the resource may still be running.
        if phase not in REQUESTING:
            self._is_work_leased = False
        self._begin_round()

    def _begin_round(self) -> None:
        self.known.begin_round()
        self.succession.set_free(is_free=False)
        self.grants.clear()

    def _next_transition_at(self) -> float:
        """Return when time alone changes the phase, unless a ballot is due before."""
        known = self.known
        match self.phase:
            case Phase.HOLDING:
                return self.expiry
            case Phase.LOOKING:
                # A rival here is overdue, or the phase would be STANDBY. Its request still blocks
                # this member until it expires.
                return known.own_until if known.own_rivals() else self._bid_time()
            case Phase.STANDBY | Phase.ASKING:
                return min(known.own_until, known.overdue_at)
            case Phase.STOPPING if known.now < self._blocks_until:
                return self._blocks_until
            # A bid's time limit needs no timer: it is checked whenever the bid is repeated.
            case _:
                return math.inf

    def _bid_time(self) -> float:
        """Return when it is this member's turn to bid for a free lease."""
        return self.succession.bid_time() + self._no_quorum.bid_delay()

    def _is_candidate(self) -> bool:
        return self.known.name in self.known.view.order and not self.known.view.is_closed

    def _may_take(self) -> bool:
        return self.known.view.may_begin and self.is_wanted

    def _was_too_early(self) -> bool:
        """Whether the bid has reached a voter before the last holder's give-back did."""
        return self.phase is Phase.BIDDING and self.succession.has_overtaken_give_back()

    # Ballots.

    def _ballot_cause(self) -> _BallotCause:
        known = self.known
        return _BallotCause(
            round=known.first_of_round,
            phase=self.phase,
            work=self.work,
            stuck_until=self.stuck_until,
            restarts_until=self.restarts_until,
            role=self._role(),
            is_unfit=self._is_unfit_without_tag(),
            mark=self.watermark.mark,
            term=known.terms.term,
            voters=known.view.voters,
            ends_reported=count_reported_ends(known) if self._awaited_rival() else 0,
            has_leftovers=bool(self._ends_of_leftovers()),
            was_too_early=self._was_too_early(),
        )

    def _next_ballot_at(self) -> float:
        """Return when the next ballot is due, if the cause stays the same."""
        is_granted = self.phase is Phase.HOLDING and self.grants.last.at >= self.known.sent_at
        is_calm = is_granted and not self.expects_asker
        return self.schedule.next_ballot_at(self.phase, is_calm=is_calm)

    def _new_ballots(self) -> list[tuple[list[str], Ballot]]:
        """Build the next ballot; return a copy for the own voter, and one for any others to ask.

        Each copy comes with the names of its recipients. The ballot's `restart_wait` is the time
        for which voters keep the request only because this member's daemon may be restarting.
        """
        known = self.known
        watermark = self.watermark
        duration = self._request_duration()
        restart_wait = 0.0
        if self.phase is Phase.HOLDING and known.terms.assumes_restart:
            # This does not prolong the request. Only a voter that stops adds it to what it stores.
            restart_wait = known.terms.restart_wait
        elif self.phase is Phase.STOPPING and known.now < self.restarts_until:
            # The daemon is about to restart, so the request lasts until `restarts_until`. If this
            # member leaves instead, the voters cut it back to what an unfinished stop has `needed`.
            needed = duration if self.work else max(0.0, self.stuck_until - known.now)
            duration = max(duration, self.restarts_until - known.now)
            restart_wait = duration - needed
        known.begin_ballot()
        self.grants.add_sent_ballot(known.now, known.number, known.terms.term)
        ballot = Ballot(
            self.key,
            self.session,
            known.number,
            duration,
            mark=watermark.mark,
            # A voter discards a watermark above `mark_max`. A mere question must not cause that.
            mark_max=watermark.limit if duration else ANY_MARK,
            is_holding=self.phase is Phase.HOLDING,
            mark_since=watermark.since,
            ended=(*missed_ends(known), *self._ends_of_leftovers())[:RIVALS_MAX],
            waits_for=self._awaited_rival().encode("utf-8", "surrogateescape"),
            announced=watermark.announced,
            restart_wait=restart_wait,
        )
        own = [known.name], replace(watermark.for_own_voter(ballot), local_role=self._local_role())
        others = self.schedule.choose_recipients(self.phase, duration)
        if not self.schedule.request_expiries:
            # Only a holder spreads its watermark: that of a standby may come from a wrong clock.
            ballot = replace(ballot, mark=0, mark_since=0)
        return [own, (others, ballot)] if others else [own]

    def _request_duration(self) -> float:
        """Return for how long the voters are to keep the request, unless the daemon restarts."""
        if self.phase not in REQUESTING:
            return 0.0
        # A failed stop counts as running for this long, even if this daemon ends meanwhile.
        stuck = self.stuck_until - self.known.now
        if not self.known.terms.quorum:
            return max(self._no_quorum.request_duration(), stuck)
        # A bid covers the start already: n1 starts as soon as it wins, and may be cut off before
        # another ballot tells n2 and n3 of that (leases.md §2).
        may_be_starting = self.phase is Phase.BIDDING or self.work is Work.STARTING
        return max(request_duration(self.known.terms, may_be_starting=may_be_starting), stuck)

    def _role(self) -> Role:
        """Return the interest in the resource that this node's voter is to declare to others."""
        known = self.known
        # ASKING makes the holder let go, so it is declared only if this member could then win.
        # Otherwise n2, which reaches no quorum, would stop n1, and nobody would hold.
        is_asking = self.phase is Phase.ASKING and self._no_quorum.could_take_over_from(self.holder)
        if is_asking and would_know_holder(known.answering, known.terms, known.departure_ages):
            return Role.ASKING
        return Role.CANDIDATE if self._is_candidate() else Role.VOTER

    def _local_role(self) -> LocalRole:
        """Return what this node's voter is to tell others about this member, and for how long."""
        role = self._role()
        terms = self.known.terms
        # The voter forgets the role after `lasts` seconds, in case the plugin's process has died.
        # So `lasts` must exceed the pause between ballots: at most a quarter of a term while asking
        # or requesting, and a whole `survey` for a standby. An idle member lets it lapse.
        if role is Role.ASKING:
            lasts = terms.term / 2
        elif self.phase is Phase.IDLE or self.phase in REQUESTING:
            lasts = terms.term
        else:
            lasts = 3 * max(terms.survey, terms.term)
        # This tells an older session on this node that its failed stop no longer counts.
        is_in_charge = self.knows_resource and not self.known.view.is_closed
        return LocalRole(role, terms.digest, lasts, is_in_charge, self._is_unfit_without_tag())

    def _is_unfit_without_tag(self) -> bool:
        """Whether the votes of this candidate must say what its tags have no room for."""
        view = self.known.view
        is_untagged = view.lacks_unfit_tag and self.known.name in view.unfit
        return is_untagged and self._role() is Role.CANDIDATE

    def _awaited_rival(self) -> str:
        """Return the rival whose request only other voters can show to be over, if any."""
        return next(iter(self.known.own_rivals()), "") if self.phase is Phase.LOOKING else ""

    def _ends_of_leftovers(self) -> tuple[Ended, ...]:
        """Return the ballots that would end the requests of this member's earlier sessions.

        There are none until this session has started or stopped the resource: until then, what an
        earlier session has failed to stop may still be running.
        """
        return ends_of_leftovers(self.known) if self.knows_resource else ()


_WAITING = (Phase.STANDBY, Phase.ASKING)

TRANSITIONS: tuple[tuple[tuple[Phase, ...], Callable[[LeaseState], bool], Phase], ...] = (
    # In these phases, if this is true, then. The first row that applies is taken, until none does.
    ((Phase.IDLE,), LeaseState.is_involved, Phase.LOOKING),
    ((Phase.LOOKING, *_WAITING), LeaseState.is_uninvolved, Phase.IDLE),
    # This row only begins a new round, so that the waits for votes start again.
    ((Phase.LOOKING,), LeaseState.has_overslept, Phase.LOOKING),
    ((Phase.LOOKING,), LeaseState.sees_request, Phase.STANDBY),
    ((Phase.LOOKING,), LeaseState.is_due_to_bid, Phase.BIDDING),
    # When the holder gives the lease back, both of the next two rows apply to its successor. The
    # first lets it skip LOOKING, which saves a round trip.
    (_WAITING, LeaseState.is_successor, Phase.BIDDING),
    (_WAITING, LeaseState.sees_no_request, Phase.LOOKING),
    ((Phase.STANDBY,), LeaseState.should_start_asking, Phase.ASKING),
    ((Phase.ASKING,), LeaseState.should_stop_asking, Phase.STANDBY),
    # A failed bid with nothing to stop passes through STOPPING to LOOKING at once.
    ((Phase.BIDDING,), LeaseState.has_failed_to_win, Phase.STOPPING),
    ((Phase.BIDDING,), LeaseState.is_free, Phase.HOLDING),
    ((Phase.HOLDING,), LeaseState.must_let_go, Phase.STOPPING),
    ((Phase.HOLDING,), LeaseState.has_expired, Phase.STOPPING),
    ((Phase.HOLDING,), LeaseState.is_outvoted, Phase.STOPPING),
    ((Phase.STOPPING,), LeaseState.has_stopped, Phase.LOOKING),
    # n1 lost its quorum, and gets it back while it is still stopping: it bids again.
    ((Phase.STOPPING,), LeaseState.is_free, Phase.BIDDING),
)

"""`LeaseSession`: one plugin's lease on one resource, from the plugin's start to its stop.

A session turns what the lease's users, membership, the operator and the voters say into inputs of
`LeaseState`, and decides when the users are told of a change. `LeaseDriver` runs it on an agent,
and `tests/lease_search` on simulated machines.
"""

import math
from collections.abc import Collection
from enum import Enum, auto

from msgspec.structs import replace

from serfd.features.failover.protocol.grants import MARGIN
from serfd.features.failover.protocol.overrides import Overrides
from serfd.features.failover.protocol.state import LeaseState
from serfd.features.failover.protocol.terms import LeaseTerms, Phase, VoterView, Work
from serfd.protocol.wire.ballots import Ballot, Vote

FAIL_AFTER_SHARE = 0.85
"""The longest term, as a share of the setting `fail_after`. A failed holder's request then expires
at about the time when its failure becomes known."""


class LeaseChange(Enum):
    """Why the users of a lease must look at it again."""

    DECIDED = auto()
    """The lease is won, confirmed or given up; or it turns out not to be this member's."""
    LOST = auto()
    """This member wants to go on holding, but the voters have not renewed the lease."""


class LeaseSession:
    """Feeds one lease's state machine, and yields notices for its users and ballots to send.

    It has no I/O or timers. Its caller reports what happens through the methods under "Inputs", and
    takes steps: `advance`, then `take_change`, then `ballots`. From the first `set_members` on,
    a step is needed at the time `state.due` and after each input. An input method that returns
    `False` has changed nothing that needs a step; one that returns None always needs one.
    """

    def __init__(
        self, name: str, key: bytes, number: int, terms: LeaseTerms, witnesses: Collection[str] = ()
    ) -> None:
        self.state = LeaseState(name, key, number, terms)
        self.overrides = Overrides(self.state)
        self.term = terms.term
        """The configured term in seconds; `fail_after` may shorten the one in effect."""
        self.witnesses = witnesses
        self.membership_view = VoterView()
        """Without the overrides, which the state's view includes."""
        self.is_urgent = False
        """Whether the next step sends a ballot even if none is due."""
        self._work: dict[object, Work] = {}
        self._stuck_until: dict[object, float] = {}
        self._has_acted: dict[object, bool] = {}
        self._is_superseded = False
        """Whether this session is closed, and a later one on this node is in charge."""
        self._told_is_held: bool | None = None
        """None before the first notice."""
        self._first_notice_due = math.inf
        self._awaits_grant_since = math.inf

    @property
    def is_undecided(self) -> bool:
        """Whether the first votes are still awaited."""
        return self._told_is_held is None

    def is_held(self, now: float) -> bool:
        """Whether this member may run the resource, even if a step is overdue.

        n1 wakes from a stall during which n2 has taken over. Its plugin may ask before the lease's
        timer fires, so the phase alone is not enough (leases.md §4, Exclusion).
        """
        return self.state.phase is Phase.HOLDING and now < self.state.expiry

    def is_confirmed(self, now: float, since: float) -> bool:
        """Whether this member holds, and the voters have granted a ballot sent since then."""
        return self.is_held(now) and self.state.is_confirmed(since)

    def is_at_rest(self, now: float) -> bool:
        """Whether no user awaits votes and no move or drain applies, so a step may be skipped."""
        overrides = self.overrides
        is_overridden = (
            overrides.is_drained
            or overrides.is_this_node_chosen(now)
            or overrides.chosen_member(now)
        )
        return not (self.is_undecided or self._awaits_grant_since < math.inf or is_overridden)

    # Inputs.

    def use(
        self, now: float, user: object, *, is_running: bool, is_starting: bool, stuck_for: float
    ) -> bool:
        """Record what one user does with the resource; the request covers all users.

        `stuck_for` is the seconds for which a failed stop still counts as running; 0 if none does.
        """
        state = self.state
        before = (state.work, state.stuck_until)
        self._work[user] = Work.STARTING if is_starting else Work(is_running)
        self._stuck_until[user] = now + stuck_for if stuck_for else -math.inf
        state.work = max(self._work.values())
        state.stuck_until = -math.inf if self._is_superseded else max(self._stuck_until.values())
        return (state.work, state.stuck_until) != before

    def set_acted(self, user: object, *, has_acted: bool) -> bool:
        """Record whether a user has ever started or stopped the resource with success."""
        # The voters may still keep a request from an earlier run of the plugin, which keeps other
        # members from starting while that run's resource may be running here. Once all users have
        # acted, it is either stopped or covered by this session's request, so the old one may end.
        before = self.state.knows_resource
        self._has_acted[user] = has_acted
        self.state.knows_resource = all(self._has_acted.values())
        return self.state.knows_resource is not before

    def await_confirmation(self, since: float) -> bool:
        """Ask the voters at once; tell the users when they grant a ballot sent after `since`."""
        if since == self._awaits_grant_since:
            return False
        self._awaits_grant_since = since
        self.is_urgent = True
        return True

    def ask_now(self) -> None:
        """Send a ballot in the next step, even if none is due."""
        self.is_urgent = True

    def await_restart(self, now: float) -> None:
        """Let the request stand for `LeaseTerms.restart_wait` seconds, while serfd restarts."""
        self.state.restarts_until = now + self.state.known.terms.restart_wait

    def follow(self) -> None:
        """Make this resource a follower, which ignores moves and drains from now on."""
        self.overrides.has_leader = True

    def adopt_terms(self, leader: LeaseSession, allowance: float) -> None:
        """Copy the leader's quorum, term and witnesses, but allow `allowance` seconds to stop."""
        # A follower awaits no restart: it gives its lease back.
        own = self.state.known.terms
        self.term = leader.term
        self.witnesses = leader.witnesses
        self.state.known.terms = leader.state.known.terms._replace(
            allowance=allowance,
            memory=MARGIN * self.term + allowance,
            start_max=own.start_max,
            digest=own.digest,
            restart_wait=0.0,
            linger=own.linger,
        )

    def set_members(self, now: float, view: VoterView) -> None:
        """Take over what membership says."""
        self.state.known.view = self.membership_view = view
        # Only the first call sets this: half a term is also the time that a bid may take.
        self._first_notice_due = min(self._first_notice_due, now + self.term / 2)

    def set_drained(self, now: float, *, is_drained: bool) -> bool:
        """Start or stop handing the resource to other candidates."""
        if is_drained is self.overrides.is_drained:
            return False
        self.overrides.drained_at = now if is_drained else math.inf
        self.is_urgent = True
        return True

    def choose(self, now: float, seconds: float) -> None:
        """Ask the holder for the resource, for so many seconds at most."""
        self.is_urgent |= not self.overrides.is_this_node_chosen(now)
        self.overrides.move_expires_at = now + seconds

    def voted(self, now: float, vote: Vote) -> bool:
        """Take in a vote, or news from this node's own voter."""
        # A Serf agent knows no leases, and merely acks each ballot. As a witness it
        # would grant the requests of two rivals alike, so it is ignored (leases.md §5).
        if vote.voter in self.witnesses and vote.uptime is None:
            return False
        if vote.voter == self.state.known.name:
            self._apply_own_vote(now, vote)
        # The number 0 marks news of a move from the own voter. It answers no ballot.
        if vote.ballot.number:
            self.state.known.view = self._view(now)
            self.state.voted(now, vote)
        return True

    def _apply_own_vote(self, now: float, vote: Vote) -> None:
        state = self.state
        chosen = vote.local.chosen
        # A move has begun or ended, which changes the order, so the last votes may be outdated.
        self.is_urgent |= chosen != self.overrides.chosen_member(now)
        self.overrides.set_chosen_member(now, chosen)
        # n1 holds, and n2 is a move's target. n2's votes ask n1 to hand over only once a quorum has
        # answered n2, so n1's last ballot may have reached n2 too early. n1 therefore sends another
        # whenever its own voter reports a ballot of n2, instead of waiting until one is due.
        is_news_of_move = not vote.ballot.number and chosen not in ("", state.known.name)
        self.is_urgent |= is_news_of_move and state.phase is Phase.HOLDING
        # If this session's plugin has failed to stop the resource in a reload, its request still
        # blocks other members. That may end once a later session on this node has started or
        # stopped the resource, and so answers for it.
        if vote.local.is_superseded and state.known.view.is_closed:
            self._is_superseded = True
            state.stuck_until = -math.inf

    # A step.

    def advance(self, now: float, fail_after: float = math.inf) -> None:
        """Make the transitions that are due."""
        known = self.state.known
        term = min(self.term, FAIL_AFTER_SHARE * fail_after)
        if term != known.terms.term:
            known.terms = known.terms._replace(term=term)
        known.view = self._view(now)
        self.state.advance(now)
        self.overrides.update_for_phase(now)

    def take_change(self, now: float) -> LeaseChange | None:
        """Return what the users must be told now, if anything. They answer with `use`."""
        state = self.state
        was_held = self._told_is_held
        is_held = state.phase is Phase.HOLDING
        if self.is_confirmed(now, self._awaits_grant_since):
            self._awaits_grant_since = math.inf
        elif is_held is was_held or (was_held is None and self._may_win_soon(now)):
            return None
        self._told_is_held = is_held
        return (
            LeaseChange.LOST
            if was_held and not is_held and state.is_wanted
            else LeaseChange.DECIDED
        )

    def ballots(self, now: float) -> list[tuple[list[str], Ballot]]:
        """Return what to send now, and to whom; set `state.due`."""
        is_urgent, self.is_urgent = self.is_urgent, False
        ballots = self.state.ballots(is_urgent=is_urgent)
        if not self.overrides.is_this_node_chosen(now):
            return ballots
        term = float(self.state.known.terms.term)
        # Each ballot renews the choice for a term, so the voters forget it if this node dies.
        return [(voters, replace(ballot, chosen_for=term)) for voters, ballot in ballots]

    def _view(self, now: float) -> VoterView:
        """Return what membership says, as the votes of unfit members and the overrides amend it."""
        view = self.membership_view
        known = self.state.known
        # The stable sort moves those that lack the tag behind the fit ones, as the tag would.
        untagged = {name for name, heard in known.heard.items() if heard.vote.is_unfit}
        untagged.discard(known.name)
        if untagged:
            unfit = untagged.union(name for name in view.voters if name in view.unfit)
            order = tuple(sorted(view.order, key=lambda name: name in unfit))
            view = view._replace(unfit=unfit, order=order)
        return self.overrides.apply(now, view)

    def _may_win_soon(self, now: float) -> bool:
        """Whether this member may be about to win, so that the users' first notice should wait.

        Otherwise a resource that still runs from before would be stopped only to be started again.
        """
        state = self.state
        if state.phase is Phase.HOLDING or now >= self._first_notice_due or not state.is_wanted:
            return False
        is_in_line = bool(state.rivals) or state.defers_to_fit_rival
        return state.is_involved() and state.known.view.may_begin and not is_in_line

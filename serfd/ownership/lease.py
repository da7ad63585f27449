"""`Lease`: runs a `LeaseState` on a plugin's agent.

It uses the reactor's timers and not the plugin's, which end before the hook `stop`: the voters must
keep the request until the plugin has let go.
"""

import math
from collections.abc import Callable, Collection, Mapping
from hashlib import sha256
from typing import NamedTuple

from msgspec.structs import replace
from twisted.internet.interfaces import IDelayedCall

from serfd.agent.resources.resources import Order
from serfd.events import Status
from serfd.host.plugin_agent import PluginAgent
from serfd.ownership.lease_problems import LeaseProblems
from serfd.ownership.lease_report import LeaseReport
from serfd.ownership.lease_state import MARGIN, Heard, LeaseState, Phase, Terms, View, Work
from serfd.ownership.ranking import Ranking
from serfd.wire.ballots import Vote

FAIL_AFTER_SHARE = 0.85
"""Of `fail_after`, the longest term: the request then expires as the failure becomes known."""


class Unleased(NamedTuple):
    """A time in which a member of 0.2.0 had the resource; on the reactor's clock."""

    member: str
    since: float
    until: float
    """When it last answered."""


class Lease:
    """This node's right to one resource; `Owners.lease` returns it."""

    def __init__(
        self,
        agent: PluginAgent,
        name: str,
        scope: str,
        terms: Terms,
        changed: Callable[[], object],
        moved: Callable[[], object] = lambda: None,
        witnesses: Collection[str] = (),
    ) -> None:
        """Leases exclude each other if their plugin, `name` and `scope` are the same.

        `changed` is called when `is_held` has changed, and `moved` when `holder`, `chosen` or
        `needs_unfit_tag` has.
        """
        self._agent = agent
        self._name = name
        self._changed, self._moved = changed, moved
        self._term = terms.term
        key = sha256(ascii((agent.plugin, name, scope)).encode()).digest()[:8]
        self._session = agent.random.getrandbits(48)
        self._state = LeaseState(agent.name, key, self._session, terms)
        self._problems = LeaseProblems(agent, name, witnesses)
        self._witnesses = witnesses
        self._members = View()
        """What membership says; the state gets it as `_ranking` has changed it."""
        self._ranking = Ranking(self._state)
        self._listing = LeaseReport(agent, name, key, self._state, self._ranking, witnesses)
        self._errors: dict[object, str] = {}
        self._work: dict[object, Work] = {}
        self._stuck: dict[object, float] = {}
        self._has_acted: dict[object, bool] = {}
        self._when_abandoned: list[Callable[[], None]] = []
        self._is_superseded = False
        self._former: dict[str, float] = {}
        """Until when each of the latest former voters was one."""
        self._reported: bool | None = None
        self._reported_holder = ("", "", False)
        self.mark_heard: Callable[[], object] = lambda: None
        """Is called when a vote has raised the watermark."""
        self._decided_by = math.inf
        self._doubted_at = math.inf
        self._is_stepping = self._must_step = self._is_urgent = False
        self._timer: IDelayedCall | None = None
        self._unfollow: Callable[[], None] | None = None
        self.voting_since = math.inf
        """Since when this node has been a voter in a cluster, on the reactor's clock."""
        self.unleased: Unleased | None = None
        """The last time in which the resource was left to a member that knows no leases."""
        self._is_unleased = False
        self.is_replaced = False
        """Whether another lease on this node takes over the resource, because of a reload."""
        self.end_reservation: Callable[[], None] | None = None
        """Lets go of the lease that this one replaces."""
        self.last_holder = ""
        """The last other member that this node has known to hold."""
        self.granted_until = -math.inf
        """When the last grant by a quorum expires; they go on while this node is stopping."""

    @property
    def is_held(self) -> bool:
        """Whether this node may have the resource now."""
        state = self._state
        return state.phase is Phase.HOLDING and self._agent.reactor.seconds() < state.expiry

    @property
    def holder(self) -> str:
        """The name of the member that holds; empty if none does, or if this node is no voter."""
        return self._state.holder or self._state.unleased_holder

    def use(
        self, user: object, *, is_running: bool, is_starting: bool = False, stuck_for: float = 0.0
    ) -> None:
        """Report what one user does with the resource. The next holder waits until none is running.

        `stuck_for`: stopping has failed, so the resource counts as running for so many seconds,
        even if this daemon ends meanwhile.
        """
        state = self._state
        self._work[user] = Work.STARTING if is_starting else Work(is_running)
        self._stuck[user] = self._agent.reactor.seconds() + stuck_for if stuck_for else -math.inf
        work = max(self._work.values())
        stuck_until = -math.inf if self._is_superseded else max(self._stuck.values())
        if (work, stuck_until) != (state.work, state.stuck_until):
            state.work, state.stuck_until = work, stuck_until
            self._step()

    def when_abandoned(self, function: Callable[[], None]) -> None:
        """Call a user's function if the plugin gives up waiting for the resource to stop."""
        self._when_abandoned.append(function)

    def set_acted(self, user: object, *, has_acted: bool) -> None:
        """Report whether a user has ever started or stopped the resource with success.

        Once all have, the requests that an earlier start of the plugin has left behind are ended.
        """
        self._has_acted[user] = has_acted
        if (is_known := all(self._has_acted.values())) is not self._state.knows_resource:
            self._state.knows_resource = is_known
            self._step()

    def set_error(self, user: object, error: str) -> None:
        """Report why a user cannot take or release the resource; empty after a success."""
        if error != self._errors.get(user, ""):
            self._errors[user] = error
            self._step()

    def is_confirmed(self, since: float) -> bool:
        """Whether the voters have granted the lease since this time on the reactor's clock.

        If they have not, they are asked now, and `changed` is called when they have.
        """
        if self._is_confirmed(since):
            return True
        if since != self._doubted_at:
            self._doubted_at, self._is_urgent = since, True
            self._step()
        return self._is_confirmed(since)  # it may be its only voter

    def _is_confirmed(self, since: float) -> bool:
        """Without a quorum, a holder leaves the work to one that has replaced it.

        n1 holds and hears nothing, so it is declared failed, and n2 takes over. The requests of n1
        have still arrived, so the voters grant them when it hears again. Until n2 learns that n1 is
        alive, it takes the same votes for grants of its own. If both announced the work, neither
        might do it. Only the word of n2 counts: out of reach, it may not be doing the work either.
        """
        state = self._state
        if not self.is_held or state.confirmed_at < since:
            return False
        return bool(state.terms.quorum) or all(
            vote.holder in vote.rivals or vote.holder in state.view.failed
            for vote in state.answering
            if vote.holder == vote.voter
        )

    # Moves.

    def choose(self, seconds: float) -> None:
        """Ask the holder for the resource, for so many seconds at most.

        If this node gets it, it ranks first until it stops holding or another member is chosen.
        """
        self._is_urgent |= not self.is_chosen
        self._ranking.choose(self._agent.reactor.seconds() + seconds)
        self._step()

    @property
    def is_chosen(self) -> bool:
        """Whether this node asks for the resource, or holds it, because of `choose`."""
        return self._ranking.is_chosen(self._agent.reactor.seconds())

    # The watermark.

    @property
    def mark(self) -> int:
        """The watermark: how far this holder and those before it have got; 0 if nobody knows."""
        return self._state.mark

    @property
    def mark_since(self) -> int:
        """Where a holder that knew no watermark began; `mark` says nothing about earlier work."""
        return self._state.mark_since

    def fetch_mark(self) -> None:
        """Ask this node's voter for the watermark; voters are told without asking."""
        self._is_urgent = True
        self._step()

    def raise_mark(self, mark: int, *, limit: int, since: int = 0) -> None:
        """Leave a watermark for later holders; if it is the first, `since` becomes `mark_since`.

        Watermarks above `limit` are wrong, and are discarded.
        """
        state = self._state
        if not 0 < state.mark <= limit:
            state.mark, state.mark_since = 0, since if mark <= limit else 0
            state.withdraw_announcement()
        state.mark = max(state.mark, mark if mark <= limit else 0)
        state.mark_max = limit
        self._step()

    def announce(self, mark: int) -> None:
        """Tell the voters of work that is about to begin; `is_confirmed` says when they know.

        Then raise the watermark to `mark`, and begin. Letting go before that withdraws it.
        """
        self._state.announced = mark

    def withdraw_announcement(self) -> None:
        """Leave the announced work to any holder, unless the watermark has reached it."""
        self._state.withdraw_announcement()

    @property
    def announced(self) -> int:
        """The watermark that this node has announced last; 0 if that is withdrawn."""
        return self._state.announced

    def is_announced_by_another(self, mark: int) -> bool:
        """Whether another holder may have begun this work without raising the watermark."""
        return any(vote.announced == mark for vote in self._state.votes.values())

    @property
    def witnesses(self) -> dict[str, float | None]:
        """The voters that answer, each with the seconds for which it has been keeping watermarks.

        None: it knows no leases, so it may have been the owner without leaving a watermark.
        """
        return {name: vote.uptime for name, vote in self._state.votes.items()}

    # For `OwnedResource`.

    @property
    def view(self) -> View:
        """The voters, and the candidates in their present order."""
        return self._state.view

    @property
    def terms(self) -> Terms:
        """The settings in effect."""
        return self._state.terms

    @property
    def heard(self) -> Mapping[str, Heard]:
        """The last vote of each other voter, however old."""
        state = self._state
        others = (name for name in state.view.voters if name != state.name)
        return {name: state.heard[name] for name in others if name in state.heard}

    def set_leader(self, name: str) -> None:
        """Only that resource's holder is a candidate, so moves and drains concern the leader."""
        self._problems.leader = self._listing.leader = name
        self._ranking.has_leader = True

    def adopt_terms(self, leader: "Lease", allowance: float) -> None:
        """Take over the quorum, term and witnesses of a group's leader."""
        self.set_leader(leader._name)
        self._listing.witnesses = leader._listing.witnesses
        self._term, self._witnesses, own = leader._term, leader._witnesses, self._state.terms
        self._state.terms = leader.terms._replace(
            allowance=allowance, memory=MARGIN * leader._term + allowance,
            start_max=own.start_max, digest=own.digest,
        )  # fmt: skip

    # For `Owners`.

    @property
    def is_undecided(self) -> bool:
        """Whether the first votes are still awaited."""
        return self._reported is None

    @property
    def first_candidate(self) -> str:
        """The member that will probably hold next; empty if this node is no voter."""
        view = self._state.view
        present = [name for name in view.voters if name not in view.failed]
        is_known = self._state.is_involved() and len(present) >= self._state.terms.quorum
        return view.ranking[0] if is_known and view.ranking else ""

    @property
    def chosen(self) -> str:
        """The member that a move puts first; empty if there is none."""
        return self._ranking.chosen(self._agent.reactor.seconds())

    @property
    def needs_unfit_tag(self) -> bool:
        """Whether this node is drained, and a candidate of an older release might elect it."""
        return self._ranking.needs_unfit_tag(self._members)

    def follow(self, view: View, *, excluded: str = "") -> None:
        """Take over what membership says. `excluded`: why this node is no candidate."""
        self._listing.excluded = excluded
        state, now = self._state, self._agent.reactor.seconds()
        if view.voters != state.view.voters and state.terms.quorum:
            last = self._former | dict.fromkeys(state.view.voters, now)
            former = sorted(last.keys() - view.voters, key=lambda name: (last[name], name))
            self._former = {name: last[name] for name in former[-state.terms.members :]}
        members = filter(None, map(self._agent.member, self._former))
        departures = (self._former[each.name] for each in members if each.status is Status.LEFT)
        state.view = self._members = view._replace(
            departures=tuple(departures), is_reserved=self.end_reservation is not None
        )
        self._listing.open(self._session, self._ordered)
        is_voting = state.is_involved() and view.has_joined
        self.voting_since = min(self.voting_since, now) if is_voting else math.inf
        self._decided_by = min(self._decided_by, now + self._term / 2)
        self._step()

    def abandon(self) -> None:
        """Tell the users that the daemon may end before they have stopped."""
        for function in self._when_abandoned:
            function()

    def close(self) -> None:
        """Give the lease back when its users have stopped, and follow the resource no longer."""
        self.follow(self._members._replace(is_closed=True))

    # Steps.

    def _voted(self, vote: Vote) -> None:
        state, now = self._state, self._agent.reactor.seconds()
        if vote.voter in self._witnesses:
            # The plain ack of Serf or 0.2.0 would grant the requests of both n1 and n2.
            self._problems.note_witness(vote.voter, can_vote=vote.uptime is not None)
            if vote.uptime is None:
                return
        if vote.voter == state.name:
            self._is_urgent |= vote.chosen != self._ranking.chosen(now)
            self._ranking.heard_of(now, vote.chosen)
            # n2 is chosen, and n1, which holds, asks it before a quorum has answered n2. When one
            # has, n2 sends another ballot, and n1 must not wait for a step to ask again.
            is_news_of_move = not vote.ballot.number and vote.chosen not in ("", state.name)
            self._is_urgent |= is_news_of_move and state.phase is Phase.HOLDING
            # n1 is reloaded, and `lost` fails. The new lease starts the resource again, and later
            # stops it. n2 must not wait for the stop that has failed.
            if vote.is_superseded and state.view.is_closed:
                self._is_superseded, state.stuck_until = True, -math.inf
        if vote.ballot.number:
            state.view = self._ranking.apply(now, self._members)
            mark = state.mark
            state.voted(now, vote)
            if state.mark > mark:
                self.mark_heard()
        self._step()

    def _ordered(self, order: Order) -> None:
        if order.is_drained is not self._ranking.is_drained:
            now = self._agent.reactor.seconds()
            self._ranking.drained_at = now if order.is_drained else math.inf
            self._problems.is_drained, self._is_urgent = order.is_drained, True
            self._step()
        if order.chosen_for:
            self.choose(order.chosen_for)

    def _step(self) -> None:
        """Users and this node's own voter answer at once; that is dealt with afterwards."""
        self._must_step = True
        if self._is_stepping or self._decided_by == math.inf:
            return
        self._is_stepping = True
        try:
            while self._must_step:
                self._must_step = False
                self._step_once()
        finally:
            self._is_stepping = False

    def _step_once(self) -> None:
        state, reactor = self._state, self._agent.reactor
        term = min(self._term, FAIL_AFTER_SHARE * (self._agent.fail_after or math.inf))
        if term != state.terms.term:
            state.terms = state.terms._replace(term=term)
        state.view = self._ranking.apply(reactor.seconds(), self._members)
        state.advance(reactor.seconds())
        self._ranking.note_phase(reactor.seconds())
        self._note_unleased()
        if state.terms.quorum:  # a follower has none until it has found its leader
            self.granted_until = max(self.granted_until, state.expiry)
        if self.holder not in ("", state.name):
            self.last_holder = self.holder
        self._report()
        is_urgent, self._is_urgent = self._is_urgent, False
        ballots = state.ballots(is_urgent=is_urgent)
        due = min(state.due, self._problems.update(reactor.seconds(), state))
        if len(ballots) > 1:
            self._listing.asked_at = reactor.seconds()
        error = "; ".join(filter(None, self._errors.values()))
        listed_until = self._listing.update(
            reactor.seconds(), self._members, error=error, outage=self._problems.outage
        )
        due = min(due, listed_until)
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if due < math.inf:
            # A little later, so that rounding cannot make the timer early.
            self._timer = reactor.callLater(max(0.0, due - reactor.seconds()) + 1e-6, self._step)
        if ballots and self._unfollow is None:
            self._unfollow = self._agent.follow_votes(self._session, self._voted)
        for voters, ballot in ballots:
            chosen_for = float(term) if self.is_chosen else 0.0
            self._agent.ask_votes(voters, replace(ballot, chosen_for=chosen_for))
        if state.view.is_closed and due == math.inf:
            self._listing.close()
            if self._unfollow is not None:
                self._unfollow()
            self._unfollow = None

    def _note_unleased(self) -> None:
        member, last = self._state.unleased_holder, self.unleased
        if member:
            answered_at = self._state.heard[member].asked_at
            since = self._agent.reactor.seconds()
            if self._is_unleased and last is not None:
                since, answered_at = last.since, max(answered_at, last.until)
            self.unleased = Unleased(member, since, answered_at)
        self._is_unleased = bool(member)

    def _report(self) -> None:
        state, log = self._state, self._agent.logger
        if (holder := (self.holder, self.chosen, self.needs_unfit_tag)) != self._reported_holder:
            self._reported_holder = holder
            self._moved()
        is_held = state.phase is Phase.HOLDING
        if self._is_confirmed(self._doubted_at):
            self._doubted_at = math.inf
        elif is_held is self._reported:
            return
        elif state.is_wanted and not is_held:
            may_win = state.is_involved() and state.view.may_begin and not state.rivals
            if self._reported:
                log.warning("%s: the other candidates have not renewed the lease", self._name)
                self._agent.metrics.count("leases_lost")
            elif may_win and self._agent.reactor.seconds() < self._decided_by:
                return  # what may still run here is not stopped only to be started again
        self._reported = is_held
        # n1 is reloaded, and the new lease gives way to n2. n2 must not wait for the old one.
        if self.end_reservation is not None and (is_held or not state.is_wanted):
            end, self.end_reservation = self.end_reservation, None
            self._agent.later(0, end)
        try:
            self._changed()
        except Exception as error:  # noqa: BLE001 - a plugin's function must not end the renewals
            log.error("%s: %s", self._name, error, extra={"details": error})
            self._agent.failed(f"{self._name}: {error}")

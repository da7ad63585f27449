"""`Lease`: what plugins and the rest of this package use of one lease.

The methods of `Lease` pass an input to the `LeaseSession`, which decides, and then let the
`LeaseDriver` take a step. In each step the driver calls back, and the lease tells its users what
has changed.
"""

import math
from collections.abc import Callable, Collection, Mapping
from hashlib import sha256

from serfd.base.problems import NodeProblem
from serfd.base.text import error_message
from serfd.features.failover.leases.departures import Departures
from serfd.features.failover.leases.lease_driver import LeaseDriver
from serfd.features.failover.leases.lease_problems import subject_of
from serfd.features.failover.leases.lease_status import LeaseStatus
from serfd.features.failover.operations.resources import Order
from serfd.features.failover.protocol.knowledge import ReceivedVote
from serfd.features.failover.protocol.session import LeaseChange, LeaseSession
from serfd.features.failover.protocol.terms import LeaseTerms, Phase, VoterView
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.protocol.wire.ballots import Role


class Lease:
    """This node's right to run one resource; `Owners.lease` returns it.

    Pass it to a `Holder`, or report with `use` when the resource runs: the next holder waits only
    for what the lease knows of.
    """

    def __init__(
        self,
        agent: PluginAgent,
        name: str,
        scope: str,
        terms: LeaseTerms,
        changed: Callable[[], object],
        moved: Callable[[], object] = lambda: None,
        witnesses: Collection[str] = (),
    ) -> None:
        """Leases exclude each other if their plugin, `name` and `scope` are the same.

        `changed` is called when `is_held` has changed, and `moved` when `holder`, `chosen`,
        `wants_unfit_tag` or `strangers` has.
        """
        self._agent = agent
        self._name = name
        self._now: Callable[[], float] = agent.reactor.seconds
        self._changed = changed
        self._moved = moved
        # These bytes must never change. An upgraded n1 would ask for another lease than n2, and
        # both would hold (leases.md §2).
        key = sha256(ascii((agent.plugin, name, scope)).encode()).digest()[:8]
        number = agent.random.getrandbits(48)
        self._session = LeaseSession(agent.name, key, number, terms, witnesses)
        self._state = self._session.state
        self._known = self._session.state.known
        self._status = LeaseStatus(agent, name, self._session)
        self._driver = LeaseDriver(
            agent,
            self._session,
            self._status,
            advanced=self._advanced,
            renewed=self._renewed,
            mark_raised=lambda: self.mark_heard(),  # a plugin may replace that function
        )
        self._departures = Departures(agent.member)
        self._when_abandoned: list[Callable[[], None]] = []
        self._on_recovery: Callable[[], None] = lambda: None
        """Is called when the warning of `_set_condition` ends, as when another member succeeds."""
        self._last_reported: tuple[str, str, bool, list[str]] = ("", "", False, [])
        self.mark_heard: Callable[[], object] = lambda: None
        """Is called when a vote has raised `mark`, the holders' progress. A plugin may set it."""
        # For `runner`: since when this node has been a voter in a cluster.
        self.voting_since = math.inf
        # For `Owners`, in a reload: whether another lease on this node takes over the resource,
        # and the function that lets go of the lease that this one replaces.
        self.is_replaced = False
        self.end_reservation: Callable[[], None] | None = None
        # For `OwnedResource`: the last other member that was known to hold, and when the last grant
        # by a quorum expires. Grants go on while this node is stopping.
        self.last_holder = ""
        self.granted_until = -math.inf

    @property
    def subject(self) -> str:
        """The plugin's and the resource's name, as the `subject` of problems about the resource."""
        return subject_of(self._agent, self._name)

    @property
    def is_held(self) -> bool:
        """Whether this node may run the resource now."""
        return self._session.is_held(self._now())

    @property
    def holder(self) -> str:
        """The name of the member that holds the lease.

        It is empty if there is no holder, or if this node is no voter.
        """
        return self._state.holder

    @property
    def outage(self) -> str:
        """Why no member holds the lease, once that has outlasted a failover; otherwise empty."""
        return self._status.problems.outage

    def use(
        self, user: object, *, is_running: bool, is_starting: bool = False, stuck_for: float = 0.0
    ) -> None:
        """Report whether `user` runs the resource. The next holder waits until no user does.

        Args:
            user: any hashable object that stands for the caller. A `Holder` reports for itself.
            is_running: whether the resource runs, or is being stopped.
            is_starting: whether it is being started, which may take `start_max`.
            stuck_for: stopping has failed, so the resource counts as running for so many seconds,
                even if this daemon ends meanwhile.
        """
        if self._session.use(
            self._now(), user, is_running=is_running, is_starting=is_starting, stuck_for=stuck_for
        ):
            self._driver.step()

    def when_abandoned(self, function: Callable[[], None]) -> None:
        """Have `function` called if the plugin gives up waiting for the resource to stop."""
        self._when_abandoned.append(function)

    def set_acted(self, user: object, *, has_acted: bool) -> None:
        """Report whether `user`, such as a `Holder`, has ever started or stopped the resource.

        Once all users have succeeded in that, the lease ends the requests that an earlier run of
        the plugin has left with the voters.
        """
        if self._session.set_acted(user, has_acted=has_acted):
            self._driver.step()

    def set_error(self, user: object, error: str, *, outage_at: float = math.inf) -> None:
        """Tell `serfctl owner` why `user` cannot start or stop the resource; empty if it can.

        For a start that has failed, `outage_at` is the reactor's time from which the resource is
        down unless some member has started it.
        """
        if self._status.set_error(user, error, outage_at):
            self._driver.step()

    def is_confirmed(self, since: float) -> bool:
        """Whether the voters have granted the lease since the time `since` on the reactor's clock.

        If they have not, they are asked now, and `changed` is called when they have.
        """
        session = self._session
        if not session.is_confirmed(self._now(), since) and session.await_confirmation(since):
            self._driver.step()  # if this node is the only voter, that confirms the lease at once
        return session.is_confirmed(self._now(), since)

    # Moves.

    def choose(self, seconds: float) -> None:
        """Ask the holder to hand the resource to this node, and keep asking for up to `seconds`.

        If this node gets the resource, it stays the first candidate until it stops holding or
        another member is chosen.
        """
        self._session.choose(self._now(), seconds)
        self._driver.step()

    @property
    def is_chosen(self) -> bool:
        """Whether this node asks for the resource, or holds it, because of `choose`."""
        return self._session.overrides.is_this_node_chosen(self._now())

    # The watermark.

    @property
    def mark(self) -> int:
        """The watermark: a number for how far the lease's holders have got in their work, or 0."""
        return self._state.watermark.mark

    @property
    def mark_since(self) -> int:
        """The value with which the first holder began the watermark.

        `mark` covers only the work from that value on: earlier work may or may not have been done.
        """
        return self._state.watermark.since

    def fetch_mark(self) -> None:
        """Ask this node's voter for the current `mark` now, instead of waiting to be told."""
        self._session.ask_now()
        self._driver.step()

    def raise_mark(self, mark: int, *, limit: int, since: int = 0) -> None:
        """Raise `mark`, the progress that later holders see. The first also sets `mark_since`.

        Watermarks above `limit` are wrong, and are discarded.
        """
        self._state.watermark.raise_to(mark, limit=limit, since=since)
        self._driver.step()

    def announce(self, mark: int) -> None:
        """Tell the voters that work up to `mark` will begin; `is_confirmed` says when they know.

        After that, call `raise_mark` and begin. Losing the lease earlier withdraws the
        announcement.
        """
        self._state.watermark.announce(mark)

    def withdraw_announcement(self) -> None:
        """Take back `announce`, so that any holder may do that work, unless it has begun here."""
        self._state.watermark.withdraw_announcement()

    @property
    def announced(self) -> int:
        """The `mark` that this node last passed to `announce`; 0 if that was withdrawn."""
        return self._state.watermark.announced

    def is_announced_by_another(self, mark: int) -> bool:
        """Whether another holder has announced the work at `mark`, and so may have begun it."""
        return any(vote.announced == mark for vote in self._known.votes.values())

    @property
    def uptimes(self) -> dict[str, float | None]:
        """For each voter that answers, the seconds for which it has been recording `mark`.

        None stands for a Serf agent, which records nothing.
        """
        return {name: vote.uptime for name, vote in self._known.votes.items()}

    # For `OwnedResource`.

    @property
    def view(self) -> VoterView:
        """The lease's voters, and the candidates for holding it in their present order."""
        return self._known.view

    @property
    def terms(self) -> LeaseTerms:
        """The lease's settings in effect, such as its quorum and duration."""
        return self._known.terms

    @property
    def heard(self) -> Mapping[str, ReceivedVote]:
        """The last vote of each other voter, however old."""
        known = self._known
        others = (name for name in known.view.voters if name != known.name)
        return {name: known.heard[name] for name in others if name in known.heard}

    @property
    def strangers(self) -> list[str]:
        """The voters that say they lack this resource in their settings; empty unless holding."""
        heard = self.heard if self._state.phase is Phase.HOLDING else {}
        return [name for name, answer in heard.items() if answer.vote.role is Role.STRANGER]

    def await_restart(self) -> None:
        """Have the voters reserve the lease for a restart: `LeaseTerms.restart_wait` seconds."""
        self._session.await_restart(self._now())
        self._driver.step()

    def set_leader(self, name: str) -> None:
        """Make the resource follow the resource `name`, to which moves and drains then apply."""
        self._status.facts.leader = name
        self._session.follow()

    def adopt_terms(self, leader: Lease, allowance: float) -> None:
        """Copy the quorum, duration and witnesses of `leader`, the lease that this one follows."""
        self.set_leader(leader._name)
        self._session.adopt_terms(leader._session, allowance)

    def _set_condition(self, condition: str, fault: NodeProblem | None) -> None:
        """Tell the daemon whether the resource works here; it lists `fault` as a warning."""
        if self._status.set_condition(condition, fault):
            self._driver.step()

    # For `Scores`.

    @property
    def is_passed_on(self) -> bool:
        """Whether this node has given up, and so has a later holder, which is still unfit."""
        return self._state.succession.later_holder_also_gave_up()

    # For `OneCaller`.

    def set_tableless(self) -> None:
        """Make the problems of this lease speak of its plugin, and not of a table of settings."""
        self._status.facts.has_table = False

    # For `Owners`.

    def inherit(self, *, is_chosen: bool) -> None:
        """Give this lease the priority of the one that this node held until a reload.

        `is_chosen` says whether an operator's move had brought the resource here.
        """
        # The new lease has about a term plus the allowance to win.
        self._session.overrides.heir_until = self._now() + self.terms.memory
        if is_chosen:
            self.choose(self.terms.memory)

    @property
    def is_heir(self) -> bool:
        """Whether this node is about to take back the lease that it held until a reload."""
        return self._session.overrides.is_heir(self._now())

    @property
    def is_undecided(self) -> bool:
        """Whether this node still waits for the first votes on the lease."""
        return self._session.is_undecided

    @property
    def first_candidate(self) -> str:
        """The member that will probably hold the lease next; empty if this node cannot tell."""
        view = self._known.view
        present = [name for name in view.voters if name not in view.failed]
        # Only a voter follows the lease, and without a living quorum nobody will hold.
        is_known = self._state.is_involved() and len(present) >= self._known.terms.quorum
        return view.order[0] if is_known and view.order else ""

    @property
    def chosen(self) -> str:
        """The member to which an operator is moving, or has moved, the resource; else empty."""
        return self._session.overrides.chosen_member(self._now())

    @property
    def wants_unfit_tag(self) -> bool:
        """Whether this node is drained and should set `unfit-KEY` for unreachable candidates."""
        return self._session.overrides.wants_unfit_tag()

    def update_members(self, view: VoterView, *, excluded: str = "") -> None:
        """Set the lease's voters and candidates; `excluded` says why this node is no candidate."""
        self._status.facts.excluded = excluded
        now = self._now()
        before = self.view.voters
        # Former voters matter only for counting a quorum (`grants.would_know_holder`).
        if view.voters != before and self.terms.quorum:
            self._departures.update_former_voters(now, before, view.voters, most=self.terms.members)
        # In a reload, the replaced lease keeps its request until `end_reservation` is called.
        is_reserved = self.end_reservation is not None
        view = view._replace(departures=self._departures.times(), is_reserved=is_reserved)
        self._session.set_members(now, view)
        self._status.listing.open(self._apply_order)
        is_voting = self._state.is_involved() and view.has_joined
        self.voting_since = min(self.voting_since, now) if is_voting else math.inf
        self._driver.is_enabled = True
        self._driver.step()

    def abandon(self) -> None:
        """Call the `when_abandoned` functions: serfd may end before the resource has stopped."""
        for function in self._when_abandoned:
            function()

    def close(self) -> None:
        """Give the lease back once the resource has stopped, and never request it again."""
        self.update_members(self._session.membership_view._replace(is_closed=True))

    # Calls from the daemon and the driver.

    def _apply_order(self, order: Order) -> None:
        """Apply an order of the daemon: a drain, a move to this node, or the end of a failure."""
        if self._session.set_drained(self._now(), is_drained=order.is_drained):
            self._driver.step()
        if order.chosen_for:
            self.choose(order.chosen_for)
        if order.has_recovered:
            self._on_recovery()

    def _advanced(self) -> None:
        self._update_holder()
        if (change := self._session.take_change(self._now())) is not None:
            self._tell_users(change)

    def _renewed(self) -> None:
        self.granted_until = max(self.granted_until, self._state.expiry)

    def _update_holder(self) -> None:
        """Update `granted_until` and `last_holder`, and call `moved` if there is news for it."""
        if self.terms.quorum:  # a follower has none until it has found its leader
            # When `fail_after` shortens the term, the next ballot shortens the earlier requests.
            latest = self._now() + self.terms.term
            self.granted_until = min(max(self.granted_until, self._state.expiry), latest)
        holder = self.holder
        if holder not in ("", self._known.name):
            self.last_holder = holder
        reported = (holder, self.chosen, self.wants_unfit_tag, self.strangers)
        if reported != self._last_reported:
            self._last_reported = reported
            self._moved()

    def _tell_users(self, change: LeaseChange) -> None:
        state = self._state
        log = self._agent.logger
        if change is LeaseChange.LOST:
            log.warning("%s: the other candidates have not renewed the lease", self._name)
            self._agent.metrics.count("leases_lost")
        # A reservation ends when the new lease holds or gives way: n2 must not wait for the old.
        is_held = state.phase is Phase.HOLDING
        if self.end_reservation is not None and (is_held or not state.is_wanted):
            end, self.end_reservation = self.end_reservation, None
            self._agent.later(0, end)
        try:
            self._changed()
        except Exception as error:  # noqa: BLE001 - a plugin's function must not end the renewals
            log.error("%s: %s", self._name, error_message(error), extra={"details": error})
            self._agent.failed(f"{self._name}: {error_message(error)}")

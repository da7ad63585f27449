"""`LeaseReport`: keeps the daemon informed about one lease, for `serfctl owner` and for a drain.

An operator's moves and drains reach the lease through it, as an `Order`.
"""

import math
from collections.abc import Callable
from dataclasses import InitVar, dataclass

from serfd.base.problems import printable
from serfd.features.failover.leases.circumstances import Circumstances
from serfd.features.failover.operations.reports import (
    HELD,
    RELEASED,
    RELEASING,
    TAKING,
    ResourceReport,
)
from serfd.features.failover.operations.resources import Order
from serfd.features.failover.protocol.session import LeaseSession
from serfd.features.failover.protocol.terms import Phase, VoterView, Work
from serfd.plugin_host.api.plugin_agent import PluginAgent


@dataclass(eq=False, repr=False)
class LeaseReport:
    """Builds the `ResourceReport` of one lease, and passes each change to the daemon."""

    agent: InitVar[PluginAgent]
    _name: str
    _session: LeaseSession
    _facts: Circumstances

    def __post_init__(self, agent: PluginAgent) -> None:
        self._plugin = agent.plugin
        self._resources = agent.resources
        self._state = self._session.state
        self._overrides = self._session.overrides
        self._known = self._session.state.known
        self._unsubscribe: Callable[[], None] | None = None
        self._last_report: ResourceReport | None = None
        self._holder = ""
        self._held_since: float | None = None
        """None if this node did not see the holder begin."""
        self._has_known_holder = False

    def open(self, ordered: Callable[[Order], None]) -> None:
        """Pass the operator's orders to `ordered`, and tell it now whether this node is drained.

        Further calls have no effect.
        """
        if self._unsubscribe is None:
            self._unsubscribe = self._resources.follow(self._state.session, ordered)
            ordered(Order(self._resources.is_drained))

    def close(self) -> None:
        """Withdraw the report."""
        if self._unsubscribe is not None:
            self._unsubscribe()
        self._unsubscribe = None
        self._last_report = None

    def update(self, now: float, *, error: str, outage: str, outage_at: float) -> float:
        """Look at the state; return when to do so again even if nothing happens.

        Args:
            now: the time.
            error: why the resource cannot be taken or released here.
            outage: why nobody holds it.
            outage_at: when the start that fails here becomes an outage; infinite if none fails.
        """
        known = self._known
        members = self._session.membership_view
        is_holding = self._state.phase is Phase.HOLDING
        self._update_held_since(now, self._state.holder)
        is_moved = is_holding and self._overrides.is_this_node_chosen(now)
        first = members.order[0] if members.order else known.name
        # When the move's effect ends, the best candidate takes the resource back, unless the lease
        # is sticky, so that a holder keeps it.
        returns = is_moved and first != known.name and not known.terms.is_sticky
        kept_at = self._explains_keeping_at() if is_holding else math.inf
        report = ResourceReport(
            self._plugin,
            self._name,
            self._state.key,
            state=self._own_state(error),
            holder=self._holder,
            since=self._held_since,
            problem=printable(error or outage),
            quorum=known.terms.quorum,
            voters=known.view.voters,
            answering=self._answering(),
            witnesses=tuple(sorted(self._session.witnesses)),
            why_unmovable=self._why_unmovable_here(members),
            is_moved=is_moved,
            returns_to=first if returns else "",
            kept_because=self._why_kept() if now >= kept_at else "",
            leader=self._facts.leader,
            minds_maintenance=members.minds_maintenance,
            is_last_resort=self._is_last_resort(members),
            is_taken_out=known.view.is_taken_out,
            outage_at=outage_at if is_holding and outage_at < math.inf else None,
            condition=self._facts.condition,
            fault=self._facts.fault,
        )
        if report != self._last_report and self._unsubscribe is not None:
            self._last_report = report
            self._resources.report(self._state.session, report)
        return kept_at if now < kept_at else math.inf

    def _update_held_since(self, now: float, holder: str) -> None:
        if holder != self._holder:
            # The first holder that this member hears of may have held for long.
            is_seen = self._has_known_holder or holder == self._known.name
            self._holder = holder
            self._held_since = now if is_seen else None
            self._has_known_holder = True

    def _own_state(self, error: str) -> str:
        state = self._state
        if state.phase is Phase.HOLDING:
            return TAKING if error or state.work is Work.STARTING else HELD
        # An error while this node does not hold means that no stop has succeeded since a start or
        # stop failed. The lease may be gone, but the resource may still run.
        return RELEASING if error or state.phase is Phase.STOPPING else RELEASED

    def _answering(self) -> tuple[str, ...]:
        """Return the voters that have answered the last ballots, however rare those are."""
        heard = self._known.heard
        voters = self._known.view.voters
        recent = self._facts.asked_at - self._known.terms.term / 2
        return tuple(name for name in voters if name in heard and heard[name].asked_at >= recent)

    def _why_unmovable_here(self, members: VoterView) -> str:
        """Return why the resource cannot be moved to this node; empty if it can."""
        me = self._known.name
        if self._facts.leader:
            return f"it is in the group of {self._facts.leader}: move that"
        if self._overrides.is_drained:
            return f"{me} is drained: end its maintenance"
        if members.is_closed:
            return f"its plugin on {me} is stopping"
        if self._facts.excluded:
            return f"{me} {self._facts.excluded}"
        if me in members.unfit:
            why = (
                "its interface is down, a check that it requires fails, its start has failed, "
                "or its checks have not passed since a shutdown"
            )
            return f"{me} cannot serve it now, for example because {why}"
        if members.is_cut_off:
            return f"{me} has lost several voters at once: see serfctl status there"
        if not members.may_begin:
            return f"{me} does not trust its list of members: see serfctl status there"
        return ""

    def _is_last_resort(self, members: VoterView) -> bool:
        """Whether this node could take the resource, but should only if no other member can."""
        me = self._known.name
        is_candidate = me in self._known.view.order and members.may_begin and not members.is_closed
        return is_candidate and me in members.unfit

    def _explains_keeping_at(self) -> float:
        """Return from when the report says why this drained node still holds; else infinity.

        That is at once if all candidates have answered since the drain began, and otherwise half a
        term into the drain. `drained_at` is infinite while this node is not drained.
        """
        known = self._known
        drained_at = self._overrides.drained_at
        answered = {name for name, heard in known.heard.items() if heard.asked_at >= drained_at}
        is_known = answered.issuperset(known.view.order)
        return drained_at if is_known else drained_at + known.terms.term / 2

    def _why_kept(self) -> str:
        """Return why this drained node still holds; empty if a successor is expected."""
        others = [name for name in self._known.view.order if name != self._known.name]
        if not others:
            return "it has no other candidate"
        return f"no other candidate can take it ({', '.join(others)})"

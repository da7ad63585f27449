"""`Newcomers`: which members have not yet been in the cluster for `settle` seconds.

A better place in the order is no reason to move the resource to a member that has not settled, so a
member that keeps restarting does not disturb the holder.

Say n2 holds, and n1, which comes first in the order, crashes a few seconds after each start. n1
never settles, so n2 keeps the resource. Otherwise each start of n1 would move the resource, and
each crash would cause a failover.
"""

import math

from msgspec import Struct

from serfd.events import MemberEvent, MemberEventKind
from serfd.features.failover.protocol.terms import LeaseTerms
from serfd.plugin_host.api.plugin_agent import PluginAgent

MEETING = 2.0
"""Seconds for which a node gets to know the others after it has met the first one."""


class Newcomers(Struct, eq=False):
    """Remembers when other members joined, and when this node met them; on the reactor's clock."""

    _agent: PluginAgent
    _terms: LeaseTerms
    _joined_at: dict[str, float] = {}
    """Without the members that were there from the start."""
    _awaits_others: bool = False
    """Whether this node has been waiting to meet its cluster."""
    _met_at: float = -math.inf
    """When this node met the cluster, if it has had to wait for it."""

    @property
    def own_settled_at(self) -> float:
        """When this node has settled, counted from its start or from meeting the cluster."""
        started = self._agent.reactor.seconds() - self._agent.uptime
        return float(max(started, self._met_at)) + self._terms.settle

    def refresh(self, now: float) -> dict[str, float]:
        """Forget the members that have settled, and return when each of the others joined."""
        settle = self._terms.settle
        self._joined_at = {name: at for name, at in self._joined_at.items() if now < at + settle}
        # Without a quorum, two owners are better than none, so this node counts itself as settled
        # from its start. Otherwise no owner is better than two, so it is a newcomer to itself for
        # as long as it is one to the others. If n1 took a key that has no lease at its start, n2,
        # which does not count n1 yet, would own that key too until n1 has settled.
        if self._terms.quorum and self._agent.uptime < settle:
            return {**self._joined_at, self._agent.name: now - self._agent.uptime}
        return self._joined_at

    def settled_among(self, names: set[str]) -> set[str]:
        """Return those of these members that had settled at the last `refresh`."""
        # `_joined_at` never has this node, which is judged by its own start and first meeting.
        settled = names - self._joined_at.keys()
        if self._agent.reactor.seconds() < self.own_settled_at or self._agent.awaits_others:
            settled.discard(self._agent.name)
        return settled

    def update_awaits_others(self) -> None:
        """Record whether this node still waits to meet its cluster."""
        if self._agent.awaits_others:
            self._awaits_others = True
        else:
            self._meet()

    def update_join_times(self, event: MemberEvent) -> None:
        """Record that members have joined or gone; `event` must not be an update."""
        now = self._agent.reactor.seconds()
        for member in event.members:
            if event.kind is not MemberEventKind.JOIN:
                self._joined_at.pop(member.name, None)
            elif member.name != self._agent.name:
                self._meet()
                # Members that appear within `MEETING` were there before this node, and so count as
                # settled. If a quorum is needed, they are newcomers all the same, because this
                # node may be one to them.
                if self._terms.quorum or now >= self._met_at + MEETING:
                    self._joined_at[member.name] = now

    def _meet(self) -> None:
        if self._awaits_others:
            self._awaits_others = False
            self._met_at = self._agent.reactor.seconds()

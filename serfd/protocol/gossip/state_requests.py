"""When this node exchanges state, and with whom: regularly, and on request at a limited rate."""

import math
from collections import deque
from dataclasses import dataclass

from serfd.base.bounded import BoundedMap
from serfd.base.limits import Bucket
from serfd.config.settings import GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.exchanges import Exchanges
from serfd.protocol.gossip.lifeguard import Lag
from serfd.protocol.gossip.member_table import MemberTable

REQUESTS_RATE = 3.0
"""State exchanges a second that a node starts on request, whatever the reasons are."""
REQUESTS_BURST = 6.0
"""Such state exchanges that may start at once."""
ASKED_MAX = 16
"""Addresses that were asked last; none of them is asked twice within a probe timeout."""
EXCHANGE_DELAY = 1.0
"""Seconds, at most, until a request that may wait is carried out."""
PARTNERS_KEPT = 4
"""How many of the latest partners an exchange `with_another` member avoids."""
SMALL_CLUSTER_MAX = 32
"""Members up to which the push/pull interval is not stretched (spec/gossip 8.5)."""


@dataclass(eq=False, repr=False)
class StateRequests:
    """Starts every state exchange that is not part of a join.

    A request for any member's state brings the next regular exchange forward, so several become
    one. A request for a certain member's is dropped beyond the rate: its reason recurs if it lasts.
    """

    context: Context
    config: GossipConfig
    table: MemberTable
    exchanges: Exchanges
    lag: Lag

    def __post_init__(self) -> None:
        self._last_started_at = -math.inf
        self._rate = Bucket(REQUESTS_RATE, REQUESTS_BURST)
        self._asked_at: BoundedMap[Address, float] = self.context.sizes.mapping(
            "members asked for their state", ASKED_MAX
        )
        self._partners: deque[str] = deque(maxlen=PARTNERS_KEPT)
        self.wants_new_partner = False
        """Whether an exchange `with_another` member is still to come."""

    def start(self) -> None:
        """Start exchanging state at the regular interval."""
        interval = self.config.push_pull_interval
        if interval > 0:
            self.context.call_later(interval * (1 + self.context.rng.random()), self._due)

    def ask(self, address: Address, name: str | None = None) -> None:
        """Exchange state now with the member at this address."""
        now = self.context.now
        is_repeated = now < self._asked_at.get(address, -math.inf) + self.config.probe_timeout
        if not is_repeated and now >= self._held_back_until and self._rate.take(now):
            self._last_started_at = now
            self._asked_at.renew(address, now)
            self.exchanges.push_pull(address, member=name)

    def ask_any(self, *, is_urgent: bool = False) -> None:
        """Exchange state now with any member.

        An urgent exchange starts even while this node holds back, so its caller limits the rate.
        """
        self._bring_forward(0.0, is_urgent=is_urgent)

    def ask_any_soon(self, *, with_another: bool = False) -> None:
        """Exchange state within a second; `with_another` member than the latest partners."""
        if self.config.push_pull_interval > 0:
            self.wants_new_partner |= with_another
            self._bring_forward(EXCHANGE_DELAY * (1 + self.context.rng.random()) / 2)

    def _due(self) -> None:
        """Exchange state with a random member."""
        now = self.context.now
        interval = self.config.push_pull_interval
        if interval > 0:
            self.context.call_later(interval * self._interval_scale, self._due)
        # With that many extra draws, one is no recent partner, and `min` picks it.
        spare = PARTNERS_KEPT if self.wants_new_partner else 0
        self.wants_new_partner = False
        if chosen := self.table.choose_alive(1 + spare, self.context.rng):
            peer = min(chosen, key=lambda peer: peer.name in self._partners)
            self._partners.append(peer.name)
            # This exchange always starts, but counts against the rate of those on request.
            self._rate.charge(now, 1.0)
            self._last_started_at = now
            self.exchanges.push_pull(peer.address, member=peer.name)

    def _bring_forward(self, delay: float, *, is_urgent: bool = False) -> None:
        """Move the next exchange forward to `delay` seconds from now, as far as limits allow."""
        now = self.context.now
        timers = self.context.timers
        seconds_until_allowed = self._rate.missing(now) / REQUESTS_RATE
        due = now + max(delay, seconds_until_allowed)
        if not is_urgent:
            due = max(due, self._held_back_until)
        planned = timers.time_of(self._due)
        if planned is None or due < planned:
            timers.call_at(due, self._due)

    @property
    def _held_back_until(self) -> float:
        """When a node that holds back may start the next exchange, which is its costliest work."""
        return self._last_started_at + self.config.tcp_timeout if self.lag.is_late else -math.inf

    @property
    def _interval_scale(self) -> int:
        members = len(self.table)
        if members <= SMALL_CLUSTER_MAX:
            return 1
        return math.ceil(math.log2(members) - math.log2(SMALL_CLUSTER_MAX)) + 1

"""What a node makes of the failures that it sees: who flaps, and whether many die together."""

import math

from serfd.base.bounded import BoundedMap
from serfd.protocol.context import Context
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.peer import Peer

FLAPS = 3
FLAP_TIME = 600.0
"""A member that has failed this often within that many seconds is flapping."""
FLAPPING_MAX = 1024
"""Members whose failures are remembered."""
WAVE_MIN = 2
WAVE_SHARE = 0.02
"""Lost members that make a wave: at least two, and at least this share of the cluster."""
WAVE_MAX = 64
"""Lost members that make a wave in a cluster of any size."""
WAVE_INTERVALS = 3
"""Probe intervals within which the members of a wave are lost."""


class Losses:
    """The latest failures and suspicions."""

    def __init__(self, context: Context, table: MemberTable, probe_interval: float) -> None:
        self._context = context
        self._table = table
        self._wave_time = WAVE_INTERVALS * probe_interval
        self._failures: BoundedMap[str, list[float]] = context.sizes.mapping(
            "members that may be flapping", FLAPPING_MAX
        )
        self._lost_at: BoundedMap[str, float] = context.sizes.mapping("latest losses", WAVE_MAX)
        self.wave_at = -math.inf
        """When a member was last lost as part of a wave."""

    def failed(self, name: str) -> None:
        """Count a failure here, because a member that keeps crashing cannot count its own."""
        failures = [*self._failures.get(name, ()), self._context.now]
        self._failures.renew(name, failures[-FLAPS:])

    def flapping_for(self, name: str) -> float:
        """Seconds for which a member still counts as flapping; 0 if it does not."""
        failures = self._failures.get(name, [])
        if len(failures) < FLAPS:
            return 0.0
        # Only the last `FLAPS` failures are kept. It flaps until the first of them is too old.
        return max(0.0, failures[0] + FLAP_TIME - self._context.now)

    def lost(self, peer: Peer) -> bool:
        """A member is suspected or has failed. Return whether that is news, and part of a wave."""
        lost_at = self._lost_at
        # This loss was counted already.
        if lost_at.get(peer.name) == peer.changed_at:
            return False
        lost_at.renew(peer.name, peer.changed_at)
        since = self._context.now - self._wave_time
        while lost_at and next(iter(lost_at.values())) < since:
            lost_at.popitem(last=False)
        share = math.floor(WAVE_SHARE * self._table.present)
        if len(lost_at) < min(max(WAVE_MIN, share), WAVE_MAX):
            return False
        self.wave_at = self._context.now
        return True

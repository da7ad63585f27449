"""`RecentHealth`: which instances were up, and which were down, before a shutdown began.

A shutdown may stop services, and remove their containers, before it reaches serfd. So what an
instance is at that moment says little.
"""

from collections.abc import Sequence

from serfd.base.bounded import BoundedMap
from serfd.events import Service
from serfd.protocol.wire.service_rows import INSTANCES_MAX

SHUTDOWN_TIME_MAX = 120.0
"""Seconds for which a shutdown may have been stopping services when it reaches serfd."""


class RecentHealth:
    """Follows the announced instances. One is up unless it is critical or gone."""

    def __init__(self) -> None:
        self._up: set[str] = set()
        self._critical: set[str] = set()
        self._up_until: BoundedMap[str, float] = BoundedMap(INSTANCES_MAX)

    def announced(self, instances: Sequence[Service], now: float) -> None:
        """Take all instances of this node, after each change."""
        self._critical = {instance.id for instance in instances if instance.health == "critical"}
        up = {instance.id for instance in instances} - self._critical
        for instance in sorted(self._up - up):
            self._up_until.renew(instance, now)
        self._up = up

    def forget(self, instance: str) -> None:
        """Drop an instance that was removed on purpose, and not by a shutdown."""
        self._up.discard(instance)
        self._up_until.pop(instance, None)

    def were_up(self, now: float) -> set[str]:
        """Return the instances that are up, or that a shutdown may just have stopped."""
        began_at = now - SHUTDOWN_TIME_MAX
        return self._up | {instance for instance, end in self._up_until.items() if end > began_at}

    def were_down(self, now: float) -> set[str]:
        """Return the critical instances whose failure a shutdown cannot have caused."""
        return self._critical - self.were_up(now)

"""Input that was dropped: counted, and logged at a limited rate."""

from serfd.protocol.context import Context
from serfd.protocol.effects import Address


class DroppedInput:
    """Counts packets, messages and streams that were dropped, and logs why."""

    __slots__ = ("_context", "count")

    def __init__(self, context: Context) -> None:
        self._context = context
        self.count = 0

    def add(self, what: str, source: Address, why: object) -> None:
        """Count and log one piece of input. `what`: one of a few fixed words."""
        self.count += 1
        self._context.log.warn_limited(what, "Dropped a %s from %s: %s", what, source, why)

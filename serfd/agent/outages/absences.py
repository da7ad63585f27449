"""`Absences`: tells a member that may only be restarting from one that keeps dropping out."""

from math import inf

from serfd.agent.outages.presence import RESTART_TIME
from serfd.base.bounded import BoundedMap
from serfd.protocol.serf.missing import MISSING_MAX

RELAPSE_TIME = 300.0
"""A member that goes missing again within this many seconds is not merely restarting."""


class Absences:
    """Remembers when the last two absences of each member began, on any one clock."""

    def __init__(self) -> None:
        self._starts: BoundedMap[str, tuple[float, float]] = BoundedMap(MISSING_MAX)

    def pending_until(self, member: str, since: float) -> float:
        """Note that a member is missing; return until when it is too early to alert anybody."""
        earlier, last = self._starts.get(member, (-inf, -inf))
        if since != last:
            earlier = last
            self._starts.renew(member, (earlier, since))
        return since + RESTART_TIME if since >= earlier + RELAPSE_TIME else -inf

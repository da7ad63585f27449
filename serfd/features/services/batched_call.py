"""`BatchedCall`: lets the results of many checks share one announcement."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from serfd.base.limits import Bucket
from serfd.system.timer import Timer

ANNOUNCEMENT_RATE = 10.0
ANNOUNCEMENT_BURST = 5.0
"""How often the results of checks are announced, per second and in one moment. Further results
wait for at most a tenth of a second, and are announced together."""


@dataclass(eq=False, repr=False)
class BatchedCall:
    """Calls a function on request: at once, unless requests come in a flood.

    An announcement looks at all checks of the node, and reaches every member. When a thousand
    checks start, or fail for the same reason, one for each of them would stall the daemon.
    """

    _clock: Any
    _function: Callable[[], None]

    def __post_init__(self) -> None:
        self._allowance = Bucket(ANNOUNCEMENT_RATE, ANNOUNCEMENT_BURST)
        self._planned = Timer(self._clock, self._call_planned)

    def request(self) -> None:
        """Call the function now or, during a flood of requests, within a tenth of a second."""
        if self._planned.is_set:
            return
        if self._allowance.take(self._clock.seconds()):
            self._function()
        else:
            self._planned.set(1 / ANNOUNCEMENT_RATE)

    def flush(self) -> None:
        """Make the planned call now, if there is one."""
        if self._planned.is_set:
            self._planned.cancel()
            self._call_planned()

    def _call_planned(self) -> None:
        self._allowance.take(self._clock.seconds())
        self._function()

"""`Flapping`: reports a check that keeps failing and recovering."""

from collections import deque
from dataclasses import dataclass

from serfd.base.problems import NodeProblem, ProblemSlot
from serfd.features.services.checks.check import CheckOwner
from serfd.system.timer import Timer

FALLS = 3
FALLS_TIME = 600.0
"""A check that has turned critical this often within that many seconds is flapping."""


@dataclass(eq=False, repr=False)
class Flapping:
    """Lists a problem while one check keeps failing, even at the moments when it passes."""

    _agent: CheckOwner
    _name: str

    def __post_init__(self) -> None:
        self._falls: deque[float] = deque(maxlen=FALLS)
        self._problem = ProblemSlot(self._agent.report_problem)
        self._end = Timer.in_plugin(self._agent, self.stop)

    def fell(self, note: str) -> None:
        """Note that the check has turned critical; `note` is its output."""
        now = self._agent.reactor.seconds()
        self._falls.append(now)
        left = self._falls[0] + FALLS_TIME - now
        if len(self._falls) == FALLS and left > 0:
            cause = (
                f"check {self._name!r} is flapping: it has failed {FALLS} times within "
                f"{FALLS_TIME / 60:g} minutes, last with: {note or 'no output'}"
            )
            remedy = (
                "each failure makes its service or member unhealthy: find the fault with serfctl "
                "history, or raise the check's `failures` and `successes`"
            )
            self._problem.set(NodeProblem("flapping", cause, remedy, subject=self._name))
            self._end.set(left)

    def stop(self) -> None:
        """End the problem, because the check is removed or has been steady for long enough."""
        self._end.cancel()
        self._problem.set(None)

"""`Flapping`: reports a check that keeps failing and recovering."""

from collections import deque
from collections.abc import Callable

from serfd.checks.check import CheckOwner
from serfd.problems import NodeProblem, ProblemSlot

FALLS, FALLS_TIME = 3, 600.0
"""A check whose status has become worse this often within that many seconds is flapping."""


class Flapping:
    """The latest falls of one check. Whoever looks at it between two falls sees nothing wrong."""

    def __init__(self, agent: CheckOwner, name: str) -> None:
        self._agent = agent
        self._name = name
        self._falls: deque[float] = deque(maxlen=FALLS)
        self._problem = ProblemSlot(agent.report_problem)
        self._cancel_timer: Callable[[], None] = lambda: None

    def fell(self, note: str) -> None:
        """The status has become worse, with this output."""
        now = self._agent.reactor.seconds()
        self._falls.append(now)
        left = self._falls[0] + FALLS_TIME - now
        if len(self._falls) == FALLS and left > 0:
            cause = (
                f"check {self._name!r} is flapping: it has failed {FALLS} times within "
                f"{FALLS_TIME / 60:g} minutes, last with: {note or 'no output'}"
            )
            remedy = "see serfctl history; repair what it checks, or raise failures and successes"
            self._problem.set(NodeProblem("flapping", cause, remedy, subject=self._name))
            self._cancel_timer()
            self._cancel_timer = self._agent.later(left, self._problem.set, None)

    def stop(self) -> None:
        """The check is gone."""
        self._cancel_timer()
        self._problem.set(None)

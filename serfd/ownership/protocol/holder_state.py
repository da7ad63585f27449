"""`HolderState`: which step a `Holder` takes next, and what it tells the lease meanwhile.

Exclusion rests on the second: the lease keeps its request while `is_running` or `stuck_for` says
so, and asks for the time of a start while `is_starting` does.
"""

from serfd.limits import Backoff

RETRY_MIN = 1.0
"""Seconds to wait after a failure; twice as long after each further one."""


class HolderState:
    """A *step* takes or releases the resource. Steps follow each other while `is_busy`."""

    def __init__(self, *, timeout: float, retry_max: float) -> None:
        """`timeout`: the seconds for which a resource counts as running while its release fails."""
        self._timeout = timeout
        self._backoff = Backoff(first=RETRY_MIN, longest=retry_max)
        self.is_wanted = False
        self.is_held: bool | None = None
        """Whether this node has the resource; None before the first step, and during one."""
        self.is_busy = False
        self.is_taking = False
        """Whether the step in progress takes the resource."""
        self.was_taken = False
        """Whether a step may have taken the resource since it was last released."""
        self.has_acted = False
        """Whether any step has succeeded."""
        self.error = ""
        """Why the last step failed; empty after a success."""
        self.has_failed_start = False
        """Whether `error` is that of a step which takes the resource."""
        self.is_abandoned = False
        """Whether a hook has given up waiting for the step in progress, which may outlast serfd."""
        self._failures = 0
        """How often the current step has failed."""
        self._stop_by: float | None = None
        """Until when the resource counts as running, once its release has begun."""

    # What the lease is told.

    @property
    def is_running(self) -> bool:
        """Whether this node has the resource, or a step is in progress.

        The repetitions of a release that has failed count only as `stuck_for` says. If `lost` hangs
        for two parts of a group, one of them would nearly always be in progress.
        """
        if self._failures and not self.is_wanted:
            return False
        return self.is_busy or bool(self.is_held)

    @property
    def is_starting(self) -> bool:
        """Whether the resource is being taken, or is about to be."""
        return self.is_taking or (self.is_wanted and not self.is_held)

    def stuck_for(self, now: float) -> float:
        """Return for how long the resource counts as running after a failed or abandoned stop."""
        if not (self.error or self.is_abandoned) or self._stop_by is None:
            return 0.0
        return max(0.0, self._stop_by - now)

    # Steps.

    @property
    def needs_step(self) -> bool:
        """Whether the resource is not known to be as it is wanted."""
        return self.is_wanted is not self.is_held

    def want(self, *, is_wanted: bool) -> bool:
        """Set the goal. Return false if a step towards it has failed, and waits to be repeated."""
        if is_wanted is self.is_wanted:
            return not self.error
        self.is_wanted, self._failures = is_wanted, 0
        return True

    def begin_step(self, now: float, *, is_repetition: bool = False) -> None:
        """Begin a step towards the goal. During a repetition, the resource stays held."""
        self.is_taking = self.is_wanted
        if self.is_taking:
            self.was_taken, self._stop_by = True, None
        elif self.was_taken and self._stop_by is None:
            self._stop_by = now + self._timeout
        if not is_repetition:
            self.is_held = None

    def step_succeeded(self) -> None:
        """Record that the resource is taken, or released."""
        self.is_held = self.was_taken = self.is_taking
        self.has_acted = True
        self.has_failed_start = False
        self.error, self._failures, self._stop_by = "", 0, None

    def step_failed(self, error: str) -> float:
        """Record a failure, and return the pause before the step is repeated."""
        pause = self._backoff.pause(self._failures + 1)
        self.error, self.has_failed_start = error, self.is_taking
        self._failures = self._failures + 1 if self.is_step_wanted else 0
        return pause

    @property
    def is_step_wanted(self) -> bool:
        """Whether the goal is still that of the last step; if not, the next one begins at once."""
        return self.is_taking is self.is_wanted

    def rest(self) -> None:
        """Record that no step is in progress any more."""
        self.is_busy = self.is_taking = self.is_abandoned = False

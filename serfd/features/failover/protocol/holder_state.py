"""`HolderState`: whether a `Holder` must start or stop its resource, and what may be running.

Say n1 is still running `gained` when it must let go. It finishes that step, runs `lost`, and only
then gives the lease back. If it gave the lease back first, n2 could start while `gained` is still
bringing the resource up on n1.

The goal is to have the resource or to be rid of it. A step of a `Holder` is one attempt to reach
it, by taking or releasing the resource. A new goal never interrupts a step. After `want` has set
the goal, the holder calls:

    begin_work                           if `needs_step`, unless it `is_busy` already
        begin_step                       again and again while `needs_step`
        step_succeeded or step_failed
    rest                                 at the goal, or for the pause after a failure

A node must keep the lease for as long as the resource may be running on it; otherwise another node
could start a second copy (leases.md §4, Exclusion). So the holder keeps passing three answers to
its lease: `is_running`, `is_starting` and `stuck_for`. They are what the next holder waits for.
"""

from dataclasses import dataclass

from serfd.base.limits import Backoff

RETRY_MIN = 1.0
"""Seconds to wait after a failure; twice as long after each further one."""


@dataclass(eq=False, repr=False, kw_only=True)
class HolderState:
    """The goal and the progress of one `Holder`. Only its own methods change its attributes."""

    timeout: float
    """Seconds for which a resource counts as running while its release fails."""
    retry_max: float

    # What is wanted?
    is_wanted: bool = False
    """The goal: whether this node should have the resource."""

    # What is in progress?
    is_busy: bool = False
    """Whether the holder is in a step, or waits for a program that an earlier daemon left."""
    is_taking: bool = False
    """Whether the step in progress takes the resource."""
    is_abandoned: bool = False
    """Whether a hook has given up waiting for the step in progress, which may outlast serfd."""

    # What may be running?
    is_held: bool | None = None
    """Whether this node has the resource. It is None, for unknown, at first and from the
    beginning of a step until a step succeeds."""
    was_taken: bool = False
    """Whether a step may have taken the resource since it was last released."""
    _stop_by: float | None = None
    """Until when the resource counts as running, once its release has begun."""

    # How did earlier steps end?
    has_acted: bool = False
    """Whether any step has succeeded."""
    error: str = ""
    """Why the last step failed; empty after a success."""
    has_failed_start: bool = False
    """Whether `error` is that of a step which takes the resource."""
    _failures: int = 0
    """How many steps in a row have failed to reach the present goal."""

    # What the lease is told.

    @property
    def is_running(self) -> bool:
        """Whether this node has the resource, or a step is in progress.

        The lease is not given back meanwhile. n1 hands a database over to n2, and needs 20 s to
        stop it. n1 renews its request for those 20 s, so n2 waits (leases.md §3, "stopping").

        In the pause after a failed start this is false, although half of the resource may be up.
        `is_starting` keeps the lease then. If n1 lets go in that pause, its release begins at once,
        so n2 still waits for `lost`.

        Once a release has failed, its further attempts do not count here, and only `stuck_for`
        keeps the lease. If `lost` hung for two resources of a group on n1, one attempt would nearly
        always be in progress, and n2 would wait for ever.
        """
        if self._failures and not self.is_wanted:
            return False
        return self.is_busy or bool(self.is_held)

    @property
    def is_starting(self) -> bool:
        """Whether the resource is being taken, or is about to be, as after a failed start.

        The voters then keep this node's request for longer. n1 is cut off during a slow `gained`,
        and can run `lost` only after it. n2 must wait for both programs (leases.md §2).
        """
        return self.is_taking or (self.is_wanted and not self.is_held)

    def stuck_for(self, now: float) -> float:
        """Return for how many more seconds a failed or abandoned release counts as running.

        `lost` fails on n1, or serfd ends before `lost` does, so the database may still be up. The
        voters keep the request of n1 until `timeout` after its first attempt to release, even if
        its daemon is gone. Only then may n2 start (leases.md §4, Exclusion).
        """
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
        self.is_wanted = is_wanted
        self._failures = 0
        return True

    def clear_held(self) -> None:
        """Record that the held resource has vanished from this node without a release."""
        self.is_held = False

    def begin_work(self) -> None:
        """Record that the holder is busy from now until `rest`."""
        self.is_busy = True

    def abandon(self) -> None:
        """Record that serfd may end before the step in progress does; see `stuck_for`."""
        self.is_abandoned = True

    def begin_step(self, now: float, *, is_repetition: bool = False) -> None:
        """Begin a step towards the goal.

        A repetition starts a held resource again, as when its `check` keeps failing. The resource
        counts as held meanwhile.
        """
        self.is_taking = self.is_wanted
        if self.is_taking:
            self.was_taken = True
            self._stop_by = None
        # Only the first attempt to release sets the deadline. A release of what was never taken, as
        # at the daemon's start, sets none: if it fails, `stuck_for` stays 0.
        elif self.was_taken and self._stop_by is None:
            self._stop_by = now + self.timeout
        if not is_repetition:
            self.is_held = None

    def step_succeeded(self) -> None:
        """Record that the resource is taken, or released."""
        self.is_held = self.was_taken = self.is_taking
        self.has_acted = True
        self.has_failed_start = False
        self.error = ""
        self._failures = 0
        self._stop_by = None

    def step_failed(self, error: str) -> float:
        """Record a failure, and return the seconds to wait before the next attempt."""
        pause = Backoff(first=RETRY_MIN, longest=self.retry_max).pause(self._failures + 1)
        self.error = error
        self.has_failed_start = self.is_taking
        # If the goal has changed during the step, this failure does not count against the new one.
        self._failures = self._failures + 1 if self.is_step_wanted else 0
        return pause

    @property
    def is_step_wanted(self) -> bool:
        """Whether the goal is still that of the last step; if not, the next one begins at once."""
        return self.is_taking is self.is_wanted

    def rest(self) -> None:
        """Record that no step is in progress any more."""
        self.is_busy = self.is_taking = self.is_abandoned = False

"""`Supervision`: notices when a resource dies on its holder, and starts it again."""

from collections.abc import Awaitable, Callable

from twisted.internet.defer import CancelledError, Deferred

from serfd.host.api.plugin_agent import PluginAgent
from serfd.limits import Backoff
from serfd.net.timer import Timer
from serfd.ownership.holding.commands import HolderError, run_command
from serfd.ownership.holding.holder import RETRY_MAX, Holder
from serfd.ownership.leases.lease_problems import subject_of
from serfd.ownership.protocol.holder_state import RETRY_MIN
from serfd.problems import NodeProblem, ProblemSlot
from serfd.subprocesses.command import Command

INTERVAL = 10.0
"""Seconds between two tests of a resource that is held."""
FAILURES = 3
"""How many times in a row `check` must fail before the resource is started again."""

_PAUSES = Backoff(first=RETRY_MIN, longest=RETRY_MAX)


class Supervision:
    """Tests a resource while this node holds it.

    The tests run beside the `Holder`, so one that hangs never delays a release.
    """

    def __init__(
        self,
        agent: PluginAgent,
        name: str,
        holder: Holder,
        *,
        check: Command,
        timeout: float,
        restart: Callable[[], Awaitable[object]],
        failed_unit: Callable[[], Awaitable[str]],
        has_started: Callable[[], bool | None],
        changed: Callable[[], None],
    ) -> None:
        """Call `holder_changed` whenever `holder.is_held` has changed.

        Args:
            agent: the plugin's agent.
            name: the resource's name.
            holder: its only holder.
            check: a program that succeeds while the resource works; may be empty.
            timeout: the seconds that `check` may take.
            restart: starts the resource again.
            failed_unit: returns the name of the resource's unit if that has failed; else empty.
            has_started: returns False if systemd keeps failing to start that unit, and None while
                a retry may still succeed. Each call of `failed_unit` may change the result.
            changed: is called when a test may have changed `is_working`.
        """
        self._agent, self._name, self._holder = agent, name, holder
        self._check, self._timeout = check, timeout
        self._restart, self._failed_unit, self._changed = restart, failed_unit, changed
        self._has_started = has_started
        self._passes: bool | None = None if check else True
        """Whether `check` passes; None after a start, until it passes or has failed enough."""
        self._failures = 0
        """How many times in a row `check` has failed."""
        self._restarts = 0
        """How many times the resource has been started again because of these failures."""
        self._pause_ends_at = 0.0
        """The reactor's time before which the next of those starts must not begin."""
        self._testing: Deferred[tuple[str, str]] | None = None
        self._problem = ProblemSlot(agent.report_problem)
        self._timer = Timer.in_plugin(agent, self._begin_round)

    @property
    def is_working(self) -> bool | None:
        """Whether `check` passes, or without one, whether the unit has started; None if unknown."""
        return self._passes if self._check else self._has_started()

    def holder_changed(self) -> None:
        """Forget all results, and test the resource from now on if it is held."""
        self._timer.cancel()
        if self._testing is not None:
            self._testing.cancel()
        self._failures = 0
        self._problem.set(None)
        self._passes = None if self._check else True
        if self._holder.is_held:
            self._timer.set(INTERVAL)

    def _begin_round(self) -> None:
        # Not in the timer's call, which would be cut off at `hook_timeout`.
        _ = self._agent.as_task(self._round()).addErrback(lambda it: it.trap(CancelledError))

    async def _round(self) -> None:
        self._testing = self._agent.as_task(self._test())
        try:
            error, unit = await self._testing
        finally:
            self._testing = None
        self._failures = self._failures + 1 if error else 0
        self._report(error, unit)
        if not error or self._failures >= FAILURES:
            self._passes = not error
        self._changed()
        pause = INTERVAL
        if self._failures < FAILURES:
            self._restarts = 0
        else:
            pause = min(pause, await self._restart_if_due())
        if self._holder.is_held:
            self._timer.set(pause)

    async def _restart_if_due(self) -> float:
        """Start the resource again, unless a pause lasts; return the seconds left of the pause."""
        now = self._agent.reactor.seconds
        if not self._restarts or now() >= self._pause_ends_at:
            if not self._holder.error:  # else the holder is repeating a start that has failed
                self._holder.repeat(self._restart)
                await self._holder.settled()
            self._restarts += 1
            self._pause_ends_at = now() + _PAUSES.pause(self._restarts)
        left: float = self._pause_ends_at - now()
        return max(left, RETRY_MIN)

    async def _test(self) -> tuple[str, str]:
        """Return why `check` has failed, and the unit if that has failed; each may be empty."""
        error = ""
        try:
            await run_command(self._agent, self._name, self._check, self._timeout)
        except HolderError as why:
            error = str(why)
        return error, await self._failed_unit()

    def _report(self, error: str, unit: str) -> None:
        subject, problem = subject_of(self._agent, self._name), None
        if self._failures >= FAILURES:
            remedy = "remove the cause, which the log shows; serfd keeps starting it"
            cause = f"{subject} fails its check: {error}"
            problem = NodeProblem("owner", cause, remedy, subject=subject)
        elif unit and not self._has_started():
            remedy = f"remove the cause, which systemctl status {unit} shows, and start the unit"
            cause = f"{subject} is held, but its unit {unit} cannot start"
            problem = NodeProblem("owner", cause, remedy, subject=subject)
        elif unit:
            remedy = f"see systemctl status {unit}, and start it; with `check`, serfd does that"
            cause = f"{subject} is held, but its unit {unit} has failed"
            problem = NodeProblem("owner", cause, remedy, subject=subject)
        if problem is not None and problem != self._problem.current:
            self._agent.logger.warning("%s", problem.cause)
        self._problem.set(problem)

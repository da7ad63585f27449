"""`UnitWatch`: turns what `systemctl show` prints about a held unit into one state, without I/O."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto

lazy from serfd.features.failover.resources.unit_runs import UnitRuns

GRACE = 30.0
"""Seconds for which a unit may keep failing before that is a problem, and for which a unit that
kept crashing must run before the problem ends."""

_ONLY_AFTER_FAILURES = ("on-failure", "on-abnormal", "on-abort", "on-watchdog")
"""The values of `Restart=` with which systemd never restarts a unit that has succeeded."""


class UnitState(Enum):
    """How a unit is doing on the member that holds it."""

    UP = auto()
    """It runs, has ended with success, or is restarted after a success."""
    STARTING = auto()
    """The first attempt to start it is slow."""
    RETRYING = auto()
    """An attempt to start it has failed, and a later one may succeed."""
    CANNOT_START = auto()
    """An attempt has failed `GRACE` seconds or more after the first failure."""
    LONG_ATTEMPT = auto()
    """After `CANNOT_START`, one attempt has lasted since the previous look. A database may fail
    for lack of its address, and then replay its log for ten minutes."""
    RESTARTING = auto()
    """It has crashed after a good start, and systemd restarts it."""
    CRASHING = auto()
    """It has gone on crashing for `GRACE` seconds."""
    GIVEN_UP = auto()
    """After a good start, systemd has restarted it until its start limit refused."""
    FAILED = auto()
    """It has failed for good, after a good start or a single slow attempt."""

    @property
    def is_retried(self) -> bool:
        """Whether the unit's start has failed, and no attempt has succeeded since."""
        return self in (UnitState.RETRYING, UnitState.CANNOT_START, UnitState.LONG_ATTEMPT)


@dataclass(eq=False, repr=False)
class UnitWatch:
    """Follows a unit from its start until this node releases it. Times are in seconds."""

    PROPERTIES = (
        "ActiveState,SubState,Result,NRestarts,Restart,RestartForceExitStatus,ExecMainStatus,"
        "ExecMainStartTimestampMonotonic,ExecMainExitTimestampMonotonic,"
        "ActiveEnterTimestampMonotonic,InactiveExitTimestampMonotonic,Id,InvocationID"
    )
    """The properties that `systemctl show` must print for `shown`."""

    state: UnitState = UnitState.UP
    needs_start: bool = False
    """Whether serfd's start has failed, and systemd's retries have hit the start limit."""
    _has_start_failed: bool = False
    """Whether the last `systemctl start` has reported a failed attempt, and not timed out."""
    _is_start_pending: bool = False
    """Whether the unit has not come up since a start that failed or timed out."""
    _ended_runs: int = 0
    """How many runs or attempts had ended at the last look, as far as systemd counts them."""
    _was_attempting: bool = False
    """Whether an attempt to start the unit was under way at the last look."""
    _ended_runs_at_crash: int = -1
    """Identifies the start that follows the last crash."""
    _failing_since: float = math.inf
    _last_failing_at: float = -math.inf

    def start_succeeded(self) -> None:
        """Record that `systemctl start` has succeeded, which it also does between two crashes."""
        if self.state is UnitState.GIVEN_UP:  # a `check` has had it started again
            self.state = UnitState.CRASHING
        elif self.state not in (UnitState.RESTARTING, UnitState.CRASHING):
            self._come_up()

    def start_failed(self, now: float, shown: Mapping[str, str], *, timed_out: bool) -> bool:
        """Record that `systemctl start` has failed or timed out; return whether systemd went on.

        systemd goes on if the start is slow or the unit has `Restart=`. At the start limit it does
        not, and such a start is an outage like any other that has failed for good.
        """
        if shown.get("ActiveState") != "activating":
            return False
        self._is_start_pending = True
        if not self.state.is_retried:
            self.state = UnitState.STARTING
            self._failing_since = math.inf
            # systemd may still show the count of an earlier start.
            self._ended_runs = _number(shown, "NRestarts") if timed_out else 0
        self.look(now, shown)
        self._has_start_failed = self.state.is_retried and not timed_out
        return True

    def look(self, now: float, shown: Mapping[str, str], runs: "UnitRuns | None" = None) -> None:
        """Update `state` and `needs_start` from the unit's properties at the time `now`.

        `runs` tells how runs have ended. If it cannot, this method guesses from the properties.
        """
        if not (active := shown.get("ActiveState")):  # `systemctl show` has told nothing
            return
        # A pause between two runs lasts 0.1 s by default, so mostly only the count shows an end.
        # A restart that waits for a dependency is `auto-restart-queued`, for good if that fails.
        is_pausing = "auto-restart" in shown.get("SubState", "")
        before, self._ended_runs = self._ended_runs, _number(shown, "NRestarts") + int(is_pausing)
        has_ended = is_pausing or self._ended_runs > before
        if runs is not None and runs.can_judge(shown):
            has_succeeded = (is_pausing or active == "inactive") and not runs.has_crashed
            has_crashed = runs.take_crash()
        else:  # while a unit runs again, systemd does not show how its last run has ended
            has_succeeded = (is_pausing or active == "inactive") and _has_ended_as_planned(shown)
            has_crashed = has_ended and not has_succeeded and _restarts_only_after_failures(shown)
        # serfd starts a failed unit again (`needs_start`) only if the start limit has stopped it.
        if active == "failed" and not self._has_hit_start_limit(shown, has_ended=has_ended):
            self._has_start_failed = False
        self._was_attempting = active in ("activating", "deactivating") and not is_pausing
        if self._is_start_pending:
            if has_succeeded or active in ("active", "reloading"):
                self._come_up()
            else:
                self._judge_start(now, active, has_ended=has_ended)
        elif active == "failed" and _was_restart_refused(shown):
            self._record_failure(now)
            self.state = UnitState.GIVEN_UP
        elif active == "failed":
            self.state = UnitState.FAILED
        else:
            # Whatever `Restart=` is, a pause that follows no success follows a crash.
            has_crashed |= is_pausing and not has_succeeded
            is_starting = active == "activating" and not has_succeeded
            hangs_after_crash = is_starting and self._ended_runs == self._ended_runs_at_crash
            self._judge_run(now, has_crashed=has_crashed, is_hanging=hangs_after_crash)

    def _has_hit_start_limit(self, shown: Mapping[str, str], *, has_ended: bool) -> bool:
        """Return whether a unit is `failed` because its start limit has refused a retry.

        `Result` does not tell. `systemctl stop` during an attempt, or a failure that the unit's
        settings exclude from restarts, leaves a failed unit too, which must stay stopped.
        """
        if _number(shown, "ExecMainExitTimestampMonotonic"):
            return _was_retry_scheduled(shown)
        # The attempt ended before it had a main process, as in `ExecStartPre=`. A stop sends a
        # signal and counts no restart, whereas systemd counts one that its limit refuses.
        return shown.get("Result") != "signal" and (has_ended or not self._was_attempting)

    def _come_up(self) -> None:
        self.state = UnitState.UP
        self._failing_since = math.inf
        self.needs_start = self._has_start_failed = self._is_start_pending = False

    def _judge_start(self, now: float, active: str, *, has_ended: bool) -> None:
        """Set the state of a unit that has not come up since a failed or slow start."""
        self.needs_start = self._has_start_failed and active == "failed"
        if has_ended or (active == "failed" and self.state.is_retried):
            is_lasting = self._record_failure(now)
            self.state = UnitState.CANNOT_START if is_lasting else UnitState.RETRYING
        elif active == "failed":
            self.state = UnitState.FAILED
        elif self.state is UnitState.FAILED:  # an operator or a timer has started it
            self.state = UnitState.STARTING
        elif active == "activating" and self.state is UnitState.CANNOT_START:
            self.state = UnitState.LONG_ATTEMPT

    def _judge_run(self, now: float, *, has_crashed: bool, is_hanging: bool) -> None:
        """Set the state of a unit that has had a good start."""
        if has_crashed:
            self._ended_runs_at_crash = self._ended_runs
            self.state = UnitState.CRASHING if self._record_failure(now) else UnitState.RESTARTING
        elif self.state in (UnitState.FAILED, UnitState.GIVEN_UP):  # somebody has started it
            self._come_up()
        elif is_hanging:  # a restart that hangs is no good run
            self._last_failing_at = now
        elif now >= self._last_failing_at + GRACE:
            self.state = UnitState.UP
            self._failing_since = math.inf

    def _record_failure(self, now: float) -> bool:
        """Record a failure, and return whether the unit has been failing for `GRACE` seconds."""
        self._failing_since = min(self._failing_since, now)
        self._last_failing_at = now
        return now >= self._failing_since + GRACE


def _was_restart_refused(shown: Mapping[str, str]) -> bool:
    """Return whether a unit that has had a good start is `failed` because of its start limit."""
    # `Result` names the limit only if the last run has had no error of its own.
    return shown.get("Result") == "start-limit-hit" or _was_retry_scheduled(shown)


def _was_retry_scheduled(shown: Mapping[str, str]) -> bool:
    """Return whether systemd has scheduled a retry since the main process exited."""
    # A unit leaves the inactive state whenever systemd does so.
    exited_at = _number(shown, "ExecMainExitTimestampMonotonic")
    return 0 < exited_at <= _number(shown, "InactiveExitTimestampMonotonic")


def _has_ended_as_planned(shown: Mapping[str, str]) -> bool:
    """Return whether the run that has just ended was a good one.

    systemd also calls a run failed if `RuntimeMaxSec=` has ended it, or if `ExecStop=` fails after
    the program has exited with 0, as `kill $MAINPID` does.
    """
    result = shown.get("Result")
    started_at = _number(shown, "ExecMainStartTimestampMonotonic")
    if not 0 < started_at <= _number(shown, "ActiveEnterTimestampMonotonic"):  # it never came up
        return result == "success"
    has_exited_well = result == "exit-code" and shown.get("ExecMainStatus") == "0"
    return result in ("success", "timeout") or has_exited_well


def _restarts_only_after_failures(shown: Mapping[str, str]) -> bool:
    return shown.get("Restart") in _ONLY_AFTER_FAILURES and not shown.get("RestartForceExitStatus")


def _number(shown: Mapping[str, str], name: str) -> int:
    return int(shown.get(name) or 0)

"""`UnitRuns`: tells from systemd's signals how the runs of a unit have ended, without I/O.

`UnitBus` passes in each `PropertiesChanged` signal, and `UnitWatch` reads the result.
"""

from collections import deque
from collections.abc import Mapping
from typing import Any

INVOCATIONS_MAX = 32
"""Runs whose IDs are kept, because more may begin before the output of `systemctl show` is read."""

_PAUSE = "auto-restart"
_NOT_RUNNING = ("deactivating", "inactive", "failed", _PAUSE)


class UnitRuns:
    """Judges each run or attempt by `Result` in the first signal that shows its end.

    Later, a failing `ExecStop=` changes `Result`, and the next start resets it.
    """

    def __init__(self) -> None:
        self.has_crashed: bool | None = None
        """Whether the last end of a run was a crash; None if the signals do not tell."""
        self._has_new_crash = False
        self._values: dict[str, Any] = {"Result": "success"}
        """The latest value of each property that a signal has carried."""
        self._phase: str | None = None
        """The last `ActiveState`, or `_PAUSE` before a restart; None before the first signal."""
        self._invocations: deque[str] = deque(maxlen=INVOCATIONS_MAX)

    def can_judge(self, shown: Mapping[str, str]) -> bool:
        """Return whether signals have shown an end, and the run that `systemctl show` describes.

        A wrapper of `systemctl` may ask another systemd, which has a unit with the same name.
        """
        return self.has_crashed is not None and shown.get("InvocationID") in self._invocations

    def take_crash(self) -> bool:
        """Return whether a run has crashed since the previous call."""
        has_new_crash, self._has_new_crash = self._has_new_crash, False
        return has_new_crash

    def properties_changed(self, values: Mapping[str, Any]) -> None:
        """Take the values of a signal. systemd sends `Result` in one, and then the states."""
        self._values.update(values)
        if "ActiveState" not in values:
            return
        phase = self._current_phase()
        run = values.get("InvocationID", b"").hex()
        if run and run not in self._invocations:
            self._invocations.append(run)
            if self._phase is not None and self._values["Result"] == "resources":
                # No signal shows `activating` for an attempt that has failed at once, as for lack
                # of its `EnvironmentFile=`. That phase is filled in, so that `_is_end` sees an end.
                self._phase = "activating"
        if self._is_end(phase):
            self.has_crashed = self._judge_end()
            self._has_new_crash |= bool(self.has_crashed)
        self._phase = phase

    def _current_phase(self) -> str:
        """Return the unit's `ActiveState` as it counts here, or `_PAUSE` before a restart."""
        values = self._values
        if values.get("SubState", "").startswith(_PAUSE):
            return _PAUSE
        active: str = values["ActiveState"]
        job, _ = values.get("Job", (0, "/"))
        # A program that has sent `STOPPING=1` unasked, so with no job of systemd's (id 0), may yet
        # exit with an error. It counts as active for as long as its main process exists.
        runs_on = values.get("MainPID") and values["Result"] == "success" and not job
        return "active" if active == "deactivating" and runs_on else active

    def _is_end(self, phase: str) -> bool:
        if self._phase is None:  # the run has begun before the subscription
            return phase == "deactivating"
        return self._phase not in _NOT_RUNNING and phase in _NOT_RUNNING

    def _judge_end(self) -> bool | None:
        """Return whether the run that has just ended has crashed; None if `Result` cannot tell."""
        result = self._values["Result"]
        if result == "success":
            # With `Type=forking`, systemd may know no main process, and so no exit status.
            return None if self._values.get("ExecMainPID") == 0 else False
        # Neither is a crash: `ExecCondition=` has skipped the start, or the run has reached
        # `RuntimeMaxSec=`, which is the only timeout that ends a run after a good start.
        if result == "exec-condition" or (result == "timeout" and self._has_come_up()):
            return False
        # In the first signal after the subscription, `Result` may already be that of `ExecStop=`.
        return None if self._phase is None else True

    def _has_come_up(self) -> bool:
        if self._phase is not None:
            return self._phase != "activating"
        # No earlier signal was seen, so compare the times of the last start and the last success.
        began_at: int = self._values.get("InactiveExitTimestampMonotonic", 0)
        came_up_at: int = self._values.get("ActiveEnterTimestampMonotonic", 0)
        return came_up_at >= began_at

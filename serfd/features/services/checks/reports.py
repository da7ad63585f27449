"""`Reports`: the latest report for each check with a `ttl`, kept across a restart.

The age of a report is measured on the reactor's clock. That clock counts from the machine's boot
and cannot be set, so a step of the system clock neither ends a report early nor prolongs it, even
if serfd is not running at the time. Only after a reboot is the date all that is left to go by.
"""

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct
from twisted.internet.defer import Deferred

from serfd.features.services.checks.check import CheckOwner
from serfd.features.services.checks.verdict import Finding, Health
from serfd.system.storage.state_file import StateFile
from serfd.system.subprocesses.pid_file import boot_id
from serfd.system.timer import Timer

SAVE_DELAY = 1.0
"""Seconds until a report that changes no status is stored."""


class TtlReport(NamedTuple):
    """What a program has reported."""

    finding: Finding
    received_at: float
    """When the report arrived, in seconds on the reactor's clock."""


class _StoredReport(Struct, frozen=True):
    """A report in the file. Format 3 has only the first three fields."""

    health: Health
    note: str
    time: float
    """Seconds since 1970."""
    boot: str = ""
    since_boot: float = 0.0
    """The same moment on the reactor's clock, which holds only during the boot with the id
    `boot`."""


class Reports:
    """The reports by the name of their check."""

    def __init__(self, agent: CheckOwner, file: Path | None) -> None:
        """Read `file`, if there is one."""
        self._agent = agent
        self._boot = boot_id()
        self._file = StateFile(file, self._as_stored, agent.in_thread, agent.reactor)
        self._file.problem.connect(agent.report_problem)
        self._planned_save = Timer.in_plugin(agent, self._save)
        stored = self._file.read(dict[str, _StoredReport]) or {}
        self.latest = {
            name: TtlReport(Finding(saved.health, saved.note), self._received_at(saved))
            for name, saved in stored.items()
        }
        """The latest report for each check, however old it is."""
        if any(saved.boot != self._boot for saved in stored.values()):
            self._save()  # so that the next restart need not go by the date

    def add(self, name: str, finding: Finding, *, is_news: bool) -> None:
        """Keep a report. Store it at once if it changes the status, or else after `SAVE_DELAY`."""
        self.latest[name] = TtlReport(finding, self._agent.reactor.seconds())
        if is_news:
            self._save()
        else:
            self._planned_save.set_within(SAVE_DELAY)

    def keep_only(self, is_wanted: Callable[[str], bool]) -> None:
        """Forget the reports of checks that are gone."""
        wanted = {name: report for name, report in self.latest.items() if is_wanted(name)}
        if len(wanted) < len(self.latest):
            self.latest = wanted
            self._save()

    def stop(self) -> Deferred[str]:
        """Store the reports for the last time, with dates by the clock as it is set now."""
        self._planned_save.cancel()
        stopped = self._file.stop()
        return self._file.save() if self.latest else stopped

    def _received_at(self, stored: _StoredReport) -> float:
        """Return when a stored report arrived, on the reactor's clock of the present boot."""
        now: float = self._agent.reactor.seconds()
        if self._boot and stored.boot == self._boot and stored.since_boot <= now:
            return stored.since_boot
        # A date in the future means that the clock was set back, and the age is unknown. After a
        # correction by a second the report should still count, after one by a day it should not.
        return now - abs(self._agent.wall_clock() - stored.time)

    def _as_stored(self) -> dict[str, _StoredReport]:
        booted = self._agent.wall_clock() - self._agent.reactor.seconds()
        return {
            name: _StoredReport(*finding, booted + received_at, self._boot, received_at)
            for name, (finding, received_at) in self.latest.items()
        }

    def _save(self) -> None:
        self._planned_save.cancel()
        self._file.save_soon()

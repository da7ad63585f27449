"""`LastHealth`: what the checks had found when serfd stopped, for the moments after a restart.

A restart of serfd does not affect the programs that it checks, so their last results stand until
the first new ones. They are worthless after a reboot, or after a long stop.
"""

from collections.abc import Mapping
from pathlib import Path

from msgspec import Struct, convert
from twisted.internet.defer import Deferred

from serfd.agent.running_node import RunningNode
from serfd.agent.services.definitions import NODE
from serfd.checks.verdict import Health
from serfd.storage.state_file import StateFile
from serfd.subprocesses.pid_file import boot_id

FILE = "last-health.json"
STOP_TIME_MAX = 60.0
"""Seconds for which serfd may be stopped and still go by the last results of its checks."""


class _Stored(Struct, frozen=True):
    boot: str
    stopped_at: float | None
    """On the reactor's clock, which counts from the boot; None while serfd runs, or has crashed."""
    healthy: Mapping[str, Health]
    """By the id of the check; `NODE` stands for the checks of plugins."""


class LastHealth:
    """Stores the statuses that are not critical."""

    def __init__(self, node: RunningNode, path: Path | None) -> None:
        """Read the file."""
        self._node = node
        self._boot = boot_id()
        self._of_checks: Mapping[str, Health] = {}
        self._of_node: Mapping[str, Health] = {}
        self._stopped_at: float | None = None
        self._earlier: dict[str, Health] = {}
        self._expires_at = 0.0
        self._file = StateFile(path, self._as_stored, node.in_thread, node.reactor)
        self._file.problem.connect(node.report_problem)
        stored = self._file.load(lambda value: convert(value, _Stored))
        if stored is not None and self._boot and stored.boot == self._boot:
            stopped_at = node.reactor.seconds() if stored.stopped_at is None else stored.stopped_at
            self._earlier, self._expires_at = dict(stored.healthy), stopped_at + STOP_TIME_MAX

    def take(self, check: str) -> Health | None:
        """Return a check's status before the restart, once; None if it is unknown or critical."""
        health = self._earlier.pop(check, None)
        return health if self._node.reactor.seconds() <= self._expires_at else None

    def note_checks(self, statuses: Mapping[str, Health]) -> None:
        """Take the statuses of the registry's checks."""
        healthy = _healthy(statuses)
        if healthy != self._of_checks:
            self._of_checks = healthy
            self._file.save_soon()

    def note_node(self, status: Health) -> None:
        """Take the status that the checks of plugins give the node."""
        healthy = _healthy({NODE: status})
        if healthy != self._of_node:
            self._of_node = healthy
            self._file.save_soon()

    def stop(self) -> Deferred[str]:
        """Store the time; fires when that is done."""
        self._stopped_at = self._node.reactor.seconds()
        _ = self._file.stop()
        return self._file.save()

    def _as_stored(self) -> _Stored:
        return _Stored(self._boot, self._stopped_at, {**self._of_checks, **self._of_node})


def _healthy(statuses: Mapping[str, Health]) -> dict[str, Health]:
    return {check: health for check, health in statuses.items() if health is not Health.CRITICAL}

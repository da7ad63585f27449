"""What was healthy before a restart of serfd, and for how long that may be trusted.

A restart of serfd does not affect the programs that it watches, so their last results stand until
the first new ones. They are worthless after a reboot, or if serfd was away for long, whether it was
stopped or has crashed. `LastResults` is that rule; `LastHealth` applies it to the checks.
"""

from collections.abc import Mapping
from math import inf
from pathlib import Path
from typing import Any, Generic, TypeVar

from msgspec import Struct
from twisted.internet.defer import Deferred

from serfd.agent.running_node import RunningNode
from serfd.agent.services.definitions import NODE
from serfd.checks.verdict import Health
from serfd.net.timer import Timer
from serfd.storage.state_file import StateFile
from serfd.subprocesses.pid_file import boot_id

T = TypeVar("T")

FILE = "last-health.json"
STOP_TIME_MAX = 60.0
"""Seconds for which serfd may be stopped and still go by the last results of its checks."""
RENEWAL = 15.0
"""Seconds between two writes that only renew the time, since a crash stores none."""


class _Stored(Struct, Generic[T], frozen=True):
    boot: str
    stopped_at: float | None
    """When serfd was last known to run, on the reactor's clock, which counts from the boot.

    None stands for a crash at an unknown time.
    """
    healthy: Mapping[str, T]


class LastResults(Generic[T]):
    """A file of results by name, which serfd's next run gets only while they can be trusted."""

    def __init__(self, node: RunningNode, path: Path | None, result_type: type[T]) -> None:
        """Read the file. msgspec must be able to convert `result_type` from JSON and to it."""
        self._node = node
        self._boot = boot_id()
        self._has_file = path is not None
        self._is_stopped = False
        self._renewal = Timer(node.reactor, self._save)
        self._file = StateFile(path, self._as_stored, node.in_thread, node.reactor)
        self._file.problem.connect(node.report_problem)
        self.expires_at = 0.0
        """When the results of the run before become worthless, on the reactor's clock."""
        stored_type: Any = _Stored
        self._earlier = self._trusted(self._file.read(stored_type[result_type]))
        self._file.expire_unknown(self.expires_at - node.reactor.seconds())
        self._current: Mapping[str, T] | None = None if self._earlier else {}
        """The results to store; None while the file still has those of serfd's previous run."""

    def earlier(self) -> Mapping[str, T]:
        """Return the results of the run before; none after a reboot, or past `expires_at`."""
        return self._earlier if self._node.reactor.seconds() <= self.expires_at else {}

    def keep(self, results: Mapping[str, T]) -> None:
        """Store exactly these results for the next run."""
        if results != self._current and not self._is_stopped:
            self._current = dict(results)
            self._save()

    def stop(self) -> Deferred[str]:
        """Store the time of the stop; fires when that is done."""
        self._is_stopped = True
        self._renewal.cancel()
        _ = self._file.stop()
        return self._file.save()

    def _trusted(self, stored: _Stored[T] | None) -> Mapping[str, T]:
        if not (stored and self._boot and stored.boot == self._boot) or stored.stopped_at is None:
            return {}
        self.expires_at = stored.stopped_at + STOP_TIME_MAX
        return stored.healthy

    def _as_stored(self) -> _Stored[T]:
        return _Stored(self._boot, self._node.reactor.seconds(), self._current or {})

    def _save(self) -> None:
        self._renewal.set(RENEWAL if self._current and self._has_file else inf)
        self._file.save_soon()


class LastHealth:
    """Stores the status of each check that is not critical, for serfd's next run.

    The status that the checks of plugins give the node is stored under the name `NODE`.
    """

    def __init__(self, node: RunningNode, path: Path | None) -> None:
        """Read the file."""
        self._results = LastResults(node, path, Health)
        self._taken: set[str] = set()
        self._of_checks: Mapping[str, Health] = {}
        self._of_node: Mapping[str, Health] = {}

    def take(self, check: str) -> Health | None:
        """Return a check's status before the restart, once; None if it is unknown or critical."""
        earlier = self._results.earlier()
        if check not in earlier or check in self._taken:
            return None
        self._taken.add(check)
        return earlier[check]

    def note_checks(self, statuses: Mapping[str, Health]) -> None:
        """Store the current statuses of the registry's checks."""
        self._of_checks = _healthy(statuses)
        self._results.keep({**self._of_checks, **self._of_node})

    def note_node(self, status: Health) -> None:
        """Store the status that the checks of plugins now give the node."""
        self._of_node = _healthy({NODE: status})
        self._results.keep({**self._of_checks, **self._of_node})

    def stop(self) -> Deferred[str]:
        """Store the time of the stop; the result fires when the file is written."""
        return self._results.stop()


def _healthy(statuses: Mapping[str, Health]) -> dict[str, Health]:
    return {check: health for check, health in statuses.items() if health is not Health.CRITICAL}

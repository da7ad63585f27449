"""What was healthy before a restart of serfd, and for how long that may be trusted.

A restart of serfd does not affect the programs that it watches, so their last results stand until
the first new ones. They are worthless after a reboot, or if serfd was away for long, whether it was
stopped or has crashed. `LastResults` is that rule; `LastHealth` applies it to the checks.
"""

import logging
from collections.abc import Mapping
from math import inf
from pathlib import Path
from typing import Any

from msgspec import Struct
from twisted.internet.defer import Deferred

from serfd.agent.running_node import RunningNode
from serfd.features.services.checks.verdict import Health
from serfd.features.services.definitions import NODE
from serfd.system.storage.outdated_files import set_aside
from serfd.system.timer import Timer

FILE = "last-health.json"
STOP_TIME_MAX = 60.0
"""The most seconds that serfd may be down and still trust the check results of its last run."""
RENEWAL = STOP_TIME_MAX / 4
"""Seconds between two writes that refresh the timestamp in a file of check results. After a crash,
that timestamp tells the next run for how long serfd was down, so it must be much younger than
`STOP_TIME_MAX`."""


class _Stored[T](Struct, frozen=True):
    boot: str
    stopped_at: float | None
    """When serfd was last known to run, in seconds since the machine's boot (the reactor's clock).

    None stands for a crash at an unknown time.
    """
    healthy: Mapping[str, T]


class LastResults[T]:
    """A file that carries what serfd last knew about its services over a restart of serfd.

    The results are the status of each check by its id, or the provided instances by their plugin.
    The next run gets them only if the machine has not rebooted, and only until `STOP_TIME_MAX`
    seconds after the previous run ended.
    """

    def __init__(self, node: RunningNode, path: Path | None, result_type: type[T]) -> None:
        """Read the previous run's results from `path`; with None, nothing is read or stored.

        msgspec must be able to convert `result_type` from and to JSON.
        """
        self._node = node
        self._boot = node.boot_id
        self._has_file = path is not None
        self._is_stopped = False
        self._renewal = Timer(node.reactor, self._save)
        self._file = node.state_file(path, self._as_stored)
        self.expires_at = 0.0
        """When the results that serfd's previous run stored expire, in seconds on the reactor's
        clock."""
        stored_type: Any = _Stored
        self._earlier = self._trusted(path, self._file.read(stored_type[result_type]))
        # What a later release has written, and this one cannot read, expires with the results.
        self._file.expire_unknown(self.expires_at - node.reactor.seconds())
        self._current: Mapping[str, T] | None = None if self._earlier else {}
        """The results to store for serfd's next run; None while the file has those of its previous
        run."""

    def earlier(self) -> Mapping[str, T]:
        """Return what serfd's previous run stored; empty after a reboot or past `expires_at`."""
        return self._earlier if self._node.reactor.seconds() <= self.expires_at else {}

    def store_for_next_run(self, results: Mapping[str, T]) -> None:
        """Replace what is stored for serfd's next run, such as checks' statuses, with `results`."""
        if results != self._current and not self._is_stopped:
            self._current = dict(results)
            self._save()

    def stop(self) -> Deferred[str]:
        """Write the file a last time, with the time of serfd's stop; fires when it is written."""
        self._is_stopped = True
        self._renewal.cancel()
        # Stopping first turns off retries, so the `save` below is the last attempt.
        _ = self._file.stop()
        return self._file.save()

    def _trusted(self, path: Path | None, stored: _Stored[T] | None) -> Mapping[str, T]:
        if path is None or stored is None:
            return {}
        if not self._boot or stored.boot != self._boot:
            why = "it is not from this boot of the machine"
        elif stored.stopped_at is None:
            why = "serfd has crashed at an unknown time"
        elif self._node.reactor.seconds() > stored.stopped_at + STOP_TIME_MAX:
            why = f"serfd was down for more than {STOP_TIME_MAX:g} s"
        else:
            self.expires_at = stored.stopped_at + STOP_TIME_MAX
            return stored.healthy
        if stored.healthy:
            set_aside(path, why, level=logging.INFO)
        return {}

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
        """Read the statuses that the checks had in serfd's previous run from the file at `path`."""
        self._results = LastResults(node, path, Health)
        self._taken: set[str] = set()
        self._of_checks: dict[str, Health] = {}
        self._of_node: dict[str, Health] = {}
        self.stop = self._results.stop
        """Stores the time at which serfd stops; fires when the file is written."""

    def take(self, check: str) -> Health | None:
        """Return a check's status from before serfd's restart; None if it is unknown or critical.

        Each status is returned only once: a second call for the same check returns None.
        """
        earlier = self._results.earlier()
        if check not in earlier or check in self._taken:
            return None
        self._taken.add(check)
        return earlier[check]

    def store_checks(self, statuses: Mapping[str, Health]) -> None:
        """Store the current statuses of the registry's checks."""
        self._of_checks = _healthy(statuses)
        self._results.store_for_next_run(self._of_checks | self._of_node)

    def store_node(self, status: Health) -> None:
        """Store the status that the checks of plugins now give the node."""
        self._of_node = _healthy({NODE: status})
        self._results.store_for_next_run(self._of_checks | self._of_node)


def _healthy(statuses: Mapping[str, Health]) -> dict[str, Health]:
    return {check: health for check, health in statuses.items() if health is not Health.CRITICAL}

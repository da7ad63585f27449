"""`NodeCheckOwner`: the running node as checks use it, with a logger and names for metrics.

`Rounds`, which runs health checks, expects the methods of a plugin's agent (`CheckOwner`). This
adapter offers them for the checks that the daemon runs itself.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, TypeAlias

from twisted.internet.defer import Deferred

from serfd.agent.running_node import RunningNode
from serfd.config.durations import Seconds
from serfd.system.subprocesses.process import ProcessResult, inherited_environment
from serfd.system.timer import call_later

# With the HTTP client, checks add 0.15 MiB and a tenth to the time of a start.
lazy from serfd.features.services.checks.rounds import Rounds

Record: TypeAlias = Callable[[str, str], None]
"""Adds an entry to the history: its kind and its text."""


@dataclass(eq=False, repr=False)
class NodeCheckOwner:
    """A `CheckOwner` for the checks of all services, or for those of one plugin.

    `metric_name` returns the full name of a metric such as `checks` or `failed`.
    """

    _node: RunningNode
    record: Record
    logger: logging.Logger
    _metric_name: Callable[[str], str]

    def __post_init__(self) -> None:
        self.reactor = self._node.reactor
        self.random = self._node.random
        self.wall_clock = self._node.wall_clock
        self.in_thread = self._node.in_thread
        self.report_problem = self._node.report_problem
        self.metrics = self

    def rounds(self, changed: Callable[[str], None], *, rate: float, file: Path | None) -> "Rounds":
        """Return new `Rounds` of this owner."""
        return Rounds(self, changed, rate=rate, file=file)

    def count(self, name: str, by: float = 1) -> None:
        """Add to a counter."""
        self._node.metrics.count(self._metric_name(name), by)

    def gauge(self, name: str, value: float) -> None:
        """Set a gauge."""
        self._node.metrics.gauge(self._metric_name(name), value)

    def sample(self, name: str, value: float) -> None:
        """Record a duration in seconds."""
        self._node.metrics.sample(self._metric_name(name), value)

    def later(self, delay: float, function: Callable[..., None], *args: Any) -> Callable[[], None]:
        """Call a function after `delay` seconds; the result cancels that."""
        return call_later(self.reactor, delay, function, *args)

    def run(
        self, argv: Sequence[str], *, timeout: float, output_max: int
    ) -> Deferred[ProcessResult]:
        """Run the program of a check."""
        return self._node.run(
            argv, env=self._environment, timeout=Seconds(timeout), output_max=output_max
        )

    @cached_property
    def _environment(self) -> Mapping[str, str]:
        return inherited_environment()

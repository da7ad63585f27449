"""`PluginMetrics`: a plugin's `agent.metrics`."""

from collections.abc import Sequence
from typing import cast

from serfd.agent.arguments import checks_arguments
from serfd.base.metrics import BOUNDS, Metrics, Unit
from serfd.system.telemetry.process_figures import measure_process


@checks_arguments
class PluginMetrics:
    """A plugin's own metrics; in the daemon's metrics their names begin with `plugins.NAME.`."""

    def __init__(self, metrics: Metrics, plugin: str) -> None:
        self._metrics = metrics
        self._prefix = f"plugins.{plugin}."

    def count(self, name: str, by: float = 1) -> None:
        """Add `by` to a counter."""
        self._metrics.count(self._prefix + name, by)

    def gauge(self, name: str, value: float) -> None:
        """Set a gauge."""
        self._metrics.gauge(self._prefix + name, value)

    def sample(
        self, name: str, value: float, *, unit: str = "seconds", bounds: Sequence[float] = ()
    ) -> None:
        """Record one observation in a histogram.

        `unit` is `seconds`, `bytes` or empty, for a plain number. `bounds` are the upper bounds of
        the buckets, ascending; by default they depend on the unit. The first call decides both.
        """
        if not bounds and unit not in BOUNDS:
            raise ValueError(f"unit is {unit!r}, expected 'seconds', 'bytes' or '', or else bounds")
        self._metrics.sample(self._prefix + name, value, unit=cast(Unit, unit), bounds=bounds)

    def all(self) -> Metrics:
        """Return the metrics of the daemon and of all plugins, to be read only.

        `METRICS` describes them. Those of the process, `runtime.`, are measured now.
        """
        measure_process(self._metrics)
        return self._metrics

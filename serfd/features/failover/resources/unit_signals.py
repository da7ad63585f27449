"""`UnitSignals`: opens a plugin's `UnitBus` for its first held unit, and again after a failure.

From the bus's signals, the plugin `owner` learns whether a unit has crashed.
"""

from serfd.plugin_host.api.plugin_agent import PluginAgent
lazy from serfd.features.failover.resources.unit_bus import UnitBus
lazy from serfd.features.failover.resources.unit_runs import UnitRuns


class UnitSignals:
    """Follows the units that a plugin holds. Nothing waits for the bus, which may be missing."""

    def __init__(self, agent: PluginAgent) -> None:
        self._agent = agent
        self._bus: UnitBus | None = None
        self._may_connect = hasattr(agent.reactor, "connectUNIX")  # a simulated node cannot
        self._has_logged = False
        agent.at_stop(self._stop)

    def follow(self, subscriber: object, unit: str) -> "UnitRuns | None":
        """Follow a unit for a subscriber until `drop`; return what the present connection knows."""
        if self._may_connect and (self._bus is None or self._bus.is_closed):
            try:  # only a daemon that holds a unit spends memory on jeepney
                from serfd.features.failover.resources.unit_bus import UnitBus
            except ImportError as error:
                self._may_connect = False
                self._log_once(str(error))
            else:
                self._bus = UnitBus(self._agent.reactor, self._log_once)
        return None if self._bus is None else self._bus.follow(subscriber, unit)

    def drop(self, subscriber: object) -> None:
        """Stop following a subscriber's unit, and forget its runs."""
        if self._bus is not None:
            self._bus.drop(subscriber)

    def _log_once(self, reason: str) -> None:
        if not self._has_logged:
            self._has_logged = True
            self._agent.logger.info(
                "cannot follow units on the system bus, and may miss crashes meanwhile: %s", reason
            )

    def _stop(self) -> None:
        self._may_connect = False
        if self._bus is not None:
            self._bus.close()

"""`LastProvisions`: what plugins had provided before a restart of serfd, until they do again.

After a restart, a plugin may need many seconds to learn its instances, and other members must not
miss them meanwhile. So the stored ones are announced for up to `STOP_TIME_MAX` seconds, unless the
machine has rebooted or serfd was down for longer than that.
"""

from collections.abc import Callable
from pathlib import Path

from twisted.internet.defer import Deferred, succeed

from serfd.agent.running_node import RunningNode
from serfd.features.services.last_health import STOP_TIME_MAX, LastResults
from serfd.features.services.provisions import ProvidedInstance, Provisions
from serfd.system.timer import Timer

FILE = "last-instances.json"


class LastProvisions:
    """Stores the instances with `outlasts_restart`, by plugin and id."""

    def __init__(
        self,
        node: RunningNode,
        path: Path | None,
        provisions: Provisions,
        admit: Callable[[], None],
    ) -> None:
        """Give `provisions` the earlier instances. `admit` is called when they have expired."""
        self._provisions = provisions
        self._admit = admit
        self._results = LastResults(node, path, dict[str, ProvidedInstance])
        earlier = self._results.earlier()
        self._plugins_yet_to_provide = set(earlier)
        self._ever_had_instances = bool(earlier)
        self._expiry = Timer(node.reactor, self._expire)
        if earlier:
            self._expiry.set(STOP_TIME_MAX)
        for plugin, instances in earlier.items():
            provisions.presume(plugin, instances)
        self._results.store_for_next_run(earlier)

    def provided(self, plugin: str) -> None:
        """Note that a plugin has provided its instances, and store those that were admitted."""
        self._plugins_yet_to_provide.discard(plugin)
        lasting = self._provisions.outlasting_restart()
        self._ever_had_instances |= bool(lasting)
        self._results.store_for_next_run(lasting)

    def stop(self) -> Deferred[str]:
        """Store the time of the stop, if there ever were instances; fires when that is done."""
        self._expiry.cancel()
        return self._results.stop() if self._ever_had_instances else succeed("")

    def _expire(self) -> None:
        """Remove the stored instances of each plugin that has provided nothing since the start."""
        for plugin in sorted(self._plugins_yet_to_provide):
            self._provisions.presume(plugin, {})
            self._admit()
            self.provided(plugin)

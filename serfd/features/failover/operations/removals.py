"""`Removals`: tells a resource that is gone from one whose plugin is being replaced or restarted.

A plugin that stops cannot know whether it has a successor, so the daemon cleans up after it.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final

from twisted.python.failure import Failure

from serfd.base.errors import CommandError
from serfd.events import UNFIT
from serfd.features.failover.operations.downtime import RELOAD
from serfd.features.failover.operations.reports import DRAINED, ResourceReport
from serfd.system.timer import Timer
lazy from serfd.agent.agent import Agent


@dataclass(eq=False, repr=False)
class Removals:
    """Deletes the tag `unfit-NAME` of each resource that this node no longer has.

    `reports` returns this node's current reports; `gone_for_good` gets a plugin and a name.
    """

    _agent: Final["Agent"]
    _reports: Callable[[], Collection[ResourceReport]]
    _gone_for_good: Callable[[tuple[str, str]], None]

    def __post_init__(self) -> None:
        self._ended_leases: set[tuple[str, str]] = set()
        """By plugin and name. A new lease may yet replace each."""
        self._timer = Timer(self._agent.reactor, self._look)
        self._is_stopped = False

    def lease_ended(self, report: ResourceReport) -> None:
        """Take the last report of a lease, and check later whether a new lease has replaced it."""
        if not self._is_stopped:
            self._ended_leases.add(report.resource)
            self._timer.set(RELOAD)

    def stop(self) -> None:
        """Remove nothing more, because the daemon stops."""
        self._is_stopped = True
        self._timer.cancel()

    def _look(self) -> None:
        """Clean up after each ended lease without a successor, once its plugin runs or is gone."""
        agent = self._agent
        present = {report.resource for report in self._reports()}
        # A plugin that is listed but does not run may yet come back with the same resource.
        awaited = {status.name for status in agent.plugins() if status.state != "running"}
        missing = self._ended_leases - present
        self._ended_leases = {(plugin, name) for plugin, name in missing if plugin in awaited}
        # The tag does not name the plugin, so resources with the same name share it.
        in_use = {name for _, name in present | self._ended_leases}
        for plugin, name in sorted(missing - self._ended_leases):
            self._gone_for_good((plugin, name))
            # Only these two values are serfd's own: "1" for an unfit node, `DRAINED` for a drained
            # one.
            if name not in in_use and agent.tags.get(UNFIT + name) in ("1", DRAINED):
                # The deletion is announced even if it cannot be stored, so an error is ignored.
                deleted = agent.update_tags({}, delete=[UNFIT + name], store_first=False)
                _ = deleted.addErrback(Failure.trap, CommandError)
        if self._ended_leases:
            self._timer.set(RELOAD)

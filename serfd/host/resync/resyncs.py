"""`Resyncs`: the `Resync` of each plugin of one daemon."""

from typing import TYPE_CHECKING

from twisted.internet.defer import gatherResults

from serfd.agent.agent import Agent
from serfd.host.building import LoadedPlugin

if TYPE_CHECKING:  # imported only by a daemon that has such plugins
    from serfd.host.resync.resync import Resync

_HOOKS = frozenset({"member_join", "member_leave", "member_failed", "member_update"})


class Resyncs:
    """Keeps them until the daemon stops, because a plugin that is removed may be added again."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._by_plugin: dict[str, Resync] = {}
        agent.resync_of = self._by_plugin.get

    def of(self, plugin: LoadedPlugin) -> "Resync | None":
        """Return a plugin's `Resync`; None without `resync_members`, or without a hook for it."""
        if not plugin.options.resync_members or _HOOKS.isdisjoint(plugin.hooks):
            return None
        if (name := plugin.name) not in self._by_plugin:
            from serfd.host.resync.resync import Resync

            self._by_plugin[name] = Resync(self._agent, name, plugin.agent._state_root)
        self._by_plugin[name].follow(list(_HOOKS.intersection(plugin.hooks)))
        return self._by_plugin[name]

    async def stop(self) -> None:
        """Write the records for the last time, after the plugins have stopped."""
        await gatherResults([each.stop() for each in self._by_plugin.values()])

"""`PluginNodes`: the simulated nodes that run plugins, each in a daemon of its own.

`SerfCluster` delegates its methods for plugins to these classes.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec

from serfd.agent.agent import PluginStats
from serfd.config.settings import Config
from serfd.plugin_host.delivery.keeping import handles_user_events, keeping_of
from serfd.plugin_host.loading.building import ModulePlugin
from serfd.sim.process import Process
from serfd.testing.nodes import HOST, Nodes
from serfd.testing.virtual_child import as_built
from serfd.testing.virtual_daemon import JoinOnce, VirtualDaemon
from serfd.testing.virtual_machine import VirtualMachine
from serfd.testing.waiting import Waiter

__all__ = ["PluginNode", "PluginNodes"]

Tables = Mapping[str, Mapping[str, Any]]
"""The tables `[plugins.NAME]` of a configuration, by name."""


@dataclass(eq=False, repr=False)
class PluginNode:
    """The plugins of one node: their tables, which outlive its daemon, and the daemon that runs."""

    name: str
    _nodes: Nodes
    _wait: Waiter
    _config: Config
    _folders: Sequence[str]
    """The directories in which plugins are looked for; the list may grow."""
    _tables: Tables
    _daemon: VirtualDaemon | None = None
    stores_user_events: bool = False
    """Whether a plugin of the daemon that has ended last did so."""

    @property
    def is_running(self) -> bool:
        """Whether the daemon runs."""
        return self._daemon is not None

    @property
    def daemon(self) -> VirtualDaemon:
        """The daemon. Raises ValueError if it does not run."""
        if self._daemon is None:
            raise ValueError(f"{self.name} is not running: restart it first")
        return self._daemon

    def start(self, process: Process) -> None:
        """Start in a daemon's order: plugins collect events, the node joins, plugins start."""
        peers = [other.key for other in self._nodes.peers(process)]
        self._daemon = VirtualDaemon(
            VirtualMachine(self._nodes.simulation, process),
            self._with(self._tables),
            # It joins one of the members that it can reach, if there is any.
            lambda agent: JoinOnce(agent, peers[:1]),
        )
        self._wait.coroutine(self._daemon.start())
        self._wait.settle()

    def leave(self) -> None:
        """Let the node leave; its daemon keeps running."""
        self._wait.deferred(self.daemon.leave())

    def stop(self) -> None:
        """Stop the daemon without leaving: plugins get their waiting events, then `stop`."""
        try:
            self._wait.coroutine(self.daemon.stop())
        finally:
            self._nodes.simulation.stop(self.name)
            self._close()

    def end(self) -> None:
        """Release the daemon, whose process has ended."""
        self.stores_user_events = any(
            handles_user_events(plugin) and keeping_of(plugin).user_events
            for plugin in self.daemon.plugins
        )
        self.daemon.end()
        for plugin in self.daemon.plugins:
            # Drop the plugin's module from `sys.modules`.
            as_built(plugin).forget()
        self._daemon = None

    # Plugins.

    def load(self, file: str, name: str, settings: Mapping[str, Any]) -> Any:
        """Enable a plugin, and return its instance. Raises ConfigError.

        `file` is its name for the loader, `name` that of its table.
        """
        if name in self._tables:
            raise ValueError(f"[plugins.{name}] exists already: reload it, or choose another name")
        table = settings if name == file else {"plugin": file, **settings}
        self._reload({**self._tables, name: table})
        plugin = self.plugin(name)
        self._wait.stored_events()
        return plugin

    def reload(self, name: str, settings: Mapping[str, Any]) -> Any:
        """Replace a plugin's settings if there are any given, and return its instance."""
        name = self._running_name(name)
        table = self._tables.get(name, {})
        if settings:
            file = {"plugin": table["plugin"]} if "plugin" in table else {}
            table = {**file, **settings}
        self._reload({**self._tables, name: table})
        return self.plugin(name)

    def unload(self, name: str) -> None:
        """Disable a plugin by removing its table."""
        name = self._running_name(name)
        self._reload({other: table for other, table in self._tables.items() if other != name})

    def plugin(self, name: str) -> Any:
        """Return the current instance of a plugin, or its module if it has no class."""
        name = self._running_name(name)
        plugin = next(
            as_built(loaded).plugin for loaded in self.daemon.plugins if loaded.name == name
        )
        return plugin.plugin_module if isinstance(plugin, ModulePlugin) else plugin

    def stats(self, name: str) -> PluginStats:
        """Return a plugin's counters."""
        name = self._running_name(name)
        return next(stats for stats in self.daemon.host.stats() if stats.name == name)

    def file(self, name: str) -> str | None:
        """Return the loader's name for a plugin; None if it does not run here."""
        try:
            name = self._running_name(name)
        except ValueError:
            return None
        return str(self._tables.get(name, {}).get("plugin", name))

    def _close(self) -> None:
        try:
            self._wait.deferred(self.daemon.close())
        finally:
            self.end()

    def _reload(self, tables: Tables) -> None:
        before = list(map(as_built, self.daemon.plugins))
        change = self._wait.coroutine(self.daemon.prepare_reload(self._with(tables)))
        self._tables = tables
        self._wait.coroutine(change())
        # The module of a replaced plugin ends with its process, which is only simulated here.
        in_use = [as_built(plugin).module for plugin in self.daemon.plugins]
        for plugin in before:
            if plugin.module not in in_use:
                plugin.forget()
        self._wait.settle()

    def _with(self, tables: Tables) -> Config:
        """Return the node's configuration with these tables and the current plugin folders."""
        return msgspec.structs.replace(
            self._config,
            plugin_dirs=list(self._folders),
            plugins={name: dict(table) for name, table in tables.items()},
        )

    def _running_name(self, name: str) -> str:
        """Return the name of a running plugin, by default the only one. Raises ValueError."""
        names = [plugin.name for plugin in self.daemon.plugins]
        if not name and len(names) == 1:
            return names[0]
        if name not in names:
            there = ", ".join(names) or "none"
            what = f"no plugin {name!r}" if name else "no name given, and not exactly one plugin"
            where = "" if self.name == HOST else f" on {self.name}"
            raise ValueError(f"{what}; the plugins{where} are: {there}")
        return name


@dataclass(eq=False, repr=False)
class PluginNodes:
    """The nodes that have a daemon, or had one. All others are bare nodes of the simulator.

    `n1` always has one. Another node gets one with its first plugin, or at its start if the
    configuration has services.
    """

    _nodes: Nodes
    _wait: Waiter
    _config: Config
    """The plugins that it enables are those of `n1`."""
    _folders: Sequence[str]
    _by_name: dict[str, PluginNode] = field(default_factory=dict)
    _only_for_services: set[str] = field(default_factory=set)

    def __getitem__(self, name: str) -> PluginNode:
        """Return a node, with a daemon from now on. Raises ValueError if it does not run."""
        self._only_for_services.discard(name)
        if name not in self._by_name:
            self._add(name)
        return self._by_name[name]

    def node(self, name: str) -> PluginNode | None:
        """Return a node if it has a daemon, or had one."""
        return self._by_name.get(name)

    def give_services(self, name: str) -> None:
        """Start a daemon without plugins on a bare node, if the configuration has services."""
        if self._config.services and name not in self._by_name:
            self._only_for_services.add(name)
            self._add(name)

    def is_for_plugins(self, name: str) -> bool:
        """Whether the test has used a node for plugins, which then answer its queries."""
        return name in self._by_name and name not in self._only_for_services

    @property
    def running(self) -> list[PluginNode]:
        """Those whose daemon runs."""
        return [node for node in self._by_name.values() if node.is_running]

    def each(self, on: str | Sequence[str], act: Callable[[PluginNode], Any]) -> Any:
        """Do something on one node, or on several; return the result, or the list of them."""
        if isinstance(on, str):
            return act(self[on])
        return [act(self[name]) for name in on]

    def _add(self, name: str) -> None:
        process = self._nodes.running(name)
        config = self._config
        if name != HOST:
            own_dir = str(Path(config.state_dir, name)) if config.state_dir else ""
            config = msgspec.structs.replace(
                config, plugins={}, event_handlers=[], state_dir=own_dir
            )
        self._by_name[name] = node = PluginNode(
            name, self._nodes, self._wait, config, self._folders, config.plugins
        )
        node.start(process)
        self._wait.stored_events()

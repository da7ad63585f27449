"""Loads plugins: finds, checks and builds those that the configuration enables."""

import inspect
import logging
import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from msgspec import Struct, structs
from pluggy import PluginManager, PluginValidationError

from serfd.agent.agent import Agent
from serfd.config.durations import Seconds
from serfd.config.settings import Config, TlsFiles
from serfd.errors import ConfigError
from serfd.host import specs
from serfd.host.checking import (
    Definition,
    HostKeys,
    check_hooks,
    check_init,
    hook_options,
    split_table,
    takes_arguments,
    typed_settings,
)
from serfd.host.finding import Found, Places, PluginFile, forget_module, run_plugin_code
from serfd.host.plugin_agent import PluginAgent
from serfd.host.specs import HOOKS, PROJECT
from serfd.net.load_tls import import_tls
from serfd.package_files import bundled_plugins

SCRIPT_PLUGIN = "script"
"""The plugin that Serf's `event_handlers` enable."""

log = logging.getLogger("serfd.hooks.loader")


class Hook(NamedTuple):
    """A plugin's implementation of a hook."""

    function: Callable[..., object]
    arguments: tuple[str, ...]
    """The names of its arguments, a subset of those that serfd passes."""


class ModulePlugin:
    """A plugin that is a module; its attributes are the module's functions that are hooks.

    Each table of the configuration has its own object, though tables may share the module.
    """

    def __init__(self, module: ModuleType) -> None:
        self.plugin_module = module
        for name, value in vars(module).items():
            if hook_options(value) is not None:
                setattr(self, name, value)


@dataclass(frozen=True, slots=True, eq=False)
class LoadedPlugin:
    """A plugin that was built and not started yet; the same object for as long as it is kept."""

    name: str
    source: str
    """Its file, or its installed package and version."""
    digest: str
    """Identifies the file's content; empty for an installed package."""
    table: Mapping[str, Any]
    """Its settings as the configuration has them."""
    settings: Struct | None
    """Its settings with types; None for a plugin without settings."""
    durable: bool
    """Whether the events that wait for it survive the daemon."""
    hook_timeout: Seconds | None
    """Its own limit for a hook; None: the limit that all plugins have."""
    agent: PluginAgent
    """The plugin's access to the node."""
    definition: Definition
    plugin: object
    """Its instance: of its class, or a ModulePlugin."""
    hooks: Mapping[str, Hook] = field(repr=False)
    """Its implementations, by hook."""
    module: ModuleType | None = field(repr=False)
    """The module of its file; None for an installed package."""
    warnings: Sequence[str] = ()
    """Notes for its author about what works but is probably a mistake."""

    def forget(self) -> None:
        """Drop the imported file, after the plugin was replaced and has stopped."""
        if self.module is not None and sys.modules.get(self.module.__name__) is self.module:
            forget_module(self.module.__name__)


@dataclass(frozen=True, slots=True)
class _Prepared:
    """A plugin that has passed all checks and can be built."""

    found: Found
    table: Mapping[str, Any]
    host_keys: HostKeys
    definition: Definition
    settings: Struct | None
    module: ModuleType | None
    warnings: Sequence[str]

    def build(self, agent: PluginAgent) -> object:
        """Make the instance. A class without `__init__` gets no arguments."""
        if isinstance(self.definition, ModuleType):
            return ModulePlugin(self.definition)
        if not takes_arguments(self.definition):
            return self.definition()
        return self.definition(agent, *([] if self.settings is None else [self.settings]))


def load(
    config: Config,
    agent: Agent,
    *,
    held: Sequence[LoadedPlugin] = (),
    bundled: Path | None = None,
) -> list[LoadedPlugin]:
    """Return every plugin that the configuration enables, in its order.

    A plugin of `held` is returned as it is if its file and settings are unchanged, and with its new
    settings if only those have changed and it has the hook `reload`. All other plugins are built.
    Either all are or none is: every file is imported and every setting checked before the first
    instance is made.

    Args:
        config: the configuration.
        agent: the node.
        held: the plugins that run.
        bundled: the directory of the plugins that come with serfd.

    Raises:
        ConfigError: it names the plugin or file, what was found and what was expected.
    """
    places = Places(config.plugin_dirs, bundled or Path(bundled_plugins()))
    held_by_name = {plugin.name: plugin for plugin in held}
    prepared: list[LoadedPlugin | _Prepared] = []
    imported: list[str] = []
    try:
        for name, table in _tables(config).items():
            own, host_keys = split_table(name, table)
            if host_keys.durable and _state_root(config) is None:
                raise ConfigError(
                    f"key 'durable' in [plugins.{name}] needs a place for its file: set state_dir"
                )
            found = places.find(name, host_keys.plugin)
            kept = _kept(held_by_name.get(name), found, own, host_keys)
            if kept is not None:
                prepared.append(kept)
                continue
            if found.module_name and found.module_name not in sys.modules:
                imported.append(found.module_name)
            prepared.append(_prepare(found, own, host_keys))
        return [
            p if isinstance(p, LoadedPlugin) else _build(p, agent, _state_root(config))
            for p in prepared
        ]
    except ConfigError:
        for module_name in imported:
            forget_module(module_name)
        raise


def in_call_order(plugins: Iterable[LoadedPlugin], hook: str) -> list[LoadedPlugin]:
    """Return the plugins that implement `hook`, in order; `tryfirst` and `trylast` change it."""
    by_name = {plugin.name: plugin for plugin in plugins}
    manager = _manager()
    # pluggy calls the last one registered first.
    for name, plugin in reversed(by_name.items()):
        manager.register(plugin.plugin, name)
    return [by_name[i.plugin_name] for i in reversed(getattr(manager.hook, hook).get_hookimpls())]


def _tables(config: Config) -> dict[str, dict[str, Any]]:
    """Return each plugin's table. Serf's `event_handlers` are settings of the plugin `script`."""
    if not config.event_handlers:
        return config.plugins
    own = config.plugins.get(SCRIPT_PLUGIN, {})
    more = own.get("handlers", [])
    if not isinstance(more, list):
        return config.plugins  # the check of its settings refuses it
    script = {**own, "handlers": [*config.event_handlers, *more]}
    if SCRIPT_PLUGIN in config.plugins:
        return {**config.plugins, SCRIPT_PLUGIN: script}
    return {SCRIPT_PLUGIN: script, **config.plugins}


def _state_root(config: Config) -> Path | None:
    """Return the parent of the plugins' directories.

    systemd may name several directories with colons between them; the first one counts.
    """
    text = config.state_dir or os.environ.get("STATE_DIRECTORY", "").partition(":")[0]
    return Path(text) if text else None


def _kept(
    held: LoadedPlugin | None, found: Found, table: Mapping[str, Any], host_keys: HostKeys
) -> LoadedPlugin | None:
    """Return the running plugin, with its new settings, if it need not be replaced."""
    if held is None or (
        held.source, held.digest, held.durable, held.hook_timeout,
    ) != (
        found.source, found.digest, host_keys.durable, host_keys.hook_timeout,
    ):  # fmt: skip
        return None
    if held.table == table:
        return held
    if "reload" in held.hooks:
        settings = typed_settings(held.name, held.definition, table)
        return replace(held, table=table, settings=settings)
    return None


def _prepare(found: Found, table: Mapping[str, Any], host_keys: HostKeys) -> _Prepared:
    definition, module = found.load()
    warnings = check_hooks(found.name, definition, module)
    settings = typed_settings(found.name, definition, table)
    if settings is not None and any(isinstance(v, TlsFiles) for v in structs.astuple(settings)):
        import_tls()  # now, because gossip does not run yet when the daemon starts
    if isinstance(definition, type):
        check_init(found.name, definition, settings)
    return _Prepared(found, table, host_keys, definition, settings, module, warnings)


def _build(prepared: _Prepared, node: Agent, state_root: Path | None) -> LoadedPlugin:
    """Create the plugin's instance and find its hooks, but do not call any of them yet.

    Raises ConfigError if the plugin's code fails, or a hook does not match its specification.
    """
    found = prepared.found
    path = found.path if isinstance(found, PluginFile) else None
    agent = PluginAgent(node, found.name, state_root)
    plugin: object = run_plugin_code(
        lambda: prepared.build(agent),
        f"plugin {found.name!r} could not be built from [plugins.{found.name}]",
        path,
    )
    manager = _manager()
    try:
        manager.register(plugin, found.name)
        manager.check_pending()
    except PluginValidationError as error:
        raise ConfigError(f"plugin {found.name!r}: {error}") from None
    functions = {
        hook: impl.function
        for hook in HOOKS
        for impl in getattr(manager.hook, hook).get_hookimpls()
    }
    log.info("plugin %s: loaded from %s", found.name, found.source)
    return LoadedPlugin(
        name=found.name,
        source=found.source,
        digest=found.digest,
        table=prepared.table,
        settings=prepared.settings,
        durable=prepared.host_keys.durable,
        hook_timeout=prepared.host_keys.hook_timeout,
        agent=agent,
        definition=prepared.definition,
        plugin=plugin,
        hooks={
            hook: Hook(function, tuple(inspect.signature(function).parameters))
            for hook, function in functions.items()
        },
        module=prepared.module,
        warnings=prepared.warnings,
    )


def _manager() -> PluginManager:
    manager = PluginManager(PROJECT)
    manager.add_hookspecs(specs)
    return manager

"""Loads plugins: finds, checks and builds those that the configuration enables."""

from __future__ import annotations

import sys
from collections.abc import Coroutine, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from msgspec import structs

from serfd.agent.agent import Agent
from serfd.config.settings import Config
from serfd.errors import ConfigError, UnavailableError
from serfd.host.building import LoadedPlugin as LoadedPlugin
from serfd.host.building import Prepared, build, prepare
from serfd.host.checking import HostKeys, split_table, typed_settings, with_process_keys
from serfd.host.finding import Found, Places
from serfd.host.plugin_agent import PluginAgent
from serfd.host.plugin_modules import forget_module
from serfd.host.watchdog import Watchdog, load_time
from serfd.package_files import bundled_plugins

if TYPE_CHECKING:  # `host/child/` is imported only by a daemon that has such plugins
    from serfd.host.child.process import Spawn
    from serfd.host.child.supervisor import Child

T = TypeVar("T")

SCRIPT_PLUGIN = "script"
"""The plugin that Serf's `event_handlers` enable."""


def load(
    config: Config,
    agent: Agent,
    *,
    held: Sequence[LoadedPlugin] = (),
    bundled: Path | None = None,
    spawn: Spawn | None = None,
    watchdog: Watchdog | None = None,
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
        spawn: starts a plugin's own process; by default a real one.
        watchdog: limits the time of the plugins' code in this process; by default nothing does.

    Raises:
        ConfigError: it names the plugin or file, what was found and what was expected.
    """
    return without_waiting(
        _Loader(config, agent, bundled, spawn, watchdog, blocking=True).load(held)
    )


async def load_again(
    config: Config, agent: Agent, *, held: Sequence[LoadedPlugin], watchdog: Watchdog | None = None
) -> list[LoadedPlugin]:
    """Like `load`, but the daemon keeps running while plugins start their own processes."""
    return await _Loader(config, agent, None, None, watchdog, blocking=False).load(held)


def prepare_all(config: Config) -> Iterator[Prepared]:
    """Import and check each enabled plugin in this process, and build none. Raises ConfigError."""
    places = Places(config.plugin_dirs, Path(bundled_plugins()))
    for name, whole in _tables(config).items():
        table, keys = split_table(name, whole)
        yield prepare(places.find(name, keys.plugin), table, keys)


def without_waiting(steps: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine that awaits only what has ended."""
    try:
        steps.send(None)
    except StopIteration as ended:
        result: T = ended.value
        return result
    raise AssertionError(f"{steps} has to wait")


class _Loader:
    def __init__(
        self,
        config: Config,
        agent: Agent,
        bundled: Path | None,
        spawn: Spawn | None,
        watchdog: Watchdog | None,
        *,
        blocking: bool,
    ) -> None:
        self._config = config
        self._agent = agent
        self._places = Places(config.plugin_dirs, bundled or Path(bundled_plugins()))
        self._state_root = Path(config.state_dir) if config.state_dir else None
        self._spawn = spawn
        self._watchdog = watchdog
        self._blocking = blocking
        self._undo = ExitStack()

    async def load(self, held: Sequence[LoadedPlugin]) -> list[LoadedPlugin]:
        by_name = {plugin.name: plugin for plugin in held}
        with self._undo:
            checked = [
                await self._check(name, table, by_name.get(name))
                for name, table in _tables(self._config).items()
            ]
            loaded = [await self._build(each) for each in checked]
            self._undo.pop_all()
        return loaded

    async def _check(
        self, name: str, table: Mapping[str, Any], held: LoadedPlugin | None
    ) -> LoadedPlugin | Prepared | Child:
        table, keys = split_table(name, table)
        if keys.durable and self._state_root is None:
            raise ConfigError(
                f"key 'durable' in [plugins.{name}] needs a place for its file: set state_dir"
            )
        found = self._places.find(name, keys.plugin)
        keys = keys._replace(own_process=self._config.own_process and not found.is_bundled)
        if held is not None and (kept := await self._kept(held, found, table, keys)) is not None:
            return kept
        # Only the import shows whether `own_process` is a setting of the plugin itself.
        guess = keys._replace(own_process=table.get("own_process", keys.own_process) is True)
        prepared = await self._prepare(found, table, guess)
        keys = with_process_keys(name, table, keys, prepared.setting_names)
        if not isinstance(prepared, Prepared):
            prepared.host_keys = keys
            if not keys.own_process:
                prepared.discard()
        if keys.own_process != guess.own_process:
            return await self._prepare(found, table, keys)
        if isinstance(prepared, Prepared):
            return structs.replace(prepared, host_keys=keys)
        return prepared

    async def _kept(
        self, held: LoadedPlugin, found: Found, table: Mapping[str, Any], keys: HostKeys
    ) -> LoadedPlugin | None:
        """Return the running plugin, with its new settings, if it need not be replaced."""
        if (held.source, held.digest) != (found.source, found.digest):
            return None
        in_daemon = HostKeys(
            keys.plugin, held.durable, held.hook_timeout, event_retries=held.event_retries
        )
        keys = with_process_keys(held.name, table, keys, held.setting_names)
        if keys != (in_daemon if held.child is None else held.child.host_keys):
            return None
        if held.table == table:
            return held
        if "reload" not in held.hooks:
            return None
        if held.child is None:
            with self._limited(held.name, "the check of its settings", keys):
                settings = typed_settings(held.name, held.definition, table)
            return replace(held, table=table, settings=settings)
        try:
            await held.child.ask("check_settings", table, blocking=self._blocking)
        except UnavailableError:
            return None  # its process has ended
        return replace(held, table=table)

    async def _prepare(
        self, found: Found, table: Mapping[str, Any], keys: HostKeys
    ) -> Prepared | Child:
        if not keys.own_process:
            if found.module_name and found.module_name not in sys.modules:
                self._undo.callback(forget_module, found.module_name)
            with self._limited(found.name, "its import", keys):
                return prepare(found, table, keys)
        from serfd.host.child.supervisor import Child

        hook_timeout = max(self._config.hook_timeout, keys.hook_timeout or 0)
        load_max = load_time(self._config.load_timeout, hook_timeout)
        child = Child(
            found, table, keys, self._agent, self._state_root, self._spawn, load_max=load_max
        )
        self._undo.callback(child.discard)
        await child.prepare(blocking=self._blocking)
        return child

    async def _build(self, checked: LoadedPlugin | Prepared | Child) -> LoadedPlugin:
        if isinstance(checked, LoadedPlugin):
            return checked
        agent = PluginAgent(self._agent, checked.found.name, self._state_root)
        if isinstance(checked, Prepared):
            with self._limited(checked.found.name, "__init__", checked.host_keys):
                return build(checked, agent)
        from serfd.host.child.stand_in import build_in

        return await build_in(checked, agent, blocking=self._blocking)

    def _limited(self, name: str, what: str, keys: HostKeys) -> AbstractContextManager[None]:
        if self._watchdog is None:
            return nullcontext()
        return self._watchdog.loading(name, what, keys.hook_timeout or self._config.hook_timeout)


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

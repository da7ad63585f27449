"""Asks the plugins of a configuration which permissions they need, without building them."""

import inspect
from functools import partial

from serfd.base.errors import ConfigError
from serfd.config.settings import Config
from serfd.plugin_host.loader import prepare_all
from serfd.plugin_host.loading.building import Prepared
from serfd.plugin_host.loading.checking import NEEDED_PERMISSIONS, hook_options
from serfd.plugin_host.loading.dry_run import no_bytecode
from serfd.plugin_host.loading.finding import run_plugin_code
from serfd.plugin_host.loading.hooks import keyword_caller
from serfd.system.permissions.needs import Needs, Reasons
from serfd.system.permissions.own_needs import declare_own_needs


def declared_needs(config: Config) -> Reasons:
    """Return what the daemon and its plugins need. Imports the plugins. Raises ConfigError."""
    reasons: Reasons = {}
    try:
        declare_own_needs(config, Needs("serfd", reasons))
    except ValueError as error:
        raise ConfigError(str(error)) from None
    with no_bytecode():
        for plugin in prepare_all(config):
            name = plugin.found.name
            ask = partial(_ask, plugin, Needs(f"[plugins.{name}]", reasons))
            run_plugin_code(ask, f"plugin {name!r}: {NEEDED_PERMISSIONS} failed", plugin.found)
    return reasons


def _ask(plugin: Prepared, needs: Needs) -> None:
    """Call the plugin's hook `needed_permissions`, if it has one, without an instance."""
    for attribute in dir(plugin.definition):
        options = hook_options(inspect.getattr_static(plugin.definition, attribute))
        if options is not None and (options["specname"] or attribute) == NEEDED_PERMISSIONS:
            hook = keyword_caller(NEEDED_PERMISSIONS, getattr(plugin.definition, attribute))
            hook(needs=needs, settings=plugin.settings)

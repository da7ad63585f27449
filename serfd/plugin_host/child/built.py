"""`Built`: what a plugin's own process tells the daemon of the instance that it has made."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from serfd.agent.view.catalog import ServiceRule
from serfd.plugin_host.api.named_events import NamedEvents


class Built(NamedTuple):
    """Most fields are those of `LoadedPlugin`, or of the plugin's agent."""

    hook_options: Mapping[str, Mapping[str, Any]]
    """The options of `@hookimpl`, by hook."""
    named_events: NamedEvents
    warnings: list[str]
    service_rules: tuple[ServiceRule, ...]
    reads: list[str]
    keeps_in_step: bool
    needs_process: bool

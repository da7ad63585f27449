"""The `LoadedPlugin` that stands, in the daemon, for a plugin in its own process.

The host needs one to know the hooks and to order the calls.
"""

from collections.abc import Mapping
from typing import Any

from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.plugin_host.api.specs import hookimpl
from serfd.plugin_host.child.built import Built
from serfd.plugin_host.child.supervisor import Child
from serfd.plugin_host.loading.building import LoadedPlugin
from serfd.plugin_host.loading.hooks import hooks_of


async def build_in(child: Child, agent: PluginAgent, *, blocking: bool) -> LoadedPlugin:
    """Let the process make the instance; return what stands for it. Raises ConfigError.

    The process ends here if the plugin only declares permissions.
    """
    built: Built = await child.build(blocking=blocking)
    # What the plugin has declared in the child is copied to its agent in the daemon.
    agent.service_rules = built.service_rules
    agent.reads = built.reads
    if not built.needs_process:
        child.discard()
    found = child.found
    stubs = _HookStubs(built.hook_options)
    return LoadedPlugin(
        name=found.name,
        source=found.source,
        found=found,
        table=child.table,
        settings=None,  # like the module, they exist only in the plugin's process
        setting_names=child.setting_names,
        options=child.options,
        agent=agent,
        definition=_HookStubs,
        plugin=stubs,
        hooks=hooks_of(stubs, found.name),
        module=None,
        warnings=built.warnings,
        is_bundled=found.is_bundled,
        child=child if built.needs_process else None,
        keeps_in_step=built.keeps_in_step,
        named_events=built.named_events,
    )


class _HookStubs:
    """Has a plugin's hooks as empty functions, from which pluggy learns their order.

    They are never called: the plugin's process fires the real hooks with a manager of its own.
    """

    def __init__(self, options: Mapping[str, Mapping[str, Any]]) -> None:
        for hook, given in options.items():
            mark = hookimpl(tryfirst=given["tryfirst"], trylast=given["trylast"])
            setattr(self, hook, mark(lambda: None))

    def __dir__(self) -> list[str]:
        """List only the hooks, because pluggy examines each name."""
        return list(vars(self))

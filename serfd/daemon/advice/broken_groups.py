"""For `--check`: finds the resources whose `follows` cannot work, and which would never run.

With the setting `follows`, a resource runs wherever another one runs. Both must be in the same
process.
"""

from collections.abc import Iterator, Mapping, Sequence

from msgspec import Struct, structs

from serfd.config.settings import Config
from serfd.features.failover.resources.groups import Groups, NoLeaderError
from serfd.plugin_host.loader import LoadedPlugin, prepare_all

# Failover takes 3 MiB, which a configuration without resources does not need.
lazy from serfd.features.failover.resources.settings import ResourceSettings


class _Resource(Struct):
    plugin: str
    name: str
    follows: str
    process: str
    """The name of its plugin if that has its own process; empty for the daemon."""


def broken_groups(config: Config, plugins: Sequence[LoadedPlugin]) -> Iterator[str]:
    """Yield a warning for each resource that will not find the resource that it follows."""
    resources = [resource for plugin in plugins for resource in _resources_of(plugin, config)]
    # A user's plugin may create resources that its settings do not show.
    knows_all = all(plugin.is_bundled or plugin.child is not None for plugin in plugins)
    remedy = ""
    if any(plugin.child is not None and not plugin.is_bundled for plugin in plugins):
        remedy = "; if a plugin of yours has that resource, set own_process = false in its table"
    for follower in (resource for resource in resources if resource.follows):
        what = f"[plugins.{follower.plugin}] {follower.name} will never run"
        try:
            leader = _followed_by(follower, [r for r in resources if r.process == follower.process])
        except NoLeaderError as error:
            try:
                leader = _followed_by(follower, resources)
            except NoLeaderError:
                if knows_all:
                    yield f"{what}: {error}{remedy}"
                continue
            own_processes = sorted({follower.process, leader.process} - {""})
            if leader.process != follower.process:
                tables = " and ".join(f"[plugins.{name}]" for name in own_processes)
                yield (
                    f"{what}: it follows {leader.name}, which is in another process; "
                    f"set own_process = false in {tables}"
                )


def _followed_by(follower: _Resource, resources: list[_Resource]) -> _Resource:
    groups: Groups[_Resource] = Groups()
    groups.resources = resources
    return groups.followed_by(follower)


def _resources_of(plugin: LoadedPlugin, config: Config) -> Iterator[_Resource]:
    settings: Struct | None = plugin.settings
    if plugin.child is not None and plugin.is_bundled:
        # The typed settings are in the other process. A bundled plugin is safe to import here.
        alone = {plugin.name: config.plugins.get(plugin.name, {})}
        only = structs.replace(config, plugins=alone, event_handlers=[], drop_in_dir="")
        [prepared] = prepare_all(only)
        settings = prepared.settings
    process = "" if plugin.child is None else plugin.name
    for value in () if settings is None else structs.astuple(settings):
        for name, table in value.items() if isinstance(value, Mapping) else ():
            if hasattr(table, "follows") and _is_resource(table):
                yield _Resource(plugin.name, name, table.follows, process)


def _is_resource(table: object) -> bool:
    return isinstance(table, ResourceSettings)

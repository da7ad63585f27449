"""Describes what a reload has done with each plugin."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Literal

from serfd.base.problems import PluginChange, printable
from serfd.plugin_host.delivery.runner import PluginRunner
from serfd.plugin_host.loading.building import LoadedPlugin


def changes_between(
    before: Mapping[str, LoadedPlugin],
    after: Sequence[LoadedPlugin],
) -> Iterator[PluginChange]:
    """Yield the plugins that run after a reload, in order, and then those that it has removed."""
    for new in after:
        change = _change(before.get(new.name), new)
        notes = [*map(printable, new.warnings)]
        yield PluginChange(new.name, change, list(new.hooks), notes, new.keeps_in_step)
    names = {plugin.name for plugin in after}
    for name in before:
        if name not in names:
            yield PluginChange(name, "removed")


async def stop_and_record_failure(
    runner: PluginRunner, limit: float, failures: dict[str, str]
) -> None:
    """Stop a plugin within `limit` seconds; if it fails meanwhile, note why under its name."""
    before = runner.stats()
    await runner.stop(limit)
    after = runner.stats()
    if (after.errors, after.timeouts) != (before.errors, before.timeouts):
        failures[after.name] = after.last_error


def _change(
    old: LoadedPlugin | None, new: LoadedPlugin
) -> Literal["loaded", "replaced", "reconfigured", "unchanged"]:
    if old is None:
        return "loaded"
    if old.plugin is not new.plugin:
        return "replaced"
    return "unchanged" if old.table == new.table else "reconfigured"

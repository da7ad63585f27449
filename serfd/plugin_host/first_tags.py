"""`FirstTags`: sets the tags that plugins return from their hook `first_tags`.

`PluginHost` calls it before the node gossips, and at a reload for new or changed plugins. The
failure of a drop-in stops neither start nor reload.
"""

from collections.abc import Callable, Mapping, Sequence

from serfd.agent.agent import Agent
from serfd.base.errors import CommandError, ConfigError, SerfdError
from serfd.events import HEALTH_TAG
from serfd.plugin_host.loader import is_signal
from serfd.plugin_host.loading.building import (
    FIRST_TAGS,
    LoadedPlugin,
    first_tags_of,
    in_call_order,
)


class FirstTags:
    """Remembers each plugin's last result, so that a reload changes only what differs from it.

    A plugin that begins with `state=warming` and later sets `state=ready` thus stays ready, while a
    tag that announces a setting follows that setting.
    """

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._last_tags_by_plugin: dict[str, Mapping[str, str]] = {}
        """Empty for a plugin without the hook."""
        self.drop_in_answered: Callable[[LoadedPlugin, str], None] = lambda plugin, why: None
        """Gets each drop-in that was asked, and why it has failed; empty if it has not."""

    async def set(self, plugins: Sequence[LoadedPlugin], *, blocking: bool) -> None:
        """Ask these plugins for tags, and change them all together.

        Raises ConfigError or UnavailableError, and changes nothing, if a hook fails or the tags are
        too long. A plugin of `drop_in_dir` is passed over instead, and keeps its last result.
        """
        # A bundled plugin that has run keeps its tags up to date by itself.
        asked = [
            plugin
            for plugin in plugins
            if not (plugin.is_bundled and plugin.name in self._last_tags_by_plugin)
        ]
        results: dict[str, Mapping[str, str]] = {plugin.name: {} for plugin in asked}
        tags: dict[str, str] = {}
        for plugin in in_call_order(asked, FIRST_TAGS):
            name = plugin.name
            why = ""
            try:
                results[name] = await self._ask(plugin, blocking=blocking)
                merged = {**tags, **self._tags_to_set(name, results[name])}
                self._check(name, merged, delete=self._abandoned_tags(results))
                tags = merged
            except SerfdError as error:
                if not plugin.found.is_drop_in or is_signal(error):
                    raise
                why = str(error)
                del results[name]
            if plugin.found.is_drop_in:
                self.drop_in_answered(plugin, why)
        delete = self._abandoned_tags(results)
        self._last_tags_by_plugin |= results
        if tags or delete:
            # The tags take effect at once, and the result is not awaited. They are not stored
            # first, because a node must be able to turn critical even on a full disk. A failure to
            # write the tags file is reported as a problem elsewhere, and so is dropped here.
            updated = self._agent.update_tags(tags, delete=delete, store_first=False)
            _ = updated.addErrback(lambda failure: failure.trap(CommandError))

    def forget(self, plugin: str) -> None:
        """Forget the result of a plugin that was removed. Its tags stay."""
        self._last_tags_by_plugin.pop(plugin, None)

    def _check(self, plugin: str, tags: Mapping[str, str], *, delete: Sequence[str]) -> None:
        try:
            self._agent.check_tags(tags, delete=delete)
        except CommandError as error:
            raise ConfigError(f"plugin {plugin!r}: {FIRST_TAGS}: {error}") from None

    async def _ask(self, plugin: LoadedPlugin, *, blocking: bool) -> dict[str, str]:
        if plugin.child is not None:
            return dict(await plugin.child.first_tags(blocking=blocking))
        return dict(first_tags_of(plugin))

    def _tags_to_set(self, plugin: str, result: Mapping[str, str]) -> Mapping[str, str]:
        """Return the tags of a result that are to be set.

        After a plugin's first result, those are the tags that differ from its last one. `health` is
        then left out: from this hook it means "not checked yet", which is no longer true.
        """
        last = self._last_tags_by_plugin.get(plugin)
        if last is None:
            return result
        return {k: value for k, value in result.items() if k != HEALTH_TAG and last.get(k) != value}

    def _abandoned_tags(self, results: dict[str, Mapping[str, str]]) -> list[str]:
        """Return the tags that no plugin returns any longer, unless somebody has changed them."""
        kept = {HEALTH_TAG}.union(*(self._last_tags_by_plugin | results).values())
        return [
            tag
            for plugin in results
            for tag, value in self._last_tags_by_plugin.get(plugin, {}).items()
            if tag not in kept and self._agent.tags.get(tag) == value
        ]

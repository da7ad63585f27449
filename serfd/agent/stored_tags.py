"""`StoredTags`: changes this node's tags, and keeps the tags file in step with them."""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from twisted.internet.defer import Deferred

from serfd.agent.tag_changes import to_set_and_delete
from serfd.base.errors import CommandError
from serfd.system.storage.state_file import StateFile
from serfd.system.storage.tags_file import encode_tags_file
from serfd.system.waiters import gathered, shielded
lazy from serfd.protocol.serf.node import Node

_Change = dict[str, str | None]
"""The new value of each tag that it names; None deletes the tag."""

_OUT_OF_SERVICE_RANKS = {"critical": 1, "maint": 2}
"""The values of the tag `health` that take a node out of service, and how firmly."""


class StoredTags:
    """Stores a change before it gossips it, so that a change that fails has had no effect.

    The exception is an urgent change, which takes the node out of service or only deletes tags. It
    is gossiped first, because a disk that is full or hangs must not hold it back.
    """

    def __init__(
        self,
        node: "Node",
        path: Path | None,
        *,
        announce: Callable[[Mapping[str, str], Sequence[str]], Deferred[None]],
        unstored: Callable[[], Collection[str]],
        state_file: Callable[..., StateFile],
    ) -> None:
        """`announce` sets and deletes tags in the protocol. The file omits the `unstored` tags."""
        self._node = node
        self._has_file = path is not None
        self._announce = announce
        self._unstored = unstored
        self._unwritten_changes: dict[object, _Change] = {}
        self.file = state_file(path, self._as_stored, encode=encode_tags_file)

    def update(
        self, tags: Mapping[str, str], delete: Sequence[str], *, store_first: bool
    ) -> Deferred[None]:
        """Delete and set tags; fires when that is gossiped and stored.

        Without `store_first`, any change is gossiped first. See `RunningNode.update_tags`.
        """
        if not self._has_file:
            return self._announce(tags, delete)
        change: _Change = {**dict.fromkeys(delete), **tags}
        if store_first and not _is_urgent(self._planned_tags(), change):
            work = self._store_and_announce(change)
        else:
            work = self._announce_and_store(change)
        # A caller who cancels must not stop the change halfway.
        return shielded(Deferred.fromCoroutine(work))

    # Steps.

    def _planned_tags(self) -> dict[str, str]:
        """Return the tags as they will be if all waiting changes are stored."""
        return _changed(self._node.tags, self._all_unwritten())

    def _all_unwritten(self) -> _Change:
        return {
            tag: value for tags in self._unwritten_changes.values() for tag, value in tags.items()
        }

    def _as_stored(self) -> dict[str, str]:
        """Return what the file should contain: the planned tags without the unstored ones."""
        planned = self._planned_tags()
        with suppress(CommandError):  # a waiting change of `health` may displace other tags
            planned = self._tags_after(self._all_unwritten())
        return _changed(planned, dict.fromkeys(self._unstored()))

    def _tags_after(self, change: _Change) -> dict[str, str]:
        """Raises CommandError if they would be too long."""
        tags, delete = to_set_and_delete(change)
        return self._node.tags_after(tags, delete=delete)

    async def _store_and_announce(self, change: _Change) -> None:
        self._tags_after(self._all_unwritten() | change)
        key = object()
        self._unwritten_changes[key] = change
        error = await self.file.save_in_time()
        del self._unwritten_changes[key]
        try:
            if error:
                raise CommandError(f"the tags are unchanged: {error}")
            self._tags_after(change)  # a change that did not wait may have taken the room
        except CommandError:
            self.file.save_soon()  # the file has the change, or gets it when a hanging write ends
            raise
        await self._announce(*to_set_and_delete(change))

    async def _announce_and_store(self, change: _Change) -> None:
        self._tags_after(change)
        # The later change wins: `role` is set and waits for the disk, then `role` is deleted.
        for earlier in self._unwritten_changes.values():
            for tag in change:
                earlier.pop(tag, None)
        announced = self._announce(*to_set_and_delete(change))
        await gathered([announced, self.file.commit()])


def _is_urgent(before: Mapping[str, str], change: _Change) -> bool:
    """Whether a change takes the node further out of service, or else only deletes tags."""
    after = _changed(before, change)
    was, will_be = (
        _OUT_OF_SERVICE_RANKS.get(tags.get("health", ""), 0) for tags in (before, after)
    )
    return will_be > was or (will_be == was and after.items() < before.items())


def _changed(tags: Mapping[str, str], change: _Change) -> dict[str, str]:
    return to_set_and_delete({**tags, **change})[0]

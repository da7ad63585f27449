"""`KeptTags`: lets the tags that RPC clients have set or deleted outlast a restart of serfd."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from msgspec import Struct
from twisted.internet.defer import Deferred

from serfd.agent.tag_changes import to_set_and_delete
from serfd.system.storage.state_file import StateFile

FILE = "changed-tags.json"


class _Change(Struct):
    """What a client has made of a tag. None stands for no such tag."""

    configured: str | None
    value: str | None


class _Stored(Struct):
    boot: str
    tags: dict[str, _Change]


class KeptTags:
    """Keeps a client's change until the host reboots, or something else changes that tag.

    A reboot ends all changes, because a host that was promoted with a tag must not return from a
    power cut as a second primary. The file has no more tags than the node and its configuration.
    """

    def __init__(self, state_dir: str, boot_id: str, state_file: Callable[..., StateFile]) -> None:
        """Without `state_dir`, or if the boot cannot be told from the next, nothing is stored."""
        self._boot = boot_id if state_dir else ""
        path = Path(state_dir, FILE) if self._boot else None
        self._changes: dict[str, _Change] = {}
        self.file = state_file(path, lambda: _Stored(self._boot, self._changes))
        self.configured: Mapping[str, str] = {}
        """The tags of the current configuration."""

    def resume(self, configured: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
        """Read the file; return the tags to set and to delete. An edited tag is not among them."""
        self.configured = configured
        stored = self.file.read(_Stored)
        if stored is not None and stored.boot == self._boot:
            self._changes = stored.tags
        changes = self._changes.items()
        self.forget([tag for tag, change in changes if change.configured != configured.get(tag)])
        return to_set_and_delete({tag: change.value for tag, change in changes})

    def store(self, tags: Mapping[str, str], deleted: Sequence[str]) -> Deferred[str]:
        """Store a client's change. Fires when that is done, or has failed and is a problem."""
        values: dict[str, str | None] = {**dict.fromkeys(deleted), **tags}
        for tag, value in values.items():
            configured = self.configured.get(tag)
            if value == configured:
                self._changes.pop(tag, None)
            else:
                self._changes[tag] = _Change(configured, value)
        return self.file.save_in_time()

    def forget(self, tags: Iterable[str]) -> None:
        """End the changes of these tags."""
        for tag in self._changes.keys() & tags:
            del self._changes[tag]
            self.file.save_soon()

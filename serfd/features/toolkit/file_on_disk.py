"""`FileOnDisk`: replaces a generated file safely, and notices when another program has changed it.

New content is written beside the file, checked there, and renamed into place, so that no reader
sees half of it. Where a rename is impossible or would change the owner, the file is overwritten.

Two hidden files may lie beside the file NAME of the plugin PLUGIN:

- `.NAME.serfd-PLUGIN.tmp` has the new content until the rename.
- `.NAME.serfd-PLUGIN.reload-due` is the marker.
"""

import os
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Literal, NamedTuple

from twisted.internet.defer import Deferred, ensureDeferred, succeed

from serfd.features.toolkit.file_settings import FileSettings
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.system.handlers.file_commands import NEW, helper_file
from serfd.system.storage import atomic_file
from serfd.system.storage.disk_deadline import DiskDeadline
from serfd.system.storage.writer import eagerly


class _ReloadEdit(NamedTuple):
    """Hashes of the file's content before and after its `reload` command, which may change it.

    A hash is None if the file could not be read.
    """

    before: int | None
    after: int | None


class FileOnDisk:
    """The disk's side of one generated file. It reads and writes only in the plugin's threads."""

    def __init__(
        self, agent: PluginAgent, target: Callable[[], str], report_hanging: Callable[[str], None]
    ) -> None:
        """`target` returns the file's path as the settings have it now; a reload may change it.

        `report_hanging` is told why when the disk begins to hang, and "" when it works again.
        """
        self._agent = agent
        self._target = target
        self._deadline = DiskDeadline(agent.reactor, report_hanging)
        self._rendered_hash: int | None = None
        self._reload_edit: _ReloadEdit | None = None
        """How the last successful `reload` command changed the file; None once the file is
        rewritten."""

    # What is there.

    def find(self) -> Deferred[tuple[str, bool]]:
        """Return the file's real path, behind any links, and whether the file has any content."""
        return self._in_thread(_found, self._target())

    def content(self) -> Deferred[bytes | None]:
        """Return the file's content; None if there is no file. Fails with OSError."""
        return self._in_thread(content_of, self._target())

    def content_hash(self, target: str) -> Deferred[int | None]:
        """Return a hash of the content of the file `target`, for `finish_reload`."""
        return self._in_thread(_content_hash, target)

    def has_only_lines_of(self, template: str) -> Deferred[bool]:
        """Return whether each line of the file is also a line of the file `template`."""
        return self._in_thread(_has_only_lines_of, self._target(), template)

    # What should be there.

    @property
    def was_rendered(self) -> bool:
        """Whether the right content is known."""
        return self._rendered_hash is not None

    def remember_rendering(self, content: bytes) -> bool:
        """Note what has been rendered; return whether it differs from the rendering before."""
        is_new = hash(content) != self._rendered_hash
        self._rendered_hash = hash(content)
        return is_new

    def is_up_to_date(self, *, old: bytes | None, new: bytes) -> bool:
        """Whether the content `old` is `new`, or what the `reload` command has made of `new`."""
        return new == old or self._unedited(hash(old)) == hash(new)

    async def is_damaged(self) -> bool:
        """Return whether the file differs from what was last rendered."""
        return self._unedited(await self.content_hash(self._target())) != self._rendered_hash

    def is_damaged_unless_hanging(self) -> Deferred[bool]:
        """Like `is_damaged`, but fail with OSError instead of waiting for a disk that hangs."""
        return self._deadline.wait(lambda: ensureDeferred(self.is_damaged()))

    async def finish_reload(self, target: str, *, before: int | None) -> None:
        """Remove the marker of the file `target`, and accept what the `reload` command did to it.

        `before` is the `content_hash` from before that command.
        """
        path = await self._in_thread(os.path.realpath, target)
        await self._in_thread(_remove, self.marker_of(path))
        after = await self.content_hash(target)
        if target == self._target():
            self._reload_edit = _ReloadEdit(before, after)

    def forget_edit(self) -> None:
        """Count what the last `reload` command has done to the file as damage from now on."""
        self._reload_edit = None

    def _unedited(self, found: int | None) -> int | None:
        """Return the hash that the file would have if the reload command had left it alone."""
        if self._reload_edit is not None and found == self._reload_edit.after:
            return self._reload_edit.before
        return found

    # Replacing it.

    def marker_of(self, path: str) -> str:
        """Return the path of the marker for the file with this real path."""
        return helper_file(path, self._agent.plugin, "reload-due")

    async def install(
        self,
        settings: FileSettings,
        path: str,
        *,
        old: bytes | None,
        new: bytes,
        check: Callable[[str], Awaitable[None]],
    ) -> bool:
        """Put `new` in place at the real `path`; return False if `old` is no longer there.

        If the settings have a `check` command, `check` first gets the path of a file with the new
        content, and raises to refuse it. Raises that error or OSError.
        """
        beside = helper_file(path, self._agent.plugin, NEW)
        marker = self.marker_of(path) if settings.reload else ""
        outcome = None
        try:
            can_replace = False
            # Even with `in_place`, `check` needs a file to look at, and a missing file is created
            # by a rename.
            if settings.check or old is None or not settings.in_place:
                mode = int(settings.mode, 8)
                can_replace = await self._in_thread(
                    _write_beside, beside, path, new, mode=mode, is_required=bool(settings.check)
                )
            if settings.check:
                await check(beside)
            if settings.in_place and old is not None:
                can_replace = False
            outcome = await self._in_thread(
                _replace, path, old, new, beside if can_replace else "", marker
            )
        finally:
            removed = succeed(None)
            if outcome != "renamed":
                # `eagerly` blocks briefly for the removal. After a cancellation, the next `install`
                # may write a file with the same name at once, which a late removal would delete.
                removed = self._deadline.watch(eagerly(self._agent.in_thread)(_remove, beside))
        await removed
        if outcome == "refused":
            return False
        self.forget_edit()
        return True

    def _in_thread[T](
        self, function: Callable[..., T], *args: object, **kwargs: object
    ) -> Deferred[T]:
        """Call a function in a thread, and report while the disk hangs.

        The work waits for the real end: a write that was given up could replace a later one.
        """
        return self._deadline.watch(self._agent.in_thread(function, *args, **kwargs))


def content_of(path: str) -> bytes | None:
    """Read a file, which blocks; return None if there is none. Raises OSError."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except FileNotFoundError:
        return None


def _found(target: str) -> tuple[str, bool]:
    """Return the real path of the file and whether the file has any content."""
    path = os.path.realpath(target)
    try:
        return path, os.path.getsize(path) > 0
    except OSError:
        return path, False


def _remove(path: str) -> None:
    with suppress(OSError):
        os.unlink(path)


def _has_only_lines_of(path: str, template: str) -> bool:
    try:
        lines, fixed = ({*(content_of(file) or b"").splitlines()} for file in (path, template))
    except OSError:
        return False
    return lines <= fixed


def _content_hash(path: str) -> int | None:
    """Return a hash of the file's content (of None if it is missing); None on a read error."""
    try:
        return hash(content_of(path))
    except OSError:
        return None


def _write_beside(beside: str, path: str, content: bytes, *, mode: int, is_required: bool) -> bool:
    """Write the content to `beside` and return whether that file may replace `path`.

    It may not if it cannot have the same owner, or if it could not be created, which is an OSError
    if it `is_required`.
    """
    fd = atomic_file.create(beside, 0o600, instead_of="" if is_required else path)
    if fd is None:
        return False
    try:
        can_replace = True
        try:
            old = os.stat(path)
        except FileNotFoundError:
            os.fchmod(fd, mode)
        else:
            try:
                os.fchown(fd, old.st_uid, old.st_gid)
            except PermissionError:
                can_replace = False
            shutil.copystat(path, beside)  # permissions and SELinux labels
        atomic_file.write_synced(fd, content)
    finally:
        os.close(fd)
    return can_replace


def _replace(
    path: str, old: bytes | None, new: bytes, beside: str, marker: str
) -> Literal["renamed", "overwritten", "refused"]:
    """Replace the content of the file, by renaming `beside` if that is not empty. Raises OSError.

    Refuse, and change nothing, if the content is no longer `old`.
    """
    if content_of(path) != old:
        return "refused"
    if marker:
        with suppress(OSError):
            os.close(os.open(marker, os.O_WRONLY | os.O_CREAT, 0o600))
    if beside and atomic_file.renamed(beside, path):
        atomic_file.sync_directory(path)
        return "renamed"
    atomic_file.write_in_place(path, new)
    return "overwritten"

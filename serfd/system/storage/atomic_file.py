"""Replace a file atomically: a crash leaves either the old content or the new one.

The new content is written to a file beside the old one, which is then renamed over it. If that is
impossible, because the file itself is a mount or its directory is read-only, the file is written in
place. Only then can a crash leave it incomplete.
"""

import errno
import os
import stat
from contextlib import suppress

# Nothing can be renamed over a file that is a mount, such as /etc/hosts in a container.
_CANNOT_RENAME = (errno.EBUSY, errno.EXDEV)
# No file can be created in the directory.
_CANNOT_CREATE = (errno.EACCES, errno.EPERM, errno.EROFS)
_NEW = os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC

_state_dirs: set[str] = set()


def keep_owners_in(state_dir: str | os.PathLike[str]) -> None:
    """If this process is root's, let each file that it replaces in `state_dir` keep its owner.

    Otherwise one run by hand would take the files away from the service's user.
    """
    if os.geteuid() == 0:
        _state_dirs.add(os.path.join(os.path.realpath(state_dir), ""))


def write_atomically(file: str | os.PathLike[str], content: bytes) -> None:
    """Replace the content of the file, which only its owner may read. Links are followed.

    Raises OSError. Then the old content is still there, unless the file can only be written in
    place, or syncing the directory failed. No other file is left behind.
    The content is small and the disk local, so this blocks until the file is synced: other members
    rely on it, so a power failure must not lose it.
    """
    path = os.path.realpath(file) if os.path.islink(file) else os.fspath(file)
    beside = f"{path}.new"
    fd = create(beside, 0o600, instead_of=path)
    if fd is None:
        write_in_place(path, content)
        return
    is_renamed = False
    try:
        try:
            write_synced(fd, content)
        finally:
            os.close(fd)
        if is_renamed := renamed(beside, path):
            sync_directory(path)
        else:
            write_in_place(path, content)
    finally:
        if not is_renamed:
            with suppress(FileNotFoundError):
                os.unlink(beside)


def create(beside: str, mode: int, *, instead_of: str = "") -> int | None:
    """Create a file for appending, and return its descriptor. Raises OSError.

    Returns None if no file can be created in the directory, but the file `instead_of` exists. An
    existing file is removed first: others might have it open, or it may be a link.
    """
    try:
        with suppress(FileNotFoundError):
            os.unlink(beside)
        fd = os.open(beside, _NEW, mode)
    except OSError as error:
        if error.errno not in _CANNOT_CREATE or not os.path.exists(instead_of):
            raise
        return None
    os.fchmod(fd, mode)  # whatever the umask
    if _state_dirs and instead_of:  # last: another user's file takes a mode only with CAP_FOWNER
        _keep_owner(fd, instead_of)
    return fd


def _keep_owner(fd: int, replaced: str) -> None:
    """Give a new file the owner of the regular file in `state_dir` that it will replace."""
    with suppress(OSError):  # there is no such file, or root may not give files away
        old = os.lstat(replaced)
        if stat.S_ISREG(old.st_mode) and os.path.realpath(replaced).startswith(tuple(_state_dirs)):
            os.fchown(fd, old.st_uid, old.st_gid)


def write_all(fd: int, data: bytearray) -> None:
    """Write all of `data`, and remove from it what was written, even if OSError is raised."""
    while data:
        written = os.write(fd, data)
        del data[:written]


def write_synced(fd: int, content: bytes) -> None:
    """Write the content so that it survives a power failure. Raises OSError."""
    write_all(fd, bytearray(content))
    os.fsync(fd)


def renamed(beside: str, path: str) -> bool:
    """Rename `beside` to `path`; return False if nothing can be renamed over it. Raises OSError.

    After `sync_directory` the rename survives a power failure.
    """
    try:
        os.replace(beside, path)
    except OSError as error:
        if error.errno not in _CANNOT_RENAME:
            raise
        return False
    return True


def write_in_place(path: str, content: bytes) -> None:
    """Overwrite an existing file. Raises OSError."""
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        write_all(fd, bytearray(content))
        os.ftruncate(fd, len(content))
        os.fsync(fd)
    finally:
        os.close(fd)


def sync_directory(file: str) -> None:
    """Make a rename to this file survive a power failure. Raises OSError."""
    directory = os.open(os.path.dirname(file) or ".", os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)

"""Lets a command that only reads import and build plugins, without leaving files behind.

Such a command is often typed by root, and what root creates is unusable for the service's user.
"""

import logging
import os
import shutil
import stat
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from msgspec.structs import replace

from serfd.config.settings import Config
from serfd.plugin_host.loading.drop_ins import plugin_names

COPIED_BYTES_MAX = 16 << 20
"""The most bytes that are copied of one plugin's directory; further files are linked to."""
FREE_SHARE_MAX = 0.25
"""With `copies_large_files`, a copy may take this share of the free space, if that is more."""
COPY_ATTEMPTS = 3
"""How often a large file is copied if it changes meanwhile."""
_COMPANIONS = ("-wal", "-shm")
"""The suffixes of the files beside an open SQLite database: its write-ahead log and that log's
index. They are copied or linked with the database, because SQLite refuses a mixture."""
_STAT_BLOCK = 512
_HOLE = bytes(64 << 10)
_NO_BYTECODE = "PYTHONDONTWRITEBYTECODE"

log = logging.getLogger("serfd.hooks.host")


@contextmanager
def no_bytecode() -> Iterator[None]:
    """Keep imports from writing `__pycache__`, in this process and in those that it starts."""
    with ExitStack() as undo:
        undo.callback(setattr, sys, "dont_write_bytecode", sys.dont_write_bytecode)
        sys.dont_write_bytecode = True
        if _NO_BYTECODE not in os.environ:
            undo.callback(os.environ.pop, _NO_BYTECODE, None)
            os.environ[_NO_BYTECODE] = "1"
        yield


@contextmanager
def scratch_state(
    config: Config, default: str = "", *, copies_large_files: bool = False
) -> Iterator[Config]:
    """Yield the configuration with a temporary `state_dir`, which is deleted afterwards.

    That directory has a copy of each plugin's own, so an `__init__` can read and write its files.
    `default` is the directory that the daemon gets if its configuration names none.

    A write to a file that is only linked changes the daemon's data. `copies_large_files` prevents
    that as far as there is room. A check before a reload need not take that time, because the
    reload runs `__init__` on the real files anyway.
    """
    state_dir = config.state_dir or default
    if not state_dir:
        yield config
        return
    try:
        scratch = tempfile.TemporaryDirectory(prefix="serfd-", ignore_cleanup_errors=True)
    except OSError:  # no directory is writable, as in a read-only container
        yield config
        return
    with scratch as root:
        for name in plugin_names(config):
            room = COPIED_BYTES_MAX
            if copies_large_files:
                room = max(room, int(FREE_SHARE_MAX * shutil.disk_usage(root).free))
            linked = _copy(os.path.join(state_dir, name), os.path.join(root, name), room)
            if linked and copies_large_files:
                log.info(
                    "plugin %s: %s is too large or too busy to copy; __init__ gets the real file",
                    name,
                    linked[0],
                )
        yield replace(config, state_dir=root)


def _copy(source: str, target: str, room: int) -> list[str]:
    """Copy what can be read of a directory, in which a running daemon may be deleting files.

    Return the large files that are only linked: they exceed `room` bytes, or are being written.
    """
    linked: list[str] = []
    copied = 0
    # The smallest come first, so that downloads do not take the room of a database beside them.
    for size, originals in sorted(_file_groups(source)):
        main_file = originals[0]
        files = {path: os.path.join(target, os.path.relpath(path, source)) for path in originals}
        total = copied + size
        with suppress(OSError):
            os.makedirs(os.path.dirname(files[main_file]), exist_ok=True)
            if os.path.isfile(main_file) and total <= room:
                if total <= COPIED_BYTES_MAX:
                    _copy_files(files)
                    copied = total
                    continue
                if _copy_at_rest(main_file, files):
                    copied = total
                    continue
            if total > COPIED_BYTES_MAX:
                linked.append(main_file)
            for real_file, link in files.items():
                os.symlink(os.path.abspath(real_file), link)
    # This adds the symbolic links, the empty directories, and the modes of all directories.
    with suppress(OSError):
        shutil.copytree(
            source, target, symlinks=True, copy_function=lambda *_: None, dirs_exist_ok=True
        )
    return linked


def _file_groups(folder: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the bytes and the paths of each file below a folder together with its companions."""
    for parent, _, names in os.walk(folder):
        for name in names:
            path = os.path.join(parent, name)
            if os.path.islink(path) or _is_companion(path):
                continue
            with suppress(OSError):  # the daemon has deleted it
                sizes = {path: os.path.getsize(path)}
                for suffix in _COMPANIONS:
                    with suppress(OSError):  # most files have none
                        status = os.lstat(path + suffix)
                        if stat.S_ISREG(status.st_mode):
                            sizes[path + suffix] = status.st_size
                yield sum(sizes.values()), list(sizes)


def _is_companion(path: str) -> bool:
    """Return whether a file belongs to a database beside it, and is handled with that."""
    database, dash, ending = path.rpartition("-")
    is_named_so = dash + ending in _COMPANIONS
    return is_named_so and os.path.isfile(database) and not os.path.islink(database)


def _copy_files(files: dict[str, str]) -> None:
    for original, copy in files.items():
        with suppress(FileNotFoundError):  # the companions vanish when a database is closed
            status = os.stat(original)
            if status.st_size - status.st_blocks * _STAT_BLOCK > len(_HOLE):
                _copy_sparse(original, copy)
            else:
                shutil.copy2(original, copy)


def _copy_sparse(original: str, copy: str) -> None:
    """Copy a file with its holes, which `shutil` would fill with zeros."""
    with open(original, "rb") as source, open(copy, "wb") as target:
        while block := source.read(len(_HOLE)):
            if block == _HOLE:
                target.seek(len(block), os.SEEK_CUR)
            else:
                target.write(block)
        target.truncate()
    shutil.copystat(original, copy)


def _copy_at_rest(main_file: str, files: dict[str, str]) -> bool:
    """Copy `files` while nobody writes to `main_file`; if that fails, leave none and return False.

    A torn copy of a database would fail the check, whereas a link shares the writer's locks. Its
    write-ahead log may grow meanwhile, since SQLite ignores an incomplete transaction at the end.
    """
    for _ in range(COPY_ATTEMPTS):
        written_at = os.stat(main_file).st_mtime_ns
        _copy_files(files)
        if os.stat(main_file).st_mtime_ns == written_at:
            return True
        for copy in files.values():
            with suppress(FileNotFoundError):
                os.remove(copy)
    return False

"""Finds the files in a plugin's folder, and tells whether a user has changed them.

A reload imports a plugin again if the version of its folder has changed. That number is a hash of
the stamps of its modules and of its other files, the data files. A *stamp* is a hash of a file's
content if that was read, and otherwise of its size and the time of its last change.
"""

import logging
import os
import re
import stat
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice
from pathlib import Path

from serfd.base.user_files import is_litter

ENTRIES_MAX = 20_000
"""The most files and directories of a plugin's folder that are examined; the deepest come last."""
COMPARED_SIZE_MAX = 1 << 20
"""The most bytes of a data file whose content is compared. Of a larger one, it is size and time."""
COMPARED_TOTAL_MAX = 32 << 20
"""The most bytes of all such files in one plugin's folder; of the deepest, it is size and time."""

_IGNORED_FILE = re.compile(r".*(~|\.pyc|\.sw[nop])|#.*#|\.DS_Store|\.coverage", re.S)
_IGNORED_FOLDER = re.compile(r"\..*|__pycache__", re.S)
_IGNORED_IF_CONTAINS = ("pyvenv.cfg", "conda-meta", "CACHEDIR.TAG")
"""The marks of virtual environments and of caches."""

log = logging.getLogger("serfd.hooks.loader")


def entries_of(folder: Path) -> tuple[list[Path], list[Path]]:
    """Return what belongs to a plugin in its folder and behind the links there. Raises OSError.

    The second list has the directories that were left out, such as virtual environments.
    """
    ignored: list[Path] = []
    entries = list(islice(_walk(folder, ignored), ENTRIES_MAX + 1))
    if len(entries) > ENTRIES_MAX:
        log.warning(
            "%s has more than %d files; a reload misses changes of %s and those after it",
            folder,
            ENTRIES_MAX,
            entries.pop(),
        )
    return entries, ignored


def stamps_of(paths: Iterable[Path]) -> dict[str, int]:
    """Return the stamp of each of a plugin's data files, by its path."""
    stamps = {}
    room = COMPARED_TOTAL_MAX
    for path in paths:
        stamp = 0
        with suppress(OSError):
            status = path.stat()
            if stat.S_ISREG(status.st_mode):
                stamp = hash((status.st_size, status.st_mtime_ns))
                if status.st_size <= min(COMPARED_SIZE_MAX, room):
                    room -= status.st_size
                    with path.open("rb") as file:
                        stamp = hash(file.read(status.st_size))
        stamps[str(path)] = stamp
    return stamps


def libraries_hash(folders: Iterable[str]) -> int:
    """Return a number that changes with the modules below these folders; 0 if there is none."""
    total = 0
    for folder, _, names in islice(chain.from_iterable(map(os.walk, folders)), ENTRIES_MAX):
        for path in (os.path.join(folder, name) for name in names if name.endswith((".py", ".so"))):
            with suppress(OSError):
                status = os.stat(path)
                total += hash((path, status.st_size, status.st_mtime_ns))
    return total


def _walk(folder: Path, ignored: list[Path]) -> Iterator[Path]:
    """Yield a folder's entries, the deepest last, and add the skipped directories to `ignored`."""
    folders = [folder]
    visited = {os.path.realpath(folder)}
    for current in folders:
        names: list[str] = []
        with suppress(PermissionError, FileNotFoundError):  # closed to the plugin too, or removed
            names = sorted(os.listdir(current))
        if current != folder and not set(names).isdisjoint(_IGNORED_IF_CONTAINS):
            ignored.append(current)
            continue
        for path in (current / name for name in names if not is_litter(name)):
            if not os.path.isdir(path):
                if not _IGNORED_FILE.fullmatch(path.name):
                    yield path
            elif _IGNORED_FOLDER.fullmatch(path.name):
                ignored.append(path)
            elif (real := os.path.realpath(path)) not in visited:
                visited.add(real)
                folders.append(path)
                yield path

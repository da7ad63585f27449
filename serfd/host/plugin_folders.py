"""Finds the files in a plugin's folder, and tells whether a user has changed them."""

import logging
import os
import re
import stat
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path

from serfd.host import own_writes
from serfd.user_files import is_litter

ENTRIES_MAX = 20_000
"""The most files and directories of a plugin's folder that are examined; the deepest come last."""
COMPARED_SIZE_MAX = 1 << 20
"""The most bytes of a data file whose content is compared. Of a larger one, it is size and time."""

_IGNORED_FILE = re.compile(r".*(~|\.pyc|\.sw[nop])|#.*#|\.DS_Store|\.coverage", re.S)
_IGNORED_FOLDER = re.compile(r"\..*|__pycache__", re.S)
_IGNORED_IF_CONTAINS = ("pyvenv.cfg", "conda-meta", "CACHEDIR.TAG")
"""The marks of virtual environments and of caches."""

log = logging.getLogger("serfd.hooks.loader")


@dataclass
class _Seen:
    """A folder as it was last examined."""

    files: Mapping[str, int]
    """A hash of each file, by its path."""
    version: int
    outdated: set[str] = field(default_factory=set)
    """The modules that were imported by their absolute names, and whose files have changed."""


_seen: dict[Path, _Seen] = {}


def entries_of(folder: Path) -> list[Path]:
    """Return what belongs to a plugin in its folder and behind the links there. Raises OSError."""
    entries = list(islice(_walk(folder), ENTRIES_MAX + 1))
    if len(entries) > ENTRIES_MAX:
        log.warning(
            "%s has more than %d files; a reload misses changes of %s and those after it",
            folder,
            ENTRIES_MAX,
            entries.pop(),
        )
    return entries


def data_hash(path: Path) -> int:
    """Return a number that changes with a file's content; 0 if it is no readable, regular file."""
    with suppress(OSError):
        status = path.stat()
        if stat.S_ISREG(status.st_mode):
            if status.st_size > COMPARED_SIZE_MAX:
                return hash((status.st_size, status.st_mtime_ns))
            with path.open("rb") as file:
                return hash((file.read(status.st_size),))
    return 0


def version_of(folder: Path, files: Mapping[str, int]) -> int:
    """Return a number that changes with the hashes of a folder's files.

    It stays if only data files have changed that a plugin has written. Those cannot simply be left
    out of the number, because serfd learns of them only after the plugin was loaded.
    """
    version = hash(frozenset(files.items()))
    seen = _seen.setdefault(folder, _Seen(files, version))
    changed = {path for path, _ in files.items() ^ seen.files.items()}
    seen.files = files
    if any(path.endswith(".py") or not own_writes.is_written(path) for path in changed):
        seen.version = version
        seen.outdated.update(_absolute_imports({os.path.realpath(path) for path in changed}))
    return seen.version


def outdated_modules(folder: Path) -> list[str]:
    """Return a warning for each module of a folder whose changes this process cannot apply."""
    return [
        f"the module {name} has changed, but keeps its old code until serfd restarts, because it "
        "was imported by its absolute name; use `from . import`, or set own_process = true"
        for name in sorted(_seen[folder].outdated if folder in _seen else ())
    ]


def _walk(folder: Path) -> Iterator[Path]:
    folders, visited = [folder], {os.path.realpath(folder)}
    for current in folders:
        names: list[str] = []
        with suppress(PermissionError, FileNotFoundError):  # closed to the plugin too, or removed
            names = sorted(os.listdir(current))
        if current != folder and not set(names).isdisjoint(_IGNORED_IF_CONTAINS):
            continue
        for path in (current / name for name in names if not is_litter(name)):
            if not os.path.isdir(path):
                if not _IGNORED_FILE.fullmatch(path.name):
                    yield path
            elif not _IGNORED_FOLDER.fullmatch(path.name):
                real = os.path.realpath(path)
                if real not in visited:
                    visited.add(real)
                    folders.append(path)
                    yield path


def _absolute_imports(files: set[str]) -> Iterator[str]:
    """Yield the modules from these files, except those that a new version of a plugin replaces."""
    names = {os.path.basename(each) for each in files}
    for name, module in list(sys.modules.items()):
        file = str(getattr(module, "__dict__", {}).get("__file__"))
        is_absolute = not name.startswith("serfd_plugin_")
        if is_absolute and os.path.basename(file) in names and os.path.realpath(file) in files:
            yield name

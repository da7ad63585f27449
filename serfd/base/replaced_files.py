"""Keeps a running serfd on its own code after an upgrade has replaced its files.

serfd imports much of its code at the first use, and a module of the next release would not fit the
modules that already run. So a process maps the files of the others at its start. A mapping costs
no memory until it is read, and keeps the old content, because dpkg and pip put new files in place
of the old ones instead of writing to them.

A new process and a bundled plugin need the files on disk. They ask `are_replaced`, and refuse.
"""

import mmap
import os
import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from types import CodeType, ModuleType

import serfd

RESTART = "serfd's files have been replaced by another version; restart serfd"

_FOLDER = os.path.dirname(os.path.abspath(serfd.__file__))
_VERSION_FILE = os.path.join(_FOLDER, "__init__.py")

type _Stamp = tuple[int, int]
"""A file's inode, and the time of its last write."""


def hold_code() -> None:
    """Keep the code that is installed now for all later imports of this process and its forks."""
    global _held
    if _held is None:
        _held = _HeldCode()
        sys.meta_path.insert(0, _held)


def are_replaced() -> bool:
    """Whether the files on disk are no longer those that `hold_code` has found."""
    return _held is not None and _held.is_replaced()


class _HeldCode:
    """The import system's finder for the modules of serfd."""

    def __init__(self) -> None:
        self._stamp = _stamp_of(_VERSION_FILE)
        files = list(_source_files())
        self._fingerprint = _fingerprint_of(files)
        self._loaders = {
            name: _HeldFile(name, file.path)
            for name, file in files
            if name not in sys.modules and file.stat().st_size  # an empty file cannot be mapped
        }

    def is_replaced(self) -> bool:
        stamp = _stamp_of(_VERSION_FILE)
        if stamp == self._stamp:
            return False
        # Installing the same code again is no upgrade. pip does so whenever it adds an extra.
        try:
            is_same = _fingerprint_of(list(_source_files())) == self._fingerprint
        except OSError:  # the files are being replaced right now, or are gone
            return True
        if is_same:
            self._stamp = stamp
        return not is_same

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        loader = self._loaders.get(name)
        if loader is None or not self.is_replaced():
            return None
        return spec_from_file_location(name, loader.path, loader=loader)  # type: ignore[arg-type]


class _HeldFile(SourceFileLoader):
    """Loads a module from the content that its file had when this object was made."""

    def __init__(self, name: str, path: str) -> None:
        super().__init__(name, path)
        with open(path, "rb", buffering=0) as file:
            self._content = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ, trackfd=False)
        self._stamp = _stamp_of(path)

    def get_code(self, fullname: str) -> CodeType:
        inode, written_at = _stamp_of(self.path)
        # `cp` writes to the mapped file itself. Reading past its new end would crash the process.
        if inode == self._stamp[0] and written_at != self._stamp[1]:
            raise ImportError(RESTART, name=fullname)
        return self.source_to_code(self._content[:], self.path)


_held: _HeldCode | None = None


def _source_files(
    folder: str = _FOLDER, package: str = "serfd"
) -> Iterator[tuple[str, os.DirEntry[str]]]:
    """Yield each module's name and file."""
    for entry in list(os.scandir(folder)):
        stem, suffix = os.path.splitext(entry.name)
        if not stem.isidentifier() or stem == "__pycache__":
            continue
        if suffix == ".py":
            yield (package if stem == "__init__" else f"{package}.{stem}"), entry
        elif not suffix and entry.is_dir():
            yield from _source_files(entry.path, f"{package}.{stem}")


def _fingerprint_of(files: Sequence[tuple[str, os.DirEntry[str]]]) -> int:
    """Return what tells two builds apart, even with one version number, without reading them."""
    with open(_VERSION_FILE, "rb") as version_file:
        version = version_file.read()
    sizes = frozenset((name, file.stat().st_size) for name, file in files)
    return hash((version, sizes))


def _stamp_of(path: str) -> _Stamp:
    """Return a file's stamp; zeros if the file is gone."""
    try:
        status = os.stat(path)
    except OSError:
        return 0, 0
    return status.st_ino, status.st_mtime_ns

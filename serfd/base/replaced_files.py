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
from contextlib import suppress
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import cache_from_source, spec_from_file_location
from types import ModuleType
from typing import NamedTuple

import serfd

RESTART = "serfd's files have been replaced by another version; restart serfd"

_FOLDER = os.path.dirname(os.path.abspath(serfd.__file__))
_VERSION_FILE = os.path.join(_FOLDER, "__init__.py")
_NEVER_IMPORTED = ("serfd.bundled_plugins", "serfd.ctl", "serfd.sim", "serfd.testing")
"""Packages that neither a daemon nor a plugin's process imports by these names."""

type _Stamp = tuple[int, float]
"""A file's inode, and the time of its last write."""


def hold_code() -> None:
    """Keep the code that is installed now for all later imports of this process and its forks."""
    global _held
    if _held is None:
        with suppress(OSError):  # a file system that cannot map files must not prevent the start
            _held = _HeldCode()
            sys.meta_path.insert(0, _held)


def are_replaced() -> bool:
    """Whether the files on disk are no longer those that `hold_code` has found."""
    return _held is not None and _held.is_replaced()


class _HeldCode:
    """The import system's finder for the modules of serfd."""

    def __init__(self) -> None:
        self._stamp = _stamp_of(_VERSION_FILE)
        self._version = _read_version()
        self._fingerprint = _fingerprint()
        self._loaders: dict[str, _HeldFile] = {}
        for name, file in _source_files():
            if name not in sys.modules and not name.startswith(_NEVER_IMPORTED):
                with suppress(ValueError):  # an empty file cannot be mapped
                    self._loaders[name] = _HeldFile(name, file.path)

    def is_replaced(self) -> bool:
        if _stamp_of(_VERSION_FILE) == self._stamp:
            return False
        # Installing the same code again is no upgrade. pip does so whenever it adds an extra.
        try:
            return _read_version() != self._version or _fingerprint() != self._fingerprint
        except OSError:  # the files are being replaced right now, or are gone
            return True

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        loader = self._loaders.get(name)
        if loader is None or not (loader.has_lost_its_file() or self.is_replaced()):
            return None
        return spec_from_file_location(name, loader.path, loader=loader)  # type: ignore[arg-type]


class _Mapping(NamedTuple):
    """A file as it was when it was mapped."""

    content: mmap.mmap
    inode: int
    written_at: float

    @classmethod
    def of(cls, path: str) -> _Mapping:
        with open(path, "rb", buffering=0) as file:
            status = os.fstat(file.fileno())
            content = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ, trackfd=False)
        return cls(content, status.st_ino, status.st_mtime)


class _HeldFile(SourceFileLoader):
    """Loads a module from its source and its bytecode as they were when this object was made."""

    def __init__(self, name: str, path: str) -> None:
        super().__init__(name, path)
        self._source = _Mapping.of(path)
        self._bytecode: _Mapping | None = None
        with suppress(OSError, ValueError):  # it is missing or empty; compiling costs more memory
            self._bytecode = _Mapping.of(cache_from_source(path))

    def has_lost_its_file(self) -> bool:
        inode, _ = _stamp_of(self.path)
        return inode != self._source.inode

    def path_stats(self, path: str) -> dict[str, float]:
        return {"mtime": self._source.written_at, "size": len(self._source.content)}

    def get_data(self, path: str) -> bytes:
        mapping = self._source if path == self.path else self._bytecode
        if mapping is None:
            raise FileNotFoundError(path)
        inode, written_at = _stamp_of(path)
        # `cp` writes to the mapped file itself. Reading past its new end would crash the process.
        if inode == mapping.inode and written_at != mapping.written_at:
            raise ImportError(RESTART, name=self.name)
        content = mapping.content[:]
        mapping.content.madvise(mmap.MADV_DONTNEED)
        return content

    def set_data(self, path: str, data: object, *, _mode: int = 0) -> None:
        """Store no bytecode, because the folder belongs to the other version."""


_held: _HeldCode | None = None


def _source_files(
    folder: str = _FOLDER, package: str = "serfd"
) -> Iterator[tuple[str, os.DirEntry[str]]]:
    """Yield each module's name and file."""
    for entry in list(os.scandir(folder)):
        stem, suffix = os.path.splitext(entry.name)
        if not stem.isidentifier() or stem == "__pycache__":
            continue
        if suffix == ".py" and entry.is_file():
            yield (package if stem == "__init__" else f"{package}.{stem}"), entry
        elif not suffix and entry.is_dir():
            yield from _source_files(entry.path, f"{package}.{stem}")


def _fingerprint() -> int:
    """Return what tells two builds with one version number apart, without reading them."""
    return sum(hash((name, file.stat().st_size)) for name, file in _source_files())


def _read_version() -> bytes:
    with open(_VERSION_FILE, "rb") as file:
        return file.read()


def _stamp_of(path: str) -> _Stamp:
    """Return a file's stamp; zeros if the file is gone."""
    try:
        status = os.stat(path)
    except OSError:
        return 0, 0
    return status.st_ino, status.st_mtime

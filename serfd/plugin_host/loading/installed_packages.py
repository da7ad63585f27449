"""Finds the plugins that installed packages offer, without `importlib.metadata` if there are none.

Importing that module and letting it parse every package takes a tenth of the daemon's start.
"""

import os
import site
import sys
from contextlib import suppress
from importlib.machinery import PathFinder
from pathlib import Path
lazy from importlib.metadata import EntryPoint, entry_points

ENTRY_POINTS = "serfd.plugins"
"""The entry point group in which installed packages offer plugins."""


def offered_plugins() -> "list[EntryPoint]":
    """Return the entry points of the plugins in installed packages."""
    if not may_have_entry_points(ENTRY_POINTS):
        return []
    return list(entry_points(group=ENTRY_POINTS))


def package_of(entry_point: "EntryPoint") -> tuple[str, str]:
    """Return the package's name and version. An interrupted installation may have left neither."""
    with suppress(FileNotFoundError):
        if entry_point.dist is not None:
            metadata = entry_point.dist.metadata
            return metadata.get("Name", ""), metadata.get("Version", "")
    return "", ""


def may_have_entry_points(group: str) -> bool:
    """Return False only if no installed package has an entry point in this group."""
    finders = (finder for finder in sys.meta_path if finder is not PathFinder)
    if any(hasattr(finder, "find_distributions") for finder in finders):
        return True
    return any(_may_have(place or ".", group.encode()) for place in sys.path)


def is_found_after_restart(module: str) -> bool:
    """Whether a missing module may be in a package that `pip install -e` has added since the start.

    Such a package has a `.pth` file, which Python reads only when it starts. The file names a
    directory, or imports a finder that setuptools has written.
    """
    for folder in map(Path, {*site.getsitepackages(), site.getusersitepackages()} & {*sys.path}):
        with suppress(OSError, ValueError):
            for finder in folder.glob("__editable__*_finder.py"):
                if finder.stem not in sys.modules and repr(module) in finder.read_text():
                    return True
            lines = (
                line for file in folder.glob("*.pth") for line in file.read_text().splitlines()
            )
            unread = [line for line in lines if os.path.isabs(line) and line not in sys.path]
            if PathFinder.find_spec(module, unread):
                return True
    return False


def _may_have(place: str, group: bytes) -> bool:
    """Return whether an entry of `sys.path` may have a package with entry points in `group`."""
    try:
        names = os.listdir(place)
    except OSError:
        return os.path.isfile(place)  # an archive
    for name in names:
        if name.lower().endswith(("dist-info", "egg-info")):
            with suppress(OSError):
                if group in Path(place, name, "entry_points.txt").read_bytes():
                    return True
    return False

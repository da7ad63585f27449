"""A quick look at the installed packages, which spares most starts `importlib.metadata`.

Importing that module and letting it parse every package takes a tenth of the daemon's start.
"""

import os
import sys
from importlib.machinery import PathFinder


def may_have_entry_points(group: str) -> bool:
    """Return False only if no installed package has an entry point in this group."""
    finders = (each for each in sys.meta_path if each is not PathFinder)
    if any(hasattr(each, "find_distributions") for each in finders):
        return True
    return any(_may_have(place or ".", group.encode()) for place in sys.path)


def _may_have(place: str, group: bytes) -> bool:
    try:
        names = os.listdir(place)
    except OSError:
        return os.path.isfile(place)  # an archive
    folders = (name for name in names if name.lower().endswith(("dist-info", "egg-info")))
    return any(group in _entry_points_in(os.path.join(place, each)) for each in folders)


def _entry_points_in(folder: str) -> bytes:
    try:
        with open(os.path.join(folder, "entry_points.txt"), "rb") as file:
            return file.read()
    except OSError:
        return b""

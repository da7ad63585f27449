"""The mounts that this process sees.

`other_writers` refuses a plugin's file that other users could change. It makes an exception for a
container's read-only volume, unless they can reach the same file through a writable mount.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

_ESCAPE = re.compile(rb"\\([0-7]{3})")


class Mount(NamedTuple):
    """A line of /proc/self/mountinfo; see proc(5)."""

    device: bytes
    root: Path
    """The directory or file of the device that is mounted."""
    point: Path
    is_read_only: bool


class Mounts:
    """The mounts of this process's namespace; there are none if /proc cannot be read."""

    def __init__(self) -> None:
        try:
            lines = Path("/proc/self/mountinfo").read_bytes().splitlines()
        except OSError:
            lines = []
        self._all = list(map(_parsed, lines))

    def of(self, path: Path) -> Mount | None:
        """Return the mount that contains `path`, if known. No symbolic link may be above `path`."""
        # The deepest mount point wins. Of several at one point it is the latest, hence `reversed`.
        above = [mount for mount in reversed(self._all) if path.is_relative_to(mount.point)]
        mount = max(above, key=lambda mount: len(mount.point.parts), default=None)
        # A later mount on a directory further up may cover this one. So believe that it is
        # read-only only if the kernel says the same of that path.
        if mount and mount.is_read_only and not os.statvfs(mount.point).f_flag & os.ST_RDONLY:
            return None
        return mount

    def writable_paths(self, path: Path, mount: Mount) -> Iterator[Path]:
        """Yield each path at which a writable mount has the file `path` of `mount`."""
        on_device = mount.root / path.relative_to(mount.point)
        for other in self._all:
            has_it = other.device == mount.device and on_device.is_relative_to(other.root)
            if has_it and not other.is_read_only:
                yield other.point / on_device.relative_to(other.root)


def _parsed(line: bytes) -> Mount:
    device, root, point, options = line.split(b" ")[2:6]
    return Mount(device, _path(root), _path(point), b"ro" in options.split(b","))


def _path(field: bytes) -> Path:
    """Decode a path in which the kernel has written spaces and the like in octal."""
    return Path(os.fsdecode(_ESCAPE.sub(lambda digits: bytes([int(digits[1], 8)]), field)))

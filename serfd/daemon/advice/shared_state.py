"""Notices that another running daemon has the same `state_dir` or snapshot.

Each daemon marks what it uses with a shared lock on one byte of a directory. The kernel drops the
lock when the daemon ends, so a crash leaves nothing behind. Unlike `flock`, such a lock does not
block a handler that runs `flock` on its working directory.
"""

import fcntl
import logging
import os
import struct
import zlib
from contextlib import suppress

from serfd.config.settings import Config
from serfd.system.subprocesses.own_files import keep_from_forks

_LOCK = struct.Struct("hhqqi0q")
"""Linux's `struct flock`: type, whence, start, length and pid."""
_WARNING = "%s %s is in use by another daemon; give each daemon its own"

_log = logging.getLogger("serfd.agent")


def warn_of_shared_state(config: Config) -> None:
    """Mark the daemon's state as used until this process ends; warn if it is marked already."""
    if not hasattr(fcntl, "F_OFD_SETLK"):  # Python was built with old headers
        return
    with suppress(OSError):  # there is no usable directory, or its file system lacks these locks
        if not os.path.isdir(config.state_dir):
            os.makedirs(config.state_dir, mode=0o700, exist_ok=True)
        if _mark_as_used(config.state_dir):
            _log.warning(_WARNING, "state_dir", config.state_dir)
    with suppress(OSError):
        # The file itself cannot carry the mark, because each compaction replaces it.
        snapshot = os.path.realpath(config.snapshot_file)
        if os.path.isfile(snapshot) and _mark_as_used(*os.path.split(snapshot)):
            _log.warning(_WARNING, "snapshot_path", config.snapshot_file)


def _mark_as_used(folder: str, name: str = "") -> bool:
    """Mark a directory, or a name in it. Return whether another daemon has the same mark."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    keep_from_forks(descriptor)
    byte = (os.SEEK_SET, zlib.crc32(os.fsencode(name)), 1, 0)
    fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, _LOCK.pack(fcntl.F_RDLCK, *byte))
    other = fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, _LOCK.pack(fcntl.F_WRLCK, *byte))
    return bool(_LOCK.unpack(other)[0] != fcntl.F_UNLCK)

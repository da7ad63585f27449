"""Records the files in plugins' folders that this process writes, which are no edits of a user.

A reload replaces a plugin if a file in its folder has changed, but should not if the plugin has
only written its own data there.

Python's audit events name each file that is opened, renamed or removed. The hook for them is added
only when a user's plugin that is a folder is loaded.
"""

import os
import sys
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from serfd.host.interpreter.plugin_code import callers, module_of

WRITTEN_MAX = 10_000
"""The most paths that are recorded. Beyond it, the removed files and the oldest are forgotten."""

_WRITES = os.O_WRONLY | os.O_RDWR | os.O_CREAT
_PATHS: dict[str, Callable[..., Iterable[Any]]] = {
    "open": lambda path, mode, flags: [path] if flags & _WRITES else [],
    "os.rename": lambda source, target, *_: [source, target],
    "os.link": lambda source, target, *_: [target],
    "os.symlink": lambda source, target, *_: [target],
    "os.remove": lambda path, *_: [path],
    "sqlite3.connect": lambda path: [
        os.fsdecode(path).removeprefix("file:").partition("?")[0] + ending
        for ending in ("", "-journal", "-wal", "-shm")
    ],
}
"""For each audit event that changes files, a function from its arguments to their paths."""

_roots: set[str] = set()
_written: dict[str, None] = {}
listeners: list[Callable[[str], None]] = []
"""They get each new path: a plugin's own process passes it to the daemon."""


def watch(roots: Iterable[str]) -> None:
    """Record writes to these files and below these folders, whose paths contain no links."""
    is_first = not _roots
    _roots.update(f"{root}/" for root in roots)
    if is_first and _roots:
        sys.addaudithook(_audit)


def record(path: str) -> None:
    """Note that a plugin writes the file with this path, which contains no links."""
    if len(_written) >= WRITTEN_MAX:
        kept = [file for file in list(_written) if os.path.lexists(file)][-WRITTEN_MAX // 2 :]
        _written.clear()
        _written.update(dict.fromkeys(kept))
    _written[path] = None


def is_written(path: str) -> bool:
    """Whether a plugin has written the file that a path leads to."""
    return os.path.realpath(path) in _written


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event not in _PATHS:
        return
    # An exception would fail the caller's operation, as for a descriptor in place of a path.
    with suppress(Exception):
        for path in map(os.path.realpath, map(os.fsdecode, _PATHS[event](*arguments))):
            if path not in _written and f"{path}/".startswith(tuple(_roots)) and _is_own(path):
                record(path)
                for listener in listeners:
                    listener(path)


def _is_own(path: str) -> bool:
    """Whether the write that is about to happen is a plugin's."""
    if os.path.exists(path) and not os.access(path, os.W_OK):
        return False  # SQLite then only reads it
    # The test of a plugin may edit files too, in the main thread and not through serfd.
    return threading.current_thread() is not threading.main_thread() or any(
        module_of(frame).startswith("serfd.") and module_of(frame) != __name__
        for frame in callers(sys._getframe())
    )

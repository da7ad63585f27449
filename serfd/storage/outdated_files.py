"""Judges whether a stored file is outdated, and keeps a copy of one that is (docs/spec/formats.md).

A file is outdated after a downgrade and a new upgrade, if the older serfd did not keep it up to
date. The node's history records each start with its release, and the order of these starts decides.
Dates and file times cannot: a clock may have been wrong, and a restore from a backup may give a
file any time. `NAME.checked` names the older start that has been dealt with for the file NAME.
"""

import logging
from pathlib import Path

from serfd.storage.atomic_file import write_atomically

FIRST_CHECKING = (0, 8)
"""The first release that writes `NAME.checked`. A start of an earlier release that knows a file
counts as having brought it up to date. A start of a later one does not, because it may have ended
before it got to that file."""

_log = logging.getLogger("serfd.agent")


def set_aside(path: Path, why: str, *, level: int = logging.WARNING) -> bool:
    """Rename an outdated file to `NAME.outdated`, which replaces an earlier copy, and log `why`.

    Returns whether there was such a file, and it has been renamed.
    """
    copy = path.with_name(f"{path.name}.outdated")
    try:
        path.replace(copy)
    except FileNotFoundError:
        return False
    except OSError as error:
        _log.warning("%s is outdated (%s), but cannot be renamed: %s", path, why, error.strerror)
        return False
    _log.log(level, "%s is outdated, keeping it as %s: %s", path, copy.name, why)
    return True


def set_aside_after_older_release(
    path: Path, history: Path, first_release: tuple[int, int]
) -> bool:
    """Set a file aside if a release before `first_release` has run since it was kept up to date.

    Returns whether it has done so. Call this before the file is first written, even if there is
    none yet: `NAME.checked` then records that later content is newer than that release's start.
    """
    from serfd.storage.history_file import last_start_before  # SQLite takes 1 MB

    start = last_start_before(history, max(first_release, FIRST_CHECKING))
    if start is None or start.release >= first_release:
        return False
    checked = path.with_name(f"{path.name}.checked")
    # The line has the version of its format, and the id and the time of that start.
    content = f"1 {start.identity}\n".encode()
    try:
        if checked.read_bytes().startswith(content):
            return False
    except FileNotFoundError:
        pass
    except OSError as error:
        _log.warning("Keeping %s, since %s cannot be read: %s", path, checked.name, error.strerror)
        return False
    why = "serfd {}.{}, which does not keep it up to date, has run since it was written"
    is_set_aside = set_aside(path, why.format(*start.release))
    try:
        path.parent.mkdir(mode=0o700, exist_ok=True)
        write_atomically(checked, content)
    except OSError as error:
        _log.warning("Cannot write %s: %s", checked, error.strerror)
    return is_set_aside

"""Which files in `handlers_dir` run for an event."""

import os
import re
import stat

from serfd.system.handlers.handler import ONLY_BY_NAME

BACKUP = re.compile(r"\..*|.*~|#.*#|.*\.(bak|orig|rej|swp|dpkg-\w+|ucf-\w+|rpm\w+)")
EVENT_FOLDER = re.compile(r"all|(user|query)(:.*)?|(member|service)-\w+", re.DOTALL)
WORLD_WRITABLE = "others may write to it"


def folders_for(event: str, name: str) -> tuple[str, ...]:
    """Return the names of the directories whose scripts get an event, in their order.

    Only compare them with a listing: a name from the network must not become part of a path.
    """
    return (event,) if event in ONLY_BY_NAME else ("all", event, f"{event}:{name}")


def fault(path: str, *, is_for_other_user: bool) -> str:
    """Return why the file must not run; empty if it may."""
    if BACKUP.fullmatch(os.path.basename(path)):
        return "it is hidden, or a backup"
    try:
        mode = os.stat(path).st_mode
    except OSError as error:
        return str(error.strerror)
    if not stat.S_ISREG(mode):
        return "it is not a regular file"
    if mode & stat.S_IWOTH:
        return WORLD_WRITABLE
    is_executable = mode & 0o111 if is_for_other_user else os.access(path, os.X_OK)
    return "" if is_executable else "it is not executable"

"""Recognizes that the system has denied serfd something, so that the error can say what to do."""

import errno
import re

_COMMAND = "`serfctl permissions` shows what serfd needs, and with `-install` grants it"
REMEDY = f"under systemd, {_COMMAND}"

_DENIED = (errno.EACCES, errno.EPERM, errno.EROFS)
# systemctl's words if polkit has no rule, and if polkit is not installed.
_REFUSED_BY_SYSTEMD = re.compile(
    rb"^Failed to .*(Interactive authentication required|Access denied|PolicyKit1)", re.MULTILINE
)


def permission_hint(cause: BaseException | bytes | None) -> str:
    """Return the words to append to an error if a permission is missing; otherwise nothing.

    `cause` is an exception, or the output of a program that may have called systemctl.
    """
    if isinstance(cause, bytes):
        return f"; systemd has refused: {_COMMAND}" if _REFUSED_BY_SYSTEMD.search(cause) else ""
    return f"; {REMEDY}" if isinstance(cause, OSError) and cause.errno in _DENIED else ""

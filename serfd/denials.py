"""Recognizes that the system has denied serfd something, so that the error can say what to do."""

import errno
import os
import re

_COMMAND = "`serfctl permissions` shows what serfd needs, and with `-install` grants it"
REMEDY = f"under systemd, {_COMMAND}"
_DECLARE_PATH = "declare the path with needed_permissions (docs/operate/permissions.md)"
"""The remedy for a user's script or plugin, whose needs `serfctl permissions` cannot find."""

_DENIED = (errno.EACCES, errno.EPERM, errno.EROFS)
# systemctl's words if polkit has no rule, and if polkit is not installed.
_REFUSED_BY_SYSTEMD = re.compile(
    rb"^Failed to .*(Interactive authentication required|Access denied|PolicyKit1)", re.MULTILINE
)
_READ_ONLY = re.compile(rb"[Rr]ead-only file system")


def permission_hint(cause: BaseException | bytes | None) -> str:
    """Return the words to append to an error if a permission is missing; otherwise nothing.

    `cause` is an exception, or the output of a program that has failed.
    """
    if isinstance(cause, bytes):
        if _REFUSED_BY_SYSTEMD.search(cause):
            return f"; systemd has refused: {_COMMAND}"
        if _READ_ONLY.search(cause) and is_under_systemd():
            return f"; under systemd, {_DECLARE_PATH}"
        return ""
    return f"; {REMEDY}" if isinstance(cause, OSError) and cause.errno in _DENIED else ""


def is_under_systemd() -> bool:
    """Whether systemd has started this process, or one of its ancestors."""
    return "INVOCATION_ID" in os.environ

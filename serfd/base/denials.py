"""Recognizes that the system has denied serfd something, so that the error can say what to do."""

import errno
import os
import re

_COMMAND = "`serfctl permissions` shows what serfd needs, and with `-install` grants it"
REMEDY = f"under systemd, {_COMMAND}"
RUN_AS_REFUSAL = b"serfd: run_as is refused: "
"""What precedes the reason on the stderr of a stand-in, which cannot import this."""
OUTDATED = "if the configuration has changed, run serfctl reload"
"""Ends the launcher's refusal of a command that the daemon has, and root's files do not."""

_DENIED = (errno.EACCES, errno.EPERM, errno.EROFS)
# systemctl's words if polkit has no rule, and if polkit is not installed.
_REFUSED_BY_SYSTEMD = re.compile(
    rb"^Failed to .*(Interactive authentication required|Access denied|PolicyKit1)", re.MULTILINE
)


_LACKS_PERMISSION = re.compile(
    rb"(?i)permission denied(?! \(publickey)|operation not permitted|read-only file system"
    rb"|must be (run as )?root|no new privileges|authentication required|access denied|PolicyKit1"
)


def run_as_hint(output: bytes, fix: str = "set run_as") -> str:
    """Return the words to append if a failed program may have met the limits of serfd's unit."""
    if "INVOCATION_ID" not in os.environ or not _LACKS_PERMISSION.search(output):
        return ""
    return f"; if it needs more than serfd's user may do, {fix} (docs/operate/permissions.md)"


def permission_hint(cause: BaseException | bytes | None) -> str:
    """Return the words to append to an error if a permission is missing; otherwise nothing.

    `cause` is an exception, or the output of a program that may have called systemctl.
    """
    if isinstance(cause, bytes):
        return f"; systemd has refused: {_COMMAND}" if _REFUSED_BY_SYSTEMD.search(cause) else ""
    return f"; {REMEDY}" if isinstance(cause, OSError) and cause.errno in _DENIED else ""

"""Lets the daemon run the `serfd --check` of `systemctl reload`, if the unit has credentials.

systemd 252 shows the files of `LoadCredential=` to `ExecStart` and its children, but hides them
from the `ExecReload` of a sandboxed unit. Any setting, link or plugin may refer to such a file, so
only a child of the daemon can tell whether the configuration is valid.

The daemon's side is in `check_server`. A connection to its socket is the request. The reply is the
JSON list `[exit status, stdout, stderr]`.
"""

import json
import os
import socket
import sys

from serfd.base.errors import SerfdError
from serfd.daemon.failed_check import daemon_pid, runtime_file

SOCKET = "check.sock"
"""The name of the socket in the unit's runtime directory."""


def ask_daemon() -> int | None:
    """Have the unit's daemon run the check, print the check's output, and return its exit status.

    Returns None if this process must do the check itself. Raises SerfdError.
    """
    path = runtime_file(SOCKET)
    # A child of the daemon sees the credentials: it is the check that was asked for.
    if path is None or daemon_pid() in (None, os.getppid()):
        return None
    with socket.socket(socket.AF_UNIX) as connection:
        try:
            connection.connect(str(path))
        except OSError:  # the daemon has no credentials
            return None
        try:
            with connection.makefile("rb") as reply:
                status, stdout, stderr = json.load(reply)
        except OSError, ValueError:
            raise SerfdError("the daemon has not finished the check; see its log") from None
    sys.stderr.write(stderr)
    sys.stdout.write(stdout)
    return int(status)

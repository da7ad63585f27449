"""Names a process group so that serfctl and the daemon can tell whether they mean the same one."""

import os
from contextlib import suppress


def group_name(group: int) -> str:
    """Return a group's id with the host and the container, since other ones have that id too."""
    namespace = 0
    with suppress(OSError):
        namespace = os.stat("/proc/self/ns/pid").st_ino
    return f"{group} {namespace} {os.uname().nodename!a}"

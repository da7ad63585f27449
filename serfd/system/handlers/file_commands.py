"""The defaults and the files that the commands `check` and `reload` of a generated file have."""

import os

from serfd.config.durations import Seconds

CHECK_TIMEOUT = Seconds(10.0)
RELOAD_TIMEOUT = Seconds(30.0)
HOSTS_FILE = "/etc/hosts"
"""The default `target` of the plugin `hosts`."""

NEW = "tmp"
"""The kind of helper file that has the new content while `check` reads it."""


def helper_file(path: str, plugin: str, kind: str) -> str:
    """Return the path of a hidden helper file beside `path`, which `*.conf` does not match."""
    folder, name = os.path.split(path)
    return os.path.join(folder, f".{name}.serfd-{plugin}.{kind}")

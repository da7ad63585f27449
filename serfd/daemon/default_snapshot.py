"""Where the daemon keeps its snapshot with `snapshot_path = "auto"`."""

import os
import socket
from urllib.parse import quote

from msgspec.structs import replace

from serfd.config.settings import Config

SUFFIX = ".snapshot"
NAME_MAX = 200
"""Characters of the member's name in that of the file, which may have 255 bytes."""


def with_default_snapshot(config: Config) -> Config:
    """Return `config` with a path in `state_dir` in place of "auto"; without that, with none."""
    if config.snapshot_path != "auto":
        return config
    if not config.state_dir:
        return replace(config, snapshot_path="")
    # It is named after the member, so that a copy of the disk under another name has none.
    name = quote(os.fsencode(config.node_name or socket.gethostname()), safe="")[:NAME_MAX]
    return replace(config, snapshot_path=os.path.join(config.state_dir, name + SUFFIX))

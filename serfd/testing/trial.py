"""Runs a plugin while simulated members join, leave and fail, for `serfctl plugin try`."""

import logging
from bdb import BdbQuit
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from serfd.logs.formats import STAMP_SIZE, line_of
from serfd.logs.setup import send_to
from serfd.testing.cluster import SerfCluster
from serfd.testing.log import HookFailed

_SHOWN = ("serfd.plugins", "serfd.hooks", "serfd.twisted")


def try_plugin(
    file: Path,
    name: str,
    table: Mapping[str, Any],
    settings: Mapping[str, Any],
    say: Callable[[str], None],
) -> list[HookFailed]:
    """Run the plugin through all steps, and return the failures of its hooks. Raises ConfigError.

    This takes over the process's logging, as a daemon does.

    Args:
        file: the plugin's file or folder.
        name: the name of its table.
        table: its settings.
        settings: serfd's own settings, for all members.
        say: prints the steps and the log.
    """
    send_to([_Printer(say)])
    cluster = SerfCluster(2, **settings)
    tags = settings.get("tags", {})
    steps: dict[str, Callable[[], object]] = {
        "n1 loads the plugin; n2 is there already": partial(cluster.load, file, name, **table),
        "n3 joins": partial(cluster.join, "n3", tags=tags),
        "n4 joins": partial(cluster.join, "n4", tags=tags),
        "n3 leaves": partial(cluster.leave, "n3"),
        "n4 fails": partial(cluster.fail, "n4"),
    }
    with cluster.errors_allowed() as failures, cluster:
        for title, step in steps.items():
            say(f"\n==> {title}\n")
            step()
            if any(isinstance(each.__cause__, BdbQuit | SystemExit) for each in failures):
                break  # the author has quit the debugger
        say("\n==> n1 stops\n")
    return failures


class _Printer(logging.Handler):
    """Prints the log of the plugin, its host and its libraries, and only errors of the members."""

    def __init__(self, say: Callable[[str], None]) -> None:
        super().__init__()
        self._say = say

    def emit(self, record: logging.LogRecord) -> None:
        is_members = record.name.startswith("serfd.") and not record.name.startswith(_SHOWN)
        if not is_members or record.levelno >= logging.ERROR:
            self._say(f"{line_of(record)[STAMP_SIZE:]}\n")

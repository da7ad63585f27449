"""The start of the usual daemon: one with a state directory, a key, a drop-in plugin and a script.

A start ends a second after both handlers have got the member's own join. CPU time and memory (PSS)
are summed over the daemon's processes. Other programs that use the same Python lower the PSS.
"""

import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from cluster import Agent, row, until
from plugin_processes import cpu_so_far, pss

CONFIG = """
state_dir = "{folder}/state"
drop_in_dir = "plugins.d"
encrypt_key = "QHOYjmYlxSCBhdfiolhtDQ=="
event_handlers = ["member-join=touch {folder}/script-ran"]
"""
PLUGIN = """
from serfd.hooks import hookimpl

@hookimpl
def member_join():
    open("{folder}/hook-ran", "w").close()
"""
SETTLE_SECONDS = 1


class Start(NamedTuple):
    cpu: float
    """In milliseconds."""
    memory: float
    """In MiB."""


def usual_daemon(quick: bool) -> None:
    """CPU time of a start, and memory, with a state directory, a key, a plugin and a script."""
    starts = [usual_start() for _ in range(3 if quick else 10)]
    row("the usual daemon, CPU of its start", None, [start.cpu for start in starts], "ms", "")
    row("the usual daemon, memory (PSS)", None, [start.memory for start in starts], "MiB", "")


def usual_start() -> Start:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "plugins.d").mkdir(0o755)
        (folder / "plugins.d/hello.py").write_text(PLUGIN.format(folder=folder))
        config = folder / "serfd.toml"
        config.write_text(CONFIG.format(folder=folder))
        with Agent("serfd", "n1", f"-config-file={config}") as agent:
            until(lambda: len(list(folder.glob("*-ran"))) == 2, "both handlers have run")
            time.sleep(SETTLE_SECONDS)
            return Start(1000 * cpu_so_far(agent), pss(agent))

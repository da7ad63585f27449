"""The memory of a single plugin's own process."""

import tempfile
from pathlib import Path

from cluster import Agent, row, until

PLUGIN = '''
"""Copies the memory figures of its own process to a file when it gets its first event."""
import os
from pathlib import Path
from serfd.hooks import hookimpl

@hookimpl
def member_join(members):
    part = Path(__file__).with_name("status.part")
    part.write_text(f"Pid: {os.getpid()}\\n" + Path("/proc/self/smaps_rollup").read_text())
    part.rename(part.with_name("status"))
'''


def plugin_memory(quick: bool) -> None:
    """Memory of the process of a plugin that has `own_process` and imports no library."""
    runs = [_status_of_a_plugin() for _ in range(3 if quick else 10)]
    for what, field in (("resident memory", "Rss"), ("unshared memory", "Private_Dirty")):
        mebibytes = [int(status[field].removesuffix("kB")) / 1024 for status in runs]
        row(f"a plugin's own process, {what}", None, mebibytes, "MiB", "")


def _status_of_a_plugin() -> dict[str, str]:
    """Start an agent with one plugin, and return that plugin's pid and /proc/PID/smaps_rollup."""
    with tempfile.TemporaryDirectory() as folder:
        config, copy = Path(folder, "serfd.toml"), Path(folder, "status")
        config.write_text(f'plugin_dirs = ["{folder}"]\n[plugins.small]\nown_process = true\n')
        Path(folder, "small.py").write_text(PLUGIN)
        with Agent("serfd", "n1", f"-config-file={config}") as agent:
            until(copy.exists, "the plugin has handled an event")
            status = dict(line.split(":", 1) for line in copy.read_text().splitlines())
            assert int(status["Pid"]) != agent.process.pid, "the plugin runs in the daemon"
            return status

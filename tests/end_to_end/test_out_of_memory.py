"""Which process the kernel would kill first. No test fills the memory."""

from pathlib import Path

import pytest

from scripts.agent_process import command_of
from serfd.system.subprocesses.oom_rank import LEAD_MAX
from tests.end_to_end.processes import until
from tests.programs import require

pytestmark = pytest.mark.daemon

PLUGIN = """
from pathlib import Path
from serfd.hooks import hookimpl

@hookimpl
def start():
    Path("found").write_text(Path("/proc/self/oom_score_adj").read_text())
"""


def test_a_plugin_ranks_only_a_little_ahead_of_its_daemon(agents, tmp_path):
    (tmp_path / "plugins.d").mkdir()
    (tmp_path / "plugins.d/pager.py").write_text(PLUGIN)
    of_daemon = max(200, int(Path("/proc/self/oom_score_adj").read_text()))
    command = [require("choom"), "-n", str(of_daemon), "--", *command_of("serfd")]
    option = f"--drop-in-dir={tmp_path / 'plugins.d'}"
    agents.launch(agents.prepare("serfd", "n1", option, command=command))
    found = tmp_path / "found"
    of_plugin = int(until("the plugin has started", lambda: found.exists() and found.read_text()))
    assert min(of_daemon + 1, 1000) <= of_plugin <= of_daemon + LEAD_MAX

"""An error in a plugin's table names its file and line."""

import subprocess

import pytest

from tests.end_to_end.processes import SERFCTL, SERFD

pytestmark = pytest.mark.daemon

PLUGIN = """
from serfd.hooks import Struct
class Target(Struct, forbid_unknown_fields=True):
    host: str
class Plugin:
    class Settings(Struct):
        port: int = 0
        targets: list[Target] = []
"""
TARGET = "[[plugins.pager.targets]]\n"
LINES = {
    "prot = 1": 3,
    "port = 'x'": 3,
    "event_retries = -1": 3,
    "durable = true": 3,
    f"{TARGET}host = 'a'\n{TARGET}": 5,
    f"{TARGET}host = 'a'\n{TARGET}hots = 'b'": 6,
    "[plugins.missing]": 3,
}


@pytest.mark.parametrize("own_process", ["false", "true"])
def test_a_start_a_reload_and_a_check_name_the_line(agents, tmp_path, own_process):
    (folder := tmp_path / "plugins.d").mkdir()
    (folder / "pager.py").write_text(PLUGIN)
    (config := tmp_path / "conf.d").mkdir()
    (config / "good.toml").write_text(f"[plugins.pager]\nown_process = {own_process}")
    (faulty := config / "faulty.toml").write_text("[plugins.pager]\nprot = 1")
    options = [f"--drop-in-dir={folder}", f"--config={config}"]

    def output_of(*argv):
        done = subprocess.run(argv, capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    assert f"({faulty}:2)" in output_of(SERFD, "--check", "--bind=127.0.0.1", *options)
    agents.state_for = "none"  # so that `durable = true` is an error
    agent = agents.start("serfd", "n1", *options)
    agent.wait_for_log("faulty.toml:2")
    for text, line in LINES.items():
        faulty.write_text(f"# port = 80\n[plugins.pager]\n{text}")
        assert f"({faulty}:{line})" in output_of(SERFCTL, "reload", "-rpc-addr", agent.rpc_addr)

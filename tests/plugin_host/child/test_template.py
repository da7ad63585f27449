"""The processes of plugins that are loaded together are forks, and act as fresh ones do."""

import json
import os
import signal
from pathlib import Path

import pytest

from tests.end_to_end.processes import SERFCTL, run, until
from tests.end_to_end.user_events import send_events

pytestmark = pytest.mark.daemon

PLUGIN = """
import atexit, json, os, random, sys, threading
from pathlib import Path
from serfd.hooks import hookimpl

@hookimpl
def start(agent):
    atexit.register(Path(f"{os.getpid()}.ended").touch)
    found = {
        "pid": os.getpid(), "parent": os.getppid(), "session": os.getsid(0),
        "address": id(sys.modules["serfd.hooks"]), "threads": threading.active_count(),
        "random": [random.random(), agent.random.random()],
        "files": len(os.listdir("/proc/self/fd")),
    }
    Path("part-" + agent.plugin).write_text(json.dumps(found))
    os.rename("part-" + agent.plugin, agent.plugin + ".json")

@hookimpl
def user_event(event, agent):
    if event.name == agent.plugin:
        os._exit(7)
"""
DECLARES = """
from serfd.hooks import hookimpl
@hookimpl
def needed_permissions(needs): ...
"""


@pytest.fixture
def daemon(agents, tmp_path):
    (tmp_path / "plugins.d").mkdir()
    for name in "ab":
        (tmp_path / f"plugins.d/{name}.py").write_text(PLUGIN)
    (tmp_path / "plugins.d/declares.py").write_text(DECLARES)
    return agents.start("serfd", "n1", f"--drop-in-dir={tmp_path / 'plugins.d'}")


def take_report(folder, name):
    file = folder / f"{name}.json"
    until(f"{name} has started", file.exists)
    report = json.loads(file.read_text())
    file.unlink()
    return report


def children_of(pid):
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    return {int(child) for file in lists for child in file.read_text().split()}


def check_forks(daemon, folder):
    a, b = take_report(folder, "a"), take_report(folder, "b")
    assert a["address"] == b["address"], "they share what the template has imported"
    assert not set(a["random"]) & set(b["random"])
    for name, fork in ("a", a), ("b", b):
        assert (fork["parent"], fork["session"], fork["threads"]) == (daemon.pid, fork["pid"], 1)
        words = Path(f"/proc/{fork['pid']}/cmdline").read_text().rstrip("\0").split("\0")
        assert words[-3:-1] == ["plugin", name]
    # Neither the template nor the plugin that only declares permissions stays.
    until("only the two are left", lambda: children_of(daemon.pid) == {a["pid"], b["pid"]})
    return a, b


def test_a_start_and_a_reload_fork_from_a_template_that_then_ends(daemon, tmp_path):
    first = check_forks(daemon, tmp_path)
    for name in "ab":
        (tmp_path / f"plugins.d/{name}.py").write_text(f"{PLUGIN}# edited")
    daemon.signal(signal.SIGHUP)
    check_forks(daemon, tmp_path)
    assert all((tmp_path / f"{old['pid']}.ended").exists() for old in first)
    assert "[ERR]" not in daemon.log()


def test_a_fork_has_a_status_and_no_more_files_than_the_fresh_process_after_it(daemon, tmp_path):
    fork = take_report(tmp_path, "b")
    send_events(daemon, "b")
    daemon.wait_for_log("its process exited with status 7")
    assert take_report(tmp_path, "b")["files"] == fork["files"]
    assert not os.path.exists(f"/proc/{fork['pid']}")


def test_the_pid_of_a_plugin_moves_no_column_of_serfctl_plugins(daemon, tmp_path):
    pid = take_report(tmp_path, "a")["pid"]
    lines = run(SERFCTL, "plugins", f"-rpc-addr={daemon.rpc_addr}").stdout.splitlines()
    words = lines[1].split()
    assert (words[0], words[2].isdigit(), words[-2:]) == ("a", True, ["pid", str(pid)])

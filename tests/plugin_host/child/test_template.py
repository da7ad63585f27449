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


DIES_IN_A_FORK = """
import os, signal, sys

def die_in_template(*args, call={victim}):
    if "template" in sys.orig_argv:
        os.kill(os.getpid(), signal.SIGKILL)
    return call(*args)

{victim} = die_in_template
"""


@pytest.mark.parametrize("victim", ["os.fork", "os.waitpid"], ids=["before", "after"])
def test_plugins_get_new_interpreters_if_the_template_dies_in_a_fork(
    victim, agents, tmp_path, monkeypatch
):
    (tmp_path / "site").mkdir()
    (tmp_path / "site/sitecustomize.py").write_text(DIES_IN_A_FORK.format(victim=victim))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site"))
    (tmp_path / "plugins.d").mkdir()
    for name in "ab":
        (tmp_path / f"plugins.d/{name}.py").write_text(PLUGIN)
    daemon = agents.start("serfd", "n1", f"--drop-in-dir={tmp_path / 'plugins.d'}")
    daemon.wait_for_log("plugin b: loaded")
    assert "plugin a: loaded" in daemon.log()
    pids = {take_report(tmp_path, name)["pid"] for name in "ab"}
    until("no other process runs", lambda: set(filter(is_running, children_of(daemon.pid))) == pids)
    assert "plugin a: starting a new interpreter" in daemon.log()
    assert "[ERR]" not in daemon.log()


def is_running(pid):
    return bool(Path(f"/proc/{pid}/cmdline").read_bytes())

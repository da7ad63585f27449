"""A plugin that is forked from the starting daemon has nothing that a fresh interpreter lacks."""

import fcntl
import json
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.end_to_end.processes import SERFCTL, SERFD, run, until
from tests.end_to_end.user_events import send_events

pytestmark = pytest.mark.daemon

PLUGIN = r"""
import ctypes, gc, json, multiprocessing, os, re, signal, sys, threading
from pathlib import Path
from serfd.hooks import hookimpl

def marks():
    found = set()
    with open("/proc/self/mem", "rb", 0) as memory:
        for line in Path("/proc/self/maps").read_text().splitlines():
            span, access, *_ = line.split()
            start, end = (int(address, 16) for address in span.split("-"))
            if access.startswith("rw"):
                try:
                    content = os.pread(memory.fileno(), end - start, start)
                except OSError:  # an earlier round has freed it
                    continue
                found.update(re.findall(rb"MARK([a-z]+)0", content))
    return sorted(mark.decode() for mark in found)

def files():
    paths = [f"/proc/self/fd/{number}" for number in os.listdir("/proc/self/fd")]
    return sorted(os.readlink(path).partition(":[")[0] for path in paths if os.path.lexists(path))

def strings(name):
    return Path("/proc/self", name).read_text().rstrip("\0").split("\0")

def square(number):
    return number * number

@hookimpl
def start(agent):
    status = Path("/proc/self/status").read_text().splitlines()
    found = {
        "is_fork": "serfd.daemon.main" in sys.modules,
        "marks": marks(),
        "files": files(),
        "variables": dict(os.environ),
        "shown variables": sorted(it for it in strings("environ") if "SERFD_PATH=" not in it),
        "words": [strings("cmdline")[:-1], sys.orig_argv[:-1], sys.argv[:-1], strings("comm")],
        "signals": [line for line in status if line.startswith(("SigBlk", "SigIgn"))],
        "interpreter": [repr(sys.flags), sys.warnoptions, gc.isenabled(), sys.path[:3]],
        "output": [type(sys.__stdout__.buffer).__name__, sys.__stdout__.write_through],
        "names": [[it.name, it.mode] for it in (sys.__stdout__, sys.__stderr__)],
        "main": getattr(sys.modules["__main__"], "__file__", None),
        "family": [os.getppid(), os.getsid(0) == os.getpid()],
        "oom": strings("oom_score_adj"),
    }
    with multiprocessing.Pool(1) as pool:
        found["worker"] = pool.apply(square, [3])
    Path("part").write_text(json.dumps(found))
    os.rename("part", "report.json")

@hookimpl
def user_event(event):
    ctypes.CDLL(None).printf(b"last words of a library")
    os._exit(7)
"""
KEY = "MARKencrypt0AAAAAAAAAA=="
CONFIG = f"""
# MARKcomment0
drop_in_dir = "plugins.d"
encrypt_key = "{KEY}"
event_handlers = ["user:never=echo MARKhandler0"]
[from_file]
plugins.other.token = "token"
[plugins.inspector]
[plugins.other]
own_process = false
greeting = "MARKtable0"
"""
OTHER = """
from serfd.hooks import Struct, hookimpl

class Settings(Struct):
    greeting: str
    token: str

@hookimpl
def start(settings): ...
"""


@pytest.fixture(autouse=True)
def _plugin(tmp_path):
    (tmp_path / "plugins.d").mkdir()
    (tmp_path / "plugins.d/inspector.py").write_text(PLUGIN)


def take_report(folder):
    file = folder / "report.json"
    until("the plugin has reported", file.exists, limit=60)
    report = json.loads(file.read_text())
    file.unlink()
    return report


def test_the_fork_has_what_its_fresh_replacement_has_and_no_more(agents, tmp_path):
    (tmp_path / "plugins.d/other.py").write_text(OTHER)
    (tmp_path / "token").write_text("MARKtoken0")
    (tmp_path / "serfd.toml").write_text(CONFIG)
    inherits_a_file = ["sh", "-c", 'trap "" QUIT; exec "$0" "$@" 9>lock <token', SERFD]
    env = {"WATCHDOG_PID": "1", "LISTEN_FDNAMES": "rpc", "PASSED_ON": "MARKvariable0"}
    daemon = agents.prepare("serfd", "n1", "-config=serfd.toml", command=inherits_a_file, env=env)
    agents.launch(daemon)
    fork = take_report(tmp_path)
    assert "plugin other: loaded" in daemon.log()
    send_events(daemon, "crash")
    fresh = take_report(tmp_path)
    assert (fork.pop("is_fork"), fresh.pop("is_fork")) == (True, False)
    marks = set(fork.pop("marks"))
    assert marks <= set(fresh.pop("marks"))
    assert "variable" in marks, "the search finds what a plugin is meant to get"
    assert "comment" not in marks
    for what, found in fork.items():
        assert found == fresh[what], what
    assert "last words of a library" in daemon.log()


@pytest.mark.parametrize("words", [[f"-encrypt={KEY}"], ["ignored", "-rpc-auth", "MARKword0"]])
def test_a_daemon_with_a_secret_on_its_command_line_is_not_forked(words, agents, tmp_path):
    last_words = ["sh", "-c", f'exec "$0" agent "$@" {" ".join(words)}', SERFD]
    agents.launch(agents.prepare("serfd", "n1", "-drop-in-dir=plugins.d", command=last_words))
    report = take_report(tmp_path)
    assert not report["is_fork"]
    assert "word" not in report["marks"]


def test_an_option_of_python_does_not_reach_the_plugins(agents, tmp_path):
    command = [sys.executable, "-O", SERFD]
    agents.launch(agents.prepare("serfd", "n1", "-drop-in-dir=plugins.d", command=command))
    assert "optimize=0" in take_report(tmp_path)["interpreter"][0]


def test_the_end_of_a_fork_leaves_the_file_of_the_rpc_socket(agents, tmp_path):
    address = f"unix:{tmp_path}/rpc"
    daemon = agents.prepare("serfd", "n1")
    daemon.spawn(
        [SERFD, "agent", "-bind=127.0.0.1:0", f"-rpc-addr={address}", "-drop-in-dir=plugins.d"]
    )
    assert take_report(tmp_path)["is_fork"]
    (tmp_path / "plugins.d/inspector.py").write_text(f"{PLUGIN}# edited")
    daemon.signal(signal.SIGHUP)
    assert not take_report(tmp_path)["is_fork"]
    assert "alive" in run(SERFCTL, "members", f"-rpc-addr={address}").stdout
    daemon.signal(signal.SIGTERM)
    until("the daemon has removed the file", lambda: not (tmp_path / "rpc").exists())


def test_a_configuration_from_a_pipe_is_read_once(agents, tmp_path):
    pipe = tmp_path / "pipe.toml"
    os.mkfifo(pipe)
    threading.Thread(
        target=pipe.write_text, args=['drop_in_dir = "plugins.d"'], daemon=True
    ).start()
    agents.start("serfd", "n1", f"-config={pipe}")
    assert take_report(tmp_path)["worker"] == 9


def test_a_template_that_no_plugin_needs_ends(agents, tmp_path):
    (tmp_path / "plugins.d/inspector.py").rename(tmp_path / "plugins.d/test_inspector.py")
    daemon = agents.start("serfd", "n1", "-drop-in-dir=plugins.d")
    lists = Path(f"/proc/{daemon.pid}/task").glob("*/children")
    assert not any(file.read_text() for file in lists)


def test_a_kill_during_the_preview_leaves_no_process(tmp_path):
    file = tmp_path / "serfd.toml"
    file.touch()
    with file.open() as leased:
        # As on a disk that hangs, `open` waits while the file is leased. The signal is ignored.
        fcntl.fcntl(leased, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(leased, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        command = [SERFD, "-bind=127.0.0.1:0", f"-rpc-addr=unix:{tmp_path}/rpc", f"-config={file}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as daemon:
            try:
                until(
                    "the file is being opened",
                    lambda: fcntl.fcntl(leased, fcntl.F_GETLEASE) != fcntl.F_WRLCK,
                )
            finally:
                daemon.kill()
            # This waits for every process that has the daemon's output.
            assert daemon.communicate(timeout=20) == (b"", None)

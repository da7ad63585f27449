"""What ordinary plugins and their authors do harms no real daemon, with or without own_process."""

import os
import re
import select
import signal
import socket
import subprocess
import sys
import time
from contextlib import closing, contextmanager, suppress

import pytest

from serfd import client
from serfd.daemon.systemd import START_TIME
from tests.end_to_end.notify_socket import Systemd
from tests.end_to_end.processes import SERFCTL, SERFD, free_port, run, toml, until

pytestmark = [pytest.mark.daemon, pytest.mark.long]

HEADER = "import os, sys, threading, time\nfrom serfd.hooks import hookimpl\n"
WITH_THREAD = """
threading.Thread(target=threading.Event().wait, name="worker").start()
@hookimpl
def start(): print("started")
"""
STARTS_WITH = """
@hookimpl
def start(): {}
@hookimpl
def user_event(event): print("has got", event.name)
"""
PRINTS_AND_CRASHES = """
@hookimpl
def user_event():
    if not os.path.exists("crashed"):
        print("x" * 300_000)
        print("last words", file=sys.stderr)
        os.mkdir("crashed")
        os._exit(3)
    os.mkdir("replaced")
"""
PRINTS_MUCH = """
@hookimpl
def start():
    for number in range(2000):
        sys.stdout.write(f"<{number}>{'x' * 2000}\\n")
"""
PRINTS_MUCH_IN_A_THREAD = """
def work():
    for number in range(2000):
        sys.stdout.write(f"<{number}>{'x' * 2000}\\n")
@hookimpl
async def start(agent):
    await agent.in_thread(work)
"""
PRINTS_FROM_EVERYWHERE = """
import atexit, signal
class Loud:
    def __del__(self): print("<del>")
@hookimpl
def start(agent):
    atexit.register(print, "<atexit>")
    print("x" * 400_000)
    thread = threading.Thread(target=lambda: [Loud() for _ in range(100)])
    thread.start()
    signal.signal(signal.SIGALRM, lambda *_: print("<signal>"))
    for number in range(100):
        signal.setitimer(signal.ITIMER_REAL, 0.0001)
        assert agent.members()[0].name
        print(f"<{number}>")
    thread.join()
    os.mkdir("printed")
"""
REDIRECTS_OUTPUT = """
@hookimpl
def start():
    with open("own.log", "w") as file:
        os.dup2(file.fileno(), 1)
    print("from print")
    os.system("echo from echo")
    os.mkdir("printed")
"""
PRINTS_TO_ITS_PIPE = """
import subprocess
@hookimpl
def start():
    print("x" * 200_000)  # the rest of this waits in the daemon
    copier = subprocess.Popen("sleep 1; cat > rows", shell=True, stdin=subprocess.PIPE)
    log = os.dup(1)
    os.dup2(copier.stdin.fileno(), 1)
    os.set_blocking(1, IS_BLOCKING)
    for number in range(200):
        print(f"<{number}>{'x' * 1000}")
    os.dup2(log, 1)
    copier.communicate()
    print("copied")
    os.mkdir("printed")
"""
PRINTS_AND_WORKS = """
def work():
    print("x" * 700_000)
    time.sleep(10)  # with the wait of 4 s, more than hook_timeout
    os.mkdir("worked")
@hookimpl
def start(agent):
    with open("starts", "a") as file:
        file.write("+")
    agent.later(0.1, work)
"""
WITH_BUSY_POOL = """
from concurrent.futures import ProcessPoolExecutor
pool = ProcessPoolExecutor(1)
pool.submit(time.sleep, 600)
@hookimpl
def start(): pass
"""
SLOW_START = """
@hookimpl
async def start(agent):
    time.sleep(0.5)
    print("waiting")
    await agent.sleep(200)
"""


@pytest.fixture(params=[False, True], ids=["in the daemon", "own_process"])
def config(request, tmp_path):
    return {"drop_in_dir": str(tmp_path / "plugins.d"), "own_process": request.param}


@pytest.fixture
def drop(tmp_path):
    (folder := tmp_path / "plugins.d").mkdir()
    return lambda text: (folder / "mine.py").write_text(HEADER + text)


def serfctl(agent, command, *words):
    return run(SERFCTL, command, "-rpc-addr", agent.rpc_addr, *words).stdout


def write_config(folder, config):
    addresses = {key: f"127.0.0.1:{free_port()}" for key in ("bind", "rpc_addr")}
    (folder / "serfd.toml").write_text(toml(addresses | config))
    return addresses["rpc_addr"]


@pytest.mark.parametrize(
    "command",
    [
        (SERFD, "--check", "--config-dir"),
        (sys.executable, "-m", "serfd.daemon", "--check", "--config-dir"),
        (SERFCTL, "permissions", "-dir"),
    ],
)
def test_a_command_ends_after_its_verdict_despite_a_thread(tmp_path, config, drop, command):
    drop(WITH_THREAD)
    write_config(tmp_path, config)
    done = run(*command, str(tmp_path))
    assert (done.returncode, done.stderr) == (0, "")
    assert "configuration" in done.stdout


def test_a_check_leaves_no_worker_that_keeps_its_output_open(tmp_path, config, drop):
    drop(WITH_BUSY_POOL)
    write_config(tmp_path, config)
    argv = [SERFD, "--check", "--config-dir", tmp_path]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, start_new_session=True) as check:
        try:
            output, _ = check.communicate(timeout=20)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(check.pid, signal.SIGKILL)
    assert check.returncode == 0
    assert b"The configuration is good" in output


def test_a_start_that_fails_ends_despite_a_thread(tmp_path, config, drop):
    drop(WITH_THREAD)
    write_config(tmp_path, config | {"plugins": {"mine": {}, "missing": {}}})
    done = run(SERFD, "--config-dir", str(tmp_path))
    assert done.returncode == 78
    assert "no plugin 'missing'" in done.stderr.splitlines()[-1]


def test_a_stop_that_waits_for_a_thread_says_what_to_change(agents, config, drop):
    drop(WITH_THREAD)
    agent = agents.start("serfd", "n1", config=config)
    agent.wait_for_log("started")
    agent.signal(signal.SIGUSR2)
    agent.wait_for_log("stop waits for the thread 'worker'")
    assert "daemon=True" in agent.log()


def test_events_wait_through_a_typo_in_the_fix_for_a_failing_start(agents, config, drop):
    drop(STARTS_WITH.format("1 / 0"))
    agent = agents.start("serfd", "n1", config=config)
    agent.wait_for_log("start failed, next attempt")
    serfctl(agent, "event", "-coalesce=false", "deploy")
    drop(STARTS_WITH.format("pass("))
    assert "stays, with its waiting events" in serfctl(agent, "reload")
    drop(STARTS_WITH.format("pass"))
    serfctl(agent, "reload")
    agent.wait_for_log("has got deploy")


def test_a_slow_start_is_announced_to_systemd_and_named_by_status(agents, tmp_path, config, drop):
    drop(SLOW_START)
    config["retry_join"] = [f"127.0.0.1:{free_port()}"]
    config["plugins"] = {"mine": {"hook_timeout": "5m"}}
    with closing(Systemd(f"@serfd-test-{free_port()}")) as systemd:
        env = {"NOTIFY_SOCKET": systemd.address, "WATCHDOG_USEC": "200000", "WATCHDOG_PID": ""}
        agent = agents.prepare("serfd", "n1", config=config, env=env)
        agent.launch(f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}")
        agent.wait_for_log("waiting")
        # A single WATCHDOG=1 would start the watchdog.
        assert systemd.messages() == [[f"EXTEND_TIMEOUT_USEC={int(START_TIME) + 300}000000"]]
    status = serfctl(agent, "status")
    assert "still starting: mine" in status
    assert "bootstrap" not in status


def test_a_process_prints_to_an_unread_log_and_its_last_lines_outlive_it(tmp_path, drop):
    drop(PRINTS_AND_CRASHES)
    config = {"drop_in_dir": "plugins.d", "plugins": {"mine": {"event_retries": 1}}}
    rpc = write_config(tmp_path, config)
    pipe, read = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}, bytearray()
    with subprocess.Popen([SERFD, "--config-dir", "."], cwd=tmp_path, bufsize=0, **pipe) as daemon:
        try:
            os.set_blocking(daemon.stdout.fileno(), False)
            with until("the daemon answers", lambda: client.connect(rpc)) as serf:
                serf.event("talk", coalesce=False)
            until("a new process has the event", (tmp_path / "replaced").exists)
            until(
                "the last lines arrive",
                lambda: read.extend(daemon.stdout.readall() or b"") or b"last words" in read,
            )
            assert read.count(b"x") >= 300_000
        finally:
            daemon.kill()


@contextmanager
def daemon_with_log(folder, kind, **settings):
    """Yield a daemon whose drop-ins have their own processes, and the reading end of its log."""
    write_config(folder, {"drop_in_dir": "plugins.d", "own_process": True} | settings)
    if kind == "socket":
        reader, writer = (each.detach() for each in socket.socketpair())
    else:
        reader, writer = os.pipe() if kind == "pipe" else os.openpty()
    argv = [SERFD, "--config-dir", "."]
    with subprocess.Popen(argv, cwd=folder, stdout=writer, stderr=writer) as daemon:
        os.close(writer)
        try:
            yield daemon, reader
        finally:
            daemon.kill()
            os.close(reader)


def read_until(log, word, pause=0.0):
    read = bytearray()
    while word not in read[-5000:]:
        assert select.select([log], [], [], 20)[0], f"{word} has not arrived"
        more = os.read(log, 4096)
        assert more, f"the log ends without {word}"
        read += more
        time.sleep(pause)
    return read


def numbers_in(log):
    return [int(each) for each in re.findall(rb"<(\d+)>", log)]


@pytest.mark.parametrize("kind", ["pipe", "socket", "terminal"])
def test_a_slow_reader_gets_all_that_a_process_prints(tmp_path, drop, kind):
    drop(PRINTS_MUCH)
    with daemon_with_log(tmp_path, kind) as (_, log):
        read = read_until(log, b"<1999>", pause=0.002)
    assert numbers_in(read) == list(range(2000))


def test_a_reader_that_pauses_gets_all_that_a_process_prints(tmp_path, drop):
    drop(PRINTS_MUCH)
    with daemon_with_log(tmp_path, "pipe") as (_, log):
        read = read_until(log, b"<0>")
        time.sleep(3)
        read += read_until(log, b"<1999>")
    assert numbers_in(read) == list(range(2000))


def test_a_process_that_fills_the_queue_of_an_unread_log_is_not_killed(tmp_path, drop):
    drop(PRINTS_MUCH + "    os.mkdir('printed')")
    with daemon_with_log(tmp_path, "pipe", hook_timeout="6s"):
        until("the plugin has started", (tmp_path / "printed").exists)


@pytest.mark.parametrize("plugin", [PRINTS_MUCH, PRINTS_MUCH_IN_A_THREAD], ids=["hook", "thread"])
def test_a_reader_that_stays_slow_does_not_hold_up_a_process_for_long(tmp_path, drop, plugin):
    drop(plugin + "    os.mkdir('printed')")
    with daemon_with_log(tmp_path, "pipe") as (_, log):
        read = read_until(log, b"<0>")
        while not (tmp_path / "printed").exists() and len(read) < 2_000_000:
            time.sleep(0.8)
            read += os.read(log, 1 << 16)
    assert len(read) < 2_000_000  # of 4 MB


def test_the_wait_for_an_unread_log_does_not_count_as_blocking(tmp_path, drop):
    drop(PRINTS_AND_WORKS)
    with daemon_with_log(tmp_path, "pipe", hook_timeout="12s"):
        until("the work has ended", (tmp_path / "worked").exists)
    assert (tmp_path / "starts").read_text() == "+"


@pytest.mark.parametrize("is_blocking", [True, False])
def test_what_a_process_prints_to_its_own_pipe_stays_out_of_the_log(tmp_path, drop, is_blocking):
    drop(f"IS_BLOCKING = {is_blocking}\n{PRINTS_TO_ITS_PIPE}")
    with daemon_with_log(tmp_path, "pipe") as (_, log):
        until("the plugin has started", (tmp_path / "printed").exists)
        assert numbers_in(read_until(log, b"copied")) == []
    assert numbers_in((tmp_path / "rows").read_bytes()) == list(range(200))


def test_a_process_that_redirects_its_output_to_a_file_loses_none(tmp_path, drop):
    drop(REDIRECTS_OUTPUT)
    with daemon_with_log(tmp_path, "pipe"):
        until("the plugin has started", (tmp_path / "printed").exists)
    assert (tmp_path / "own.log").read_text() == "from print\nfrom echo\n"


@pytest.mark.parametrize("kind", ["pipe", "socket", "terminal"])
def test_threads_signals_and_finalizers_print_to_an_unread_log(tmp_path, drop, kind):
    drop(PRINTS_FROM_EVERYWHERE)
    with daemon_with_log(tmp_path, kind) as (daemon, log):
        until("the plugin has started", (tmp_path / "printed").exists)
        read = read_until(log, b"<99>")
        daemon.terminate()
        read += read_until(log, b"<atexit>")
    assert numbers_in(read) == list(range(100))
    assert (read.count(b"<del>"), read.count(b"<atexit>")) == (100, 1)
    assert b"<signal>" in read


def test_the_log_status_and_doctor_lead_from_a_blocking_hook_to_own_process(agents, tmp_path, drop):
    drop(STARTS_WITH.format("time.sleep(1)"))
    config = {"own_process": False}
    agent = agents.start("serfd", "n1", f"--drop-in-dir={tmp_path}/plugins.d", config=config)
    agent.wait_for_log("set own_process = true")
    for command in ("status", "doctor"):
        assert "set own_process = true in [plugins.mine]" in serfctl(agent, command)

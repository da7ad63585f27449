"""Real children that misbehave, and their daemon."""

import os
import re
import signal
import socket
from pathlib import Path
from urllib.request import urlopen

import pytest

from serfd.plugin_host.durable.journal import FILE
from tests.end_to_end.processes import SERFCTL, SERFD, free_port, run, toml, until
from tests.end_to_end.user_events import send_events

pytestmark = pytest.mark.daemon

UNRULY = """
import os, re, subprocess, time
from serfd.hooks import HttpAnswer, hookimpl

def spin_in_c(): re.match("(a+)+$", "a" * 99 + "b")
def sleep(): time.sleep(600)  # the fault under test: it blocks until the daemon ends the process
def crash(): os.kill(os.getpid(), 11)
def grow(): hoard = b"x" * 90_000_000; time.sleep(600)  # keeps the memory until it is ended
def fork(): open("grandchild", "w").write(str(subprocess.Popen(["sleep", "99"]).pid)); spin_in_c()

diary = open("diary", "a")

@hookimpl
def user_event(event, agent):
    if event.name in globals() and not os.path.exists("tried"):
        open("tried", "w").close()
        globals()[event.name]()
    diary.write(event.name)
    agent.logger.info("handled %s", event.name)

@hookimpl
def http_request(agent):
    return HttpAnswer(200, "text/plain", b"", stream=lambda to: agent.later(0, to.write, b"more"))
"""


@pytest.fixture
def start(agents, tmp_path):
    def start(more="", others=(), **table):
        (tmp_path / "unruly.py").write_text(UNRULY + more)
        plugins = {"unruly": table, **dict(others)}
        config = {"plugin_dirs": [str(tmp_path)], "plugins": plugins}
        agent = agents.start("serfd", "n1", config=config)
        until("it runs", lambda: stats(agent)["State"] == "running")
        return agent

    return start


def stats(agent, place=0):
    with agent.client() as client:
        return client.plugins()[place]


def count_open_files(agent):
    """Leave out the plugin's journal, which its first event opens."""
    links = Path(f"/proc/{agent.pid}/fd").iterdir()
    return sum(FILE not in os.path.realpath(link) for link in links)


def has_ended(pid):
    try:
        return ") Z " in Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return True


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "table", "why"),
    [
        ("spin_in_c", {"hook_timeout": "1s"}, "blocked for 1 s"),
        ("sleep", {"hook_timeout": "1s"}, "blocked for 1 s"),
        ("crash", {}, "signal 11"),
        ("grow", {"memory_limit": "80MB"}, "memory_limit"),
    ],
)
def test_a_child_is_replaced_and_gets_the_next_event(start, fault, table, why):
    agent = start(**table)
    first = stats(agent)["Pid"]
    files = count_open_files(agent)
    send_events(agent, fault, "after")
    agent.wait_for_log("handled after")
    log, now = agent.log(), stats(agent)
    assert log.index(f" in {fault}\n") < log.index("handled after")
    assert f"handled {fault}" not in log, "a hook that was cut off does not start again"
    assert now["Timeouts"] == ("blocked" in why)
    assert why in now["LastError"]
    assert f"user_event('{fault}')" in now["LastError"]
    assert (now["Restarts"], now["Lost"], now["Stalls"]) == (1, 1, 0)
    assert not Path(f"/proc/{first}").exists()
    until("no file leaks", lambda: count_open_files(agent) <= files)


@pytest.mark.long
def test_an_event_waits_for_the_next_process_if_a_timer_has_blocked_the_last(start, tmp_path):
    blocks = """
def block():
    if not os.path.exists("blocking"):
        open("blocking", "w").close()
        sleep()
@hookimpl
def start(agent): agent.later(0.1, block)
"""
    agent = start(blocks, hook_timeout="3s")
    until("it blocks", (tmp_path / "blocking").exists)
    send_events(agent, "meanwhile")
    agent.wait_for_log("handled meanwhile")
    assert (stats(agent)["Restarts"], stats(agent)["Lost"]) == (1, 0)
    assert "during" not in stats(agent)["LastError"]


def test_the_daemon_answers_while_a_hook_blocks(start, tmp_path):
    agent = start()
    send_events(agent, "sleep")
    until("it blocks", (tmp_path / "tried").exists)
    assert (stats(agent)["State"], stats(agent)["Restarts"]) == ("running", 0)
    agent.kill()


def test_a_spinning_child_and_its_children_end_when_the_daemon_is_killed(start, tmp_path):
    agent = start()
    send_events(agent, "fork")
    file = tmp_path / "grandchild"
    pids = stats(agent)["Pid"], until("it has forked", lambda: file.exists() and file.read_text())
    agent.kill()
    until("both have ended", lambda: all(map(has_ended, pids)))


def test_a_reload_keeps_the_port_and_the_daemon_answers_during_a_slow_import(start, tmp_path):
    port = free_port()
    listens = f"""
@hookimpl
def start(agent):
    if os.path.exists("go"):
        agent.logger.info("not listening yet")
        while not os.path.exists("sent"): time.sleep(0.01)  # polls for the test's go-ahead
    port = agent.listen_udp("127.0.0.1:{port}", lambda *datagram: port.send(*datagram))
"""
    agent = start(listens)
    # The import blocks, and polls for the file by which the test lets it go on.
    slow = 'print("importing")\nwhile not os.path.exists("go"): time.sleep(0.01)'
    (tmp_path / "unruly.py").write_text(UNRULY + listens + slow)
    agent.signal(signal.SIGHUP)
    agent.wait_for_log("importing")
    send_events(agent, "meanwhile")
    agent.wait_for_log("handled meanwhile")
    (tmp_path / "go").touch()
    agent.wait_for_log("not listening yet")
    assert (tmp_path / "diary").read_text() == "meanwhile", "the old process has flushed its files"
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(30)
        client.sendto(b"early", ("127.0.0.1", port))
        (tmp_path / "sent").touch()
        assert client.recv(9) == b"early"
    assert "[ERR]" not in agent.log()


@pytest.mark.slow
def test_a_file_that_crashes_at_its_import_changes_nothing(start, tmp_path):
    agent = start()
    before = stats(agent)
    (tmp_path / "unruly.py").write_text(UNRULY + "crash()")
    agent.signal(signal.SIGHUP)
    agent.wait_for_log("nothing is changed: plugin 'unruly': its process was ended by signal 11")
    assert stats(agent) == before


@pytest.mark.long
def test_a_slow_first_tags_may_exceed_hook_timeout_and_is_logged(start):
    # The duration is under test: only a step of over 5 s is logged, by the child's real clock.
    agent = start("@hookimpl\ndef first_tags(): time.sleep(5.1)", hook_timeout="2s")
    assert re.search(r"\[WARN\].* plugin unruly: first_tags took \d+ s", agent.log())


@pytest.mark.long
def test_load_timeout_limits_the_import_and_the_error_names_it(tmp_path):
    (tmp_path / "unruly.py").write_text(UNRULY + "sleep()")
    config = {"own_process": True, "plugin_dirs": ["."], "plugins": {"unruly": {}}}
    config |= {"bind": "127.0.0.1:0", "load_timeout": "2s"}
    (tmp_path / "serfd.toml").write_text(toml(config))
    done = run(SERFD, "--check", "--config=serfd.toml", cwd=tmp_path)
    assert "blocked for 2 s in its import; raise load_timeout if it needs longer" in done.stderr


def test_loading_does_not_wait_for_work_that_init_has_scheduled(tmp_path):
    plugin = "class Plugin:\n    def __init__(self, agent): agent.reactor.callLater(0, sleep)"
    (tmp_path / "unruly.py").write_text(UNRULY + plugin)
    config = {"own_process": True, "plugin_dirs": ["."], "plugins": {"unruly": {}}}
    config |= {"bind": "127.0.0.1:0", "load_timeout": "10s", "hook_timeout": "1s"}
    (tmp_path / "serfd.toml").write_text(toml(config))
    done = run(SERFD, "--check", "--config=serfd.toml", cwd=tmp_path)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_a_streamed_response_ends_with_the_child(start):
    address = f"127.0.0.1:{free_port()}"
    agent = start(others={"http": {"listen": [address]}})
    assert not stats(agent, 1)["OwnProcess"]
    with urlopen(f"http://{address}/v1/unruly/x", timeout=30) as response:
        assert response.read(4) == b"more"
        send_events(agent, "crash")
        assert response.read() == b""


@pytest.mark.slow
def test_a_signal_to_all_processes_stops_the_plugin_and_a_hanging_stop_is_ended(start):
    agent = start("@hookimpl\ndef stop(): spin_in_c()", hook_timeout="1s")
    for pid in (stats(agent)["Pid"], agent.pid):
        os.kill(pid, signal.SIGTERM)
    agent.wait_for_log("shutdown complete")
    assert " in stop\n" in agent.log()


@pytest.mark.long
def test_a_problem_ends_with_the_process_that_reported_it(start):
    agent = start("""
from serfd.hooks import NodeProblem
@hookimpl
def start(agent): agent.report_problem(NodeProblem("mine", str(os.getpid()), "none"))
""")
    send_events(agent, "crash", "after")
    agent.wait_for_log("handled after")
    with agent.client() as client:
        problems = client.call("problems")["Problems"]
    (problem,) = (it for it in problems if it["kind"] == "mine")
    assert problem["cause"] == str(stats(agent)["Pid"])


@pytest.mark.slow
def test_a_stall_in_the_daemon_is_named_by_serfctl(start):
    agent = start("def sleep(): time.sleep(0.2)", own_process=False)
    send_events(agent, "sleep", "after")
    agent.wait_for_log("handled after")
    for command in ("plugins", "status"):
        shown = run(SERFCTL, command, f"-rpc-addr={agent.rpc_addr}").stdout
        assert "user_event" in shown
        assert "own_process" in shown


def test_a_bundled_plugin_and_one_that_asks_for_it_run_in_the_daemon(start):
    says = "@hookimpl\ndef start(agent): agent.logger.info('runs in %d.', os.getpid())"
    agent = start(says, others={"script": {"handlers": ["user=true"]}}, own_process=False)
    agent.wait_for_log(f"runs in {agent.pid}.")
    lists = Path(f"/proc/{agent.pid}/task").glob("*/children")
    assert not "".join(file.read_text() for file in lists)


@pytest.mark.slow
def test_a_program_of_agent_run_outlives_the_daemon_and_the_plugins_process(start, tmp_path):
    runs = """
@hookimpl
def start(agent):
    agent.run(["sh", "-c", "touch begun; until [ -e go ]; do sleep 0.1; done; echo; touch done"])
"""
    agent = start(runs)
    until("the program runs", (tmp_path / "begun").exists)
    pid = stats(agent)["Pid"]
    agent.signal(signal.SIGINT)
    assert agent.exit_code() == 0
    assert has_ended(pid)
    (tmp_path / "go").touch()
    until("the program has finished", (tmp_path / "done").exists)

"""Metrics of the running daemon, and its log as JSON and in syslog."""

import json
import re
import signal
import socket
import sys
import threading
from pathlib import Path

import pytest

from tests.end_to_end.processes import AgentProcess, Agents, run, until

pytestmark = pytest.mark.daemon

WITH_SYSLOG_PATH = """
import sys
from serfd.config import settings

settings.SYSLOG_PATHS = (sys.argv.pop(1),)
from serfd.daemon.main import main

sys.exit(main())
"""
"""The program with another path for the socket of syslog."""


class Receiver:
    """A socket, and the datagrams that it received."""

    def __init__(self, bound: socket.socket) -> None:
        self._socket = bound
        bound.settimeout(0)
        self.datagrams: list[bytes] = []

    @property
    def port(self) -> int:
        port: int = self._socket.getsockname()[1]
        return port

    def lines(self) -> list[str]:
        while True:
            try:
                self.datagrams.append(self._socket.recv(1 << 20))
            except BlockingIOError:
                return b"".join(self.datagrams).decode().splitlines()


@pytest.fixture
def statsd():
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as bound:
        bound.bind(("127.0.0.1", 0))
        yield Receiver(bound)


@pytest.fixture
def statsite():
    """A port, the data sent to it, and the thread that reads until the connection is closed."""
    received: list[bytes] = []
    with socket.socket() as listening:
        listening.bind(("127.0.0.1", 0))
        listening.listen()

        def read() -> None:
            connection, _ = listening.accept()
            with connection:
                while piece := connection.recv(1 << 20):
                    received.append(piece)

        reading = threading.Thread(target=read, daemon=True)
        reading.start()
        yield listening.getsockname()[1], received, reading


def test_statsd_and_statsite_receive_all_metrics_until_the_end(agents, statsd, statsite):
    port, received, reading = statsite
    config = {
        "statsd_addr": f"127.0.0.1:{statsd.port}",
        "statsite_addr": f"127.0.0.1:{port}",
        "snapshot_path": "counts.snapshot",
    }
    agent = agents.start("serfd", "counts", config=config)
    agents.start("serfd", "friend").join(agent)
    with agent.client() as client:
        client.call("event", {"Name": "deploy it", "Payload": b"", "Coalesce": False})
        client.leave()
    assert agent.exit_code() == 0
    reading.join(60)
    lines = statsd.lines()
    assert b"".join(received).decode().splitlines() == lines
    assert max(map(len, statsd.datagrams)) <= 1400
    form = re.compile(r"serf-agent\.[!-9;-{}~]+:-?\d+\.\d{6}\|(c|g|ms)")
    assert [line for line in lines if not form.fullmatch(line)] == []
    for line in (
        "serf-agent.serf.events.deploy_it:1.000000|c",
        "serf-agent.serf.events:1.000000|c",
        "serf-agent.serf.member.left:1.000000|c",
        f"serf-agent.{socket.gethostname()}.memberlist.health.score:0.000000|g",
    ):
        assert line in lines
    joins = [float(re.split("[:|]", line)[1]) for line in lines if "serf.member.join" in line]
    assert sum(joins) == 2
    assert any(re.fullmatch(r"serf-agent\.serf\.snapshot\.appendLine:.*\|ms", x) for x in lines)


def test_sigusr1_logs_all_metrics_since_the_start(agents):
    agent = agents.start("serfd", "counts")
    shown = re.compile(
        r"^\[\d{4}-\d\d-\d\d \d\d:\d\d:\d\d \+0000 UTC\]"
        r"\[C\] 'serf-agent\.serf\.member\.join': Count: 1 Sum: 1\.000$",
        re.MULTILINE,
    )
    agent.signal(signal.SIGUSR1)
    until("the metrics are logged", lambda: len(shown.findall(agent.log())) == 1)
    agent.signal(signal.SIGUSR1)
    until("the metrics are logged again", lambda: len(shown.findall(agent.log())) == 2)
    assert "'serf-agent.runtime.sys_bytes': " in agent.log()
    assert "Caught signal" not in agent.log()
    agent.signal(signal.SIGTERM)
    assert agent.exit_code() == 1


def test_without_an_address_garbage_collections_are_not_measured(agents):
    agent = agents.start("serfd", "counts")
    agent.signal(signal.SIGUSR1)
    until("the metrics are logged", lambda: "serf.member.join" in agent.log())
    # Garbage collections are measured only for statsd and statsite.
    assert "gc_pause_ns" not in agent.log()


# Logs


def test_the_log_can_be_written_as_json(agents):
    agent = agents.start("serfd", "objects", config={"log_format": "json"})
    agent.signal(signal.SIGHUP)
    until("the reload is complete", lambda: "Reload complete" in agent.log())
    lines = [line for line in agent.log().splitlines() if line.startswith("{")]
    records = [json.loads(line) for line in lines]
    assert {tuple(each) for each in records} == {("time", "level", "component", "message")}
    assert all(
        re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z", each["time"]) for each in records
    )
    [start] = [each for each in records if each["message"] == "Serf agent starting"]
    assert (start["level"], start["component"]) == ("INFO", "agent")
    # No line is in the text format.
    assert "[INFO]" not in agent.log()


@pytest.mark.slow
def test_changing_the_log_format_needs_a_restart(agents, tmp_path):
    agent = agents.start("serfd", "objects", config={"log_format": "json"})
    (tmp_path / "objects.toml").write_text('log_format = "text"\nenable_syslog = true\n')
    agent.signal(signal.SIGHUP)
    until("the reload is complete", lambda: "Reload complete" in agent.log())
    for key in ("log_format", "enable_syslog"):
        assert f'"message": "{key} has changed: needs a restart"' in agent.log()


def logging_to(agents: Agents, path: Path, *options: str) -> AgentProcess:
    """Return an agent that logs to a syslog socket at `path`, and is not started yet."""
    command = [sys.executable, "-c", WITH_SYSLOG_PATH, str(path)]
    agent = AgentProcess(
        "serfd", "logs", command, ["-syslog", *options], folder=path.parent, env={}
    )
    agents.all.append(agent)
    return agent


def test_the_log_in_syslog_looks_like_serfs_and_survives_a_restart_of_syslog(agents, tmp_path):
    path, config = tmp_path / "log", tmp_path / "logs.toml"
    config.write_text('syslog_facility = "local3"\n')
    agent = logging_to(agents, path, f"-config-file={config}")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as bound:
        bound.bind(str(path))
        agents.launch(agent)
        syslog = Receiver(bound)
        pattern = rf"<157>[A-Z][a-z]{{2}} [ 1-3]\d \d\d:\d\d:\d\d serfd\[{agent.pid}\]: "
        until(
            "syslog receives the first lines",
            lambda: any("agent: Serf agent starting" in x for x in syslog.lines()),
        )
        assert all(re.match(pattern, line) for line in syslog.lines())
    path.unlink()
    config.write_text('syslog_facility = "local3"\nlog_level = "WARN"\nprofile = "wan"\n')
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as bound:
        bound.bind(str(path))
        syslog = Receiver(bound)
        agent.signal(signal.SIGHUP)
        until(
            "the new syslog receives lines",
            lambda: any("profile has changed" in x for x in syslog.lines()),
        )
        agent.signal(signal.SIGTERM)
        agent.exit_code()
        # The new level applies to syslog as well.
        assert not any("Reload complete" in line for line in syslog.lines())


@pytest.mark.slow
def test_a_missing_syslog_is_an_error_that_says_what_to_do(tmp_path):
    path = tmp_path / "log"
    anywhere = ("-bind=127.0.0.1:0", "-rpc-addr=127.0.0.1:0")
    done = run(sys.executable, "-c", WITH_SYSLOG_PATH, str(path), "-syslog", *anywhere)
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr == (
        f"serfd: Syslog setup failed: nothing listens at {path}; start a syslog service, or set "
        "enable_syslog = false\n"
    )


def test_warnings_of_a_plugins_own_logger_are_logged(agents, tmp_path):
    folder = tmp_path / "plugins"
    folder.mkdir()
    (folder / "foreign.py").write_text(
        "import logging\n"
        "from serfd.hooks import hookimpl\n\n\n"
        "class Plugin:\n"
        "    def __init__(self, agent): pass\n\n"
        "    @hookimpl\n"
        "    def start(self):\n"
        "        logging.getLogger('mylib').info('hidden')\n"
        "        logging.getLogger('mylib').warning('visible')\n"
    )
    config = {"plugin_dirs": [str(folder)], "plugins": {"foreign": {}}}
    agent = agents.start("serfd", "logs", config=config)
    until("the warning is logged", lambda: "[WARN] mylib: visible" in agent.log())
    assert "mylib: hidden" not in agent.log()

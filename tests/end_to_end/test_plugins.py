"""Plugins in real daemons: their events in a cluster, and across a kill, a reload and a failure."""

import json
import os
import pty
import re
import signal
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.end_to_end.processes import SERFCTL, AgentProcess, Agents, until
from tests.end_to_end.user_events import send_events

pytestmark = pytest.mark.daemon

DIARY = '''
"""Write events to a file; a user event `wait` hangs forever, `fail` raises."""

from serfd.hooks import Struct, hookimpl
from twisted.internet.defer import Deferred


class Plugin:
    class Settings(Struct):
        file: str
        mark: str = ""

    def __init__(self, agent, settings):
        self._agent, self._settings = agent, settings

    def _note(self, line):
        with open(self._settings.file, "a") as diary:
            diary.write(f"{self._settings.mark}{line}\\n")

    @hookimpl
    def start(self):
        self._note("start")

    @hookimpl
    def reload(self, settings):
        self._settings = settings
        self._note("reload")

    @hookimpl
    def member_join(self, members):
        for member in members:
            self._note(f"join {member.name}")

    @hookimpl
    def member_failed(self, members):
        for member in members:
            self._note(f"failed {member.name}")

    @hookimpl
    async def user_event(self, event):
        if event.name == "wait":
            await Deferred()
        if event.name == "fail":
            raise ValueError("no such luck")
        self._note(f"event {event.name}")

    @hookimpl
    async def query(self, query):
        if query.name == "ask":
            return ",".join([answer.sender async for answer in self._agent.query("name")])
        return self._agent.name if query.name == "name" else None
'''


@pytest.fixture(autouse=True, params=[False, True], ids=["in the daemon", "own process"])
def _both_modes(request, monkeypatch):
    monkeypatch.setattr(Diary, "own_process", request.param)


class Diary:
    """The plugin's file, and the configuration of its daemon."""

    own_process = False

    def __init__(self, folder: Path, name: str = "diary") -> None:
        (folder / "plugins").mkdir(exist_ok=True)
        (folder / "plugins" / "diary.py").write_text(DIARY)
        self.file = folder / f"{name}.txt"
        self.name = name
        self.config: dict[str, Any] = {
            "plugin_dirs": [str(folder / "plugins")],
            "own_process": self.own_process,
            "state_dir": str(folder / "state"),
            "plugins": {name: {"plugin": "diary", "file": str(self.file)}},
        }

    def lines(self) -> list[str]:
        return self.file.read_text().splitlines() if self.file.exists() else []

    def wait(self, line: str) -> None:
        until(f"{self.name} has the line {line!r}", lambda: line in self.lines())


def plugins(agent: AgentProcess) -> dict[str, dict[str, Any]]:
    """Return the output of `serfctl plugins`, by plugin."""
    done = subprocess.run(
        [SERFCTL, "plugins", "-format=json", f"-rpc-addr={agent.rpc_addr}"],
        check=True, capture_output=True, text=True,
    )  # fmt: skip
    return {each["name"]: each for each in json.loads(done.stdout)["plugins"]}


def test_a_plugin_receives_events_sends_queries_and_is_listed(
    agents: Agents, tmp_path: Path
) -> None:
    diary = Diary(tmp_path)
    first = agents.start("serfd", "n1", "-profile=local", config=diary.config)
    other = agents.start("serfd", "n2", "-profile=local", config=Diary(tmp_path, "two").config)
    other.join(first)
    diary.wait("join n2")
    send_events(other, "deploy")
    diary.wait("event deploy")
    with other.client() as client:
        answers = {a["From"]: a["Payload"] for a in client.query("ask") if a["Type"] == "response"}
    # Each queries all nodes within its answer; the answers arrive in any order.
    assert {name: sorted(answer.split(b",")) for name, answer in answers.items()} == {
        "n1": [b"n1", b"n2"],
        "n2": [b"n1", b"n2"],
    }
    other.kill()
    diary.wait("failed n2")
    assert diary.lines()[:2] == ["start", "join n1"]
    listed = plugins(first)["diary"]
    assert (listed["state"], listed["errors"], listed["lost"]) == ("running", 0, 0)
    assert listed["source"].endswith("diary.py (plugin_dirs)")


@pytest.mark.slow
def test_a_durable_plugin_receives_unhandled_events_after_a_kill(
    agents: Agents, tmp_path: Path
) -> None:
    diary = Diary(tmp_path)
    diary.config["plugins"]["diary"]["durable"] = True
    agent = agents.start("serfd", "n1", config=diary.config)
    send_events(agent, "one", "wait", "two", "three")
    diary.wait("event one")
    until("two events wait", lambda: plugins(agent)["diary"]["waiting"] == 2)
    agent.kill()
    # A version of the plugin that does not hang.
    source = tmp_path / "plugins" / "diary.py"
    source.write_text(DIARY.replace("await Deferred()", "pass"))
    agent.restart()
    diary.wait("event three")
    assert diary.lines() == [
        "start", "join n1", "event one", "start", "event wait", "event two", "event three",
        "join n1",
    ][: len(diary.lines())]  # fmt: skip
    agent.signal(signal.SIGTERM)
    agent.exit_code()
    agent.restart()
    until("no event waits", lambda: plugins(agent)["diary"]["waiting"] == 0)
    assert diary.lines().count("event three") == 1


def status_of(agent: AgentProcess) -> subprocess.CompletedProcess[str]:
    argv = [SERFCTL, "status", f"-rpc-addr={agent.rpc_addr}"]
    return subprocess.run(argv, capture_output=True, text=True)


def test_a_failing_plugin_is_shown_and_a_reload_of_its_fixed_file_cures_it(
    agents: Agents, tmp_path: Path
) -> None:
    diary = Diary(tmp_path)
    agent = agents.start("serfd", "n1", config=diary.config)
    # The pause doubles with each failure, so these keep the plugin failing for over a minute.
    send_events(agent, *["fail"] * 9, "after")
    until("the plugin is failing", lambda: plugins(agent)["diary"]["state"] == "failing")
    assert "ValueError: no such luck" in plugins(agent)["diary"]["last_error"]
    failing = status_of(agent)
    assert failing.returncode == 1
    assert re.search("^Error: .*plugin diary .*'fail'.*no such luck", failing.stdout, re.MULTILINE)
    source = tmp_path / "plugins" / "diary.py"
    source.write_text(DIARY.replace('raise ValueError("no such luck")', "pass"))
    agent.signal(signal.SIGHUP)
    diary.wait("event after")
    until("the plugin runs again", lambda: plugins(agent)["diary"]["state"] == "running")
    assert status_of(agent).returncode == 0


def test_new_settings_are_passed_to_the_running_plugin(agents: Agents, tmp_path: Path) -> None:
    diary = Diary(tmp_path)
    agent = agents.prepare("serfd", "n1", config=diary.config)
    agents.launch(agent)
    diary.wait("join n1")
    config = tmp_path / "n1.toml"
    config.write_text(config.read_text() + 'mark = "new "\n')
    agent.signal(signal.SIGHUP)
    diary.wait("new reload")
    send_events(agent, "x")
    diary.wait("new event x")
    assert diary.lines().count("start") == 1


ENDLESS_STOP = """
from serfd.hooks import hookimpl
from twisted.internet.defer import CancelledError

@hookimpl
def start(agent):
    agent.logger.warning("started")

@hookimpl
async def stop(agent):
    try:
        await agent.sleep(600)
    except CancelledError:
        agent.logger.warning("cancelled")
"""


@pytest.mark.long
def test_a_stop_that_takes_too_long_sees_its_cancellation(agents, tmp_path):
    (tmp_path / "endless.py").write_text(ENDLESS_STOP)
    tables = {"endless": {"own_process": Diary.own_process, "hook_timeout": "30s"}}
    config = {"hook_timeout": "2s", "plugin_dirs": [str(tmp_path)], "plugins": tables}
    agent = agents.start("serfd", "n1", config=config)
    agent.wait_for_log("endless: started")
    agent.signal(signal.SIGUSR2)
    agent.wait_for_log("endless: cancelled")


def notes_at_a_terminal(agent: AgentProcess, command: str) -> list[str]:
    """Run a command of serfctl that must succeed; return the notes that a person sees."""
    screen, terminal = pty.openpty()
    argv = [SERFCTL, command, f"-rpc-addr={agent.rpc_addr}"]
    subprocess.run(argv, stdout=terminal, stderr=terminal, check=True)
    os.write(terminal, b"END\n")
    with open(screen) as lines, open(terminal):
        return [line.strip() for line in iter(lines.readline, "END\n") if line.startswith("Note:")]


def test_all_are_warned_of_a_lost_event_and_only_a_person_of_a_file_that_never_runs(
    agents: Agents, tmp_path: Path
) -> None:
    diary, dropped = Diary(tmp_path), tmp_path / "dropped"
    dropped.mkdir(mode=0o755)
    (dropped / "join.sh").write_text("#!/bin/sh\n")
    agent = agents.start("serfd", "n1", config=diary.config | {"drop_in_dir": str(dropped)})
    assert notes_at_a_terminal(agent, "status") == []
    send_events(agent, "fail")
    until("the event is lost", lambda: plugins(agent)["diary"]["lost"] == 1)
    assert notes_at_a_terminal(agent, "status") == []
    shown = status_of(agent).stdout
    [warning] = re.findall("^Warning: .*plugin diary .*'fail'.*", shown, re.MULTILINE)
    line = DIARY[: DIARY.index("raise ValueError")].count("\n") + 1
    assert "user_event('fail'): ValueError: no such luck" in warning
    assert f"diary.py:{line}" in warning
    for command in "plugins", "reload":
        [note] = notes_at_a_terminal(agent, command)
        assert note.startswith(f"Note: serfd does not run {dropped}/join.sh; ")
    for command in "status", "plugins", "reload":
        argv = [SERFCTL, command, f"-rpc-addr={agent.rpc_addr}"]
        assert subprocess.run(argv, check=True, capture_output=True).stderr == b""
    agent.wait_for_log("Reload complete")
    assert agent.log().count("[INFO] agent: serfd does not run") == 1

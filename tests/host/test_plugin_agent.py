"""The node as one plugin sees it."""

import os
import sys
from pathlib import Path
from typing import Any

import pytest

import serfd
from serfd.errors import ConfigError
from serfd.events import Status
from serfd.hooks import Agent, KeyResult, UserEvent, hookimpl
from serfd.host.plugin_agent import PluginAgent
from serfd.subprocesses.process import ProcessResult
from tests.host.stand_in_node import NUMBERS, RAN, Caller, StandInNode


@pytest.fixture
def node() -> StandInNode:
    return StandInNode()


@pytest.fixture
def agent(node: StandInNode, tmp_path: Path) -> PluginAgent:
    return PluginAgent(node, "notebook", tmp_path / "state")


def test_the_agent_passes_on_what_the_daemon_reports(agent: PluginAgent, node: StandInNode) -> None:
    assert agent.version == serfd.__version__
    assert agent.stats() == {"serf": {"isolated": "false"}}
    assert agent.plugins() == [NUMBERS]
    assert agent.status_counts() == {Status.ALIVE: 2}


def test_all_figures_can_be_read_and_the_process_is_measured(
    agent: PluginAgent, node: StandInNode
) -> None:
    node.metrics.count("serf.events")
    agent.metrics.count("lines")
    figures = agent.metrics.all()
    assert figures.counters == {"serf.events": 1, "plugins.notebook.lines": 1}
    assert figures.gauges["runtime.sys_bytes"] > 1e6


def test_a_program_gets_the_daemons_environment_without_the_variables_of_systemd(
    agent: PluginAgent, node: StandInNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", "/run/systemd/notify")
    monkeypatch.setenv("HOME", "/somewhere")
    results: list[ProcessResult] = []
    _ = agent.run(["true"]).addCallback(results.append)
    assert results == [RAN]
    assert node.ran["env"]["HOME"] == "/somewhere"
    assert "NOTIFY_SOCKET" not in node.ran["env"]
    _ = agent.run(["true"], env={"HOME": "/elsewhere", "VERSION": "2"})
    assert (node.ran["env"]["HOME"], node.ran["env"]["VERSION"]) == ("/elsewhere", "2")
    assert node.ran["env"]["PATH"] == os.environ["PATH"]
    _ = agent.run(["true"], timeout=None)
    assert node.ran["timeout"] is None


def test_metrics_have_the_plugins_name(agent: PluginAgent, node: StandInNode) -> None:
    agent.metrics.count("lines", 3)
    agent.metrics.gauge("depth", 2)
    agent.metrics.sample("took", 0.5)
    assert node.metrics.counters["plugins.notebook.lines"] == 3
    assert node.metrics.gauges["plugins.notebook.depth"] == 2
    assert node.metrics.samples["plugins.notebook.took"].count == 1
    agent.metrics.sample("size", 70, unit="bytes", bounds=(64, 128))
    assert node.metrics.samples["plugins.notebook.size"].buckets == [0, 1, 0]


def test_each_plugin_has_its_own_state_dir_which_is_created_at_its_first_use(
    agent: PluginAgent, tmp_path: Path
) -> None:
    assert not (tmp_path / "state").exists()
    assert agent.state_dir == tmp_path / "state" / "notebook"
    assert agent.state_dir.stat().st_mode & 0o777 == 0o700


def test_without_a_state_dir_the_error_names_the_setting(node: StandInNode, tmp_path: Path) -> None:
    nowhere = PluginAgent(node, "notebook", None)
    with pytest.raises(ConfigError, match="plugin 'notebook' keeps files: set state_dir"):
        _ = nowhere.state_dir
    (tmp_path / "file").touch()
    blocked = PluginAgent(node, "notebook", tmp_path / "file")
    with pytest.raises(ConfigError, match=r"state_dir: cannot make .*: Not a directory"):
        _ = blocked.state_dir


def test_a_plugin_can_sleep(agent: PluginAgent, node: StandInNode) -> None:
    slept: list[None] = []
    _ = agent.sleep(5).addCallback(slept.append)
    node.reactor.advance(4.9)
    assert slept == []
    node.reactor.advance(0.1)
    assert slept == [None]
    asleep = agent.sleep(5)
    _ = asleep.addErrback(lambda failure: None)
    asleep.cancel()
    assert node.reactor.getDelayedCalls() == []


def test_a_failure_is_reported_to_the_host_while_the_plugin_runs(agent: PluginAgent) -> None:
    caller = Caller()
    agent.failed("too early")
    agent.serve(caller)
    agent.failed("no disk")
    assert caller.called == ["failed: no disk"]


class Admin:
    """Runs the commands that user events name."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self.keys: list[KeyResult] = []
        self.log: list[str] = []
        self.is_stopped = False

    @hookimpl
    def start(self) -> None:
        self.agent.follow_log(self.log.extend, "WARN")

    @hookimpl
    async def user_event(self, event: UserEvent) -> None:
        key = "AAECAwQFBgcICQoLDA0ODw=="
        match event.name:
            case "reload":
                self.agent.reload()
            case "stop":
                self.agent.shut_down()
            case "keys":
                for change in (self.agent.install_key, self.agent.use_key, self.agent.remove_key):
                    self.keys.append(await change(key))
                self.keys.append(await self.agent.list_keys())
            case _:
                self.agent.logger.warning("what is %s?", event.name)

    @hookimpl
    def stop(self) -> None:
        self.is_stopped = True


def test_a_plugin_can_reload_and_stop_the_daemon(serf_cluster: Any, tmp_path: Path) -> None:
    file = tmp_path / "version.py"
    file.write_text("VERSION = 1\nclass Plugin: ...\n")
    cluster = serf_cluster(2)
    cluster.load(file)
    admin = cluster.load(Admin)
    file.write_text("VERSION = 22\nclass Plugin: ...\n")
    cluster.user_event("reload")
    assert sys.modules[type(cluster.plugin("version")).__module__].VERSION == 22
    assert cluster.plugin("admin") is admin
    cluster.user_event("stop")
    cluster.run(20)
    assert admin.is_stopped
    assert cluster.member("n1", seen_by="n2").status is Status.FAILED


def test_a_plugin_learns_which_nodes_have_refused_a_change_of_keys(serf_cluster: Any) -> None:
    cluster = serf_cluster(2)
    admin = cluster.load(Admin)
    cluster.user_event("keys")
    assert [result.errors for result in admin.keys] == [2] * 4
    assert set(admin.keys[0].messages) == {"n1", "n2"}
    assert "2/2 nodes reported failure" in admin.keys[0].error


def test_a_plugin_can_follow_the_log(serf_cluster: Any) -> None:
    cluster = serf_cluster(2)
    admin = cluster.load(Admin)
    cluster.user_event("love")
    cluster.run(1)
    assert [line.partition(" [")[2] for line in admin.log] == ["WARN] plugins.admin: what is love?"]
    with pytest.raises(ValueError, match="log level 'LOUD' is unknown, expected one of TRACE, "):
        admin.agent.follow_log(print, "LOUD")

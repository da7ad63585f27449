"""The node as one plugin sees it."""

import inspect
import os
import sys
from pathlib import Path
from typing import Any, get_origin, get_type_hints

import pytest
from twisted.internet.defer import Deferred

import serfd
from serfd.base.errors import ConfigError
from serfd.events import Status
from serfd.hooks import Agent, KeyResult, UserEvent, hookimpl
from tests.plugin_host.idle import Idle


@pytest.fixture
def cluster(serf_cluster: Any, tmp_path: Path) -> Any:
    return serf_cluster(2, state_dir=tmp_path / "state")


@pytest.fixture
def agent(cluster: Any) -> Agent:
    return cluster.load(Idle, "notebook").agent


def test_the_agent_passes_on_what_the_daemon_reports(cluster: Any, agent: Agent) -> None:
    assert agent.version == serfd.__version__
    assert agent.stats()["serf"]["members"] == "2"
    assert agent.plugins() == [cluster.stats("notebook")]
    assert agent.status_counts()[Status.ALIVE] == 2


def test_all_figures_can_be_read_and_the_process_is_measured(cluster: Any, agent: Agent) -> None:
    cluster.user_event("deploy")
    agent.metrics.count("lines")
    figures = agent.metrics.all()
    assert (figures.counters["serf.events"], figures.counters["plugins.notebook.lines"]) == (1, 1)
    assert figures.gauges["runtime.sys_bytes"] > 1e6


def test_a_program_gets_the_daemons_environment_without_the_variables_of_systemd(
    cluster: Any, agent: Agent, monkeypatch: pytest.MonkeyPatch
) -> None:
    def printed(**options: Any) -> bytes:
        results: list[Any] = []
        script = 'printf %s "$HOME,$VERSION,$NOTIFY_SOCKET,$PATH"'
        _ = agent.run(["sh", "-c", script], **options).addBoth(results.append)
        cluster.run(0)
        return results[0].stdout.removesuffix(os.environb[b"PATH"])

    monkeypatch.setenv("NOTIFY_SOCKET", "@nobody-listens")
    monkeypatch.setenv("HOME", "/somewhere")
    monkeypatch.delenv("VERSION", raising=False)
    assert printed() == b"/somewhere,,,"
    assert printed(env={"HOME": "/elsewhere", "VERSION": "2"}, timeout=None) == b"/elsewhere,2,,"


def test_metrics_have_the_plugins_name(cluster: Any, agent: Agent) -> None:
    agent.metrics.count("lines", 3)
    agent.metrics.gauge("depth", 2)
    agent.metrics.sample("took", 0.5)
    assert cluster.metrics.counters["plugins.notebook.lines"] == 3
    assert cluster.metrics.gauges["plugins.notebook.depth"] == 2
    assert cluster.metrics.samples["plugins.notebook.took"].count == 1
    agent.metrics.sample("size", 70, unit="bytes", bounds=(64, 128))
    assert cluster.metrics.samples["plugins.notebook.size"].buckets == [0, 1, 0]


def test_each_plugin_has_its_own_state_dir_which_is_created_at_its_first_use(
    agent: Agent, tmp_path: Path
) -> None:
    assert not (tmp_path / "state" / "notebook").exists()
    assert agent.state_dir == tmp_path / "state" / "notebook"
    assert agent.state_dir.stat().st_mode & 0o777 == 0o700


def test_without_a_state_dir_the_error_names_the_setting(serf_cluster: Any) -> None:
    nowhere = serf_cluster(1, state_dir="").load(Idle, "notebook").agent
    with pytest.raises(ConfigError, match="plugin 'notebook' keeps files: set state_dir"):
        _ = nowhere.state_dir


def test_a_state_dir_that_cannot_be_made_is_named(agent: Agent, tmp_path: Path) -> None:
    (tmp_path / "state").mkdir(exist_ok=True)
    (tmp_path / "state" / "notebook").touch()
    with pytest.raises(ConfigError, match=r"state_dir: cannot make .*/notebook: File exists"):
        _ = agent.state_dir


def test_a_plugin_can_sleep(cluster: Any, agent: Agent) -> None:
    slept: list[None] = []
    _ = agent.sleep(5).addCallback(slept.append)
    cluster.run(4.9)
    assert slept == []
    cluster.run(0.2)
    assert slept == [None]
    calls = agent.reactor.getDelayedCalls()
    agent.sleep(5).addErrback(lambda failure: None).cancel()
    assert agent.reactor.getDelayedCalls() == calls


def test_a_failure_is_reported_to_the_host_while_the_plugin_runs(cluster: Any) -> None:
    class Early(Idle):
        def __init__(self, agent: Agent) -> None:
            super().__init__(agent)
            agent.failed("too early")

    cluster.load(Early).agent.failed("no disk")
    assert (cluster.stats().errors, cluster.stats().last_error) == (1, "no disk")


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


def public_methods():
    methods = inspect.getmembers(Agent, inspect.isfunction)
    return {name: method for name, method in methods if not name.startswith("_")}


def test_each_method_with_arguments_checks_them():
    unchecked = {
        name
        for name, method in public_methods().items()
        if len(inspect.signature(method).parameters) > 1 and not hasattr(method, "checks_arguments")
    }
    assert unchecked == set()


def test_each_method_that_returns_a_deferred_is_watched_but_as_task():
    unwatched = {
        name
        for name, method in public_methods().items()
        if get_origin(get_type_hints(method)["return"]) is Deferred
        and not hasattr(method, "is_watched")
    }
    assert unwatched == {"as_task"}

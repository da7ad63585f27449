"""How the plugin follows an engine, also one that fails."""

import errno
import os
import select
import subprocess

import pytest

from plugins.containers import NAMED_MAX
from plugins.containers.engine import EVENT_MAX
from plugins.containers.follower import COMPARISONS_MAX, PING_INTERVAL, UNREADABLE_PAUSE
from serfd.hooks import ConfigError
from serfd.protocol.wire.service_rows import INSTANCES_MAX
from tests.plugins.agents import built
from tests.plugins.containers.mock_engine import EVENTS, NETWORK_EVENTS, SOCKET

WEB = {"serfd.service": "web"}
CHECKED = {**WEB, "serfd.check.tcp": "true"}
LIST = "/containers/json"


def test_a_container_is_an_instance_on_other_nodes_while_it_runs(host, engine):
    engine.run("web-1", WEB)
    engine.run("unlabelled")
    assert [(it.id, it.name, it.port) for it in host.instances().values()] == [
        ("web-1", "web", 8080)
    ]
    engine.change("web-1", "pause", state="paused")
    assert host.health() == {}
    engine.change("web-1", "unpause", state="running")
    assert host.health() == {"web-1": "passing"}
    engine.end("web-1")
    assert host.health() == {}
    assert not host.agent.problems()


@pytest.mark.parametrize("action", ["kill", "die", "stop", "oom", "destroy"])
def test_the_list_decides_and_not_what_an_event_says(host, engine, action):
    engine.run("web-1", WEB)
    host.instances()
    heard = len(host.cluster.heard("n2"))
    engine.event(action, "web-1")
    assert host.health() == {"web-1": "passing"}
    assert len(host.cluster.heard("n2")) == heard


@pytest.mark.parametrize("lag", [0.05, 0.4, 7])
@pytest.mark.parametrize("action", ["unpause", "start"])
def test_a_container_returns_although_dockers_list_is_behind_its_event(host, engine, action, lag):
    host.use_docker()
    engine.run("web-1", WEB)
    engine.change("web-1", "pause", state="paused")
    assert host.health() == {}
    engine.change("web-1", action, state="running", listed_as="paused")
    host.cluster.run(lag)
    engine.containers["web-1"]["listed_as"] = ""
    assert host.health(after=min(lag, 2) + 0.5) == {"web-1": "passing"}
    engine.requests.clear()
    host.cluster.run(20)
    assert LIST not in engine.requests


@pytest.mark.parametrize("is_docker", [False, True])
def test_a_container_is_an_instance_only_while_it_is_in_a_network(host, engine, is_docker):
    if is_docker:
        host.use_docker()
    engine.run("web-1", WEB)
    host.instances()
    engine.connect("web-1")
    assert host.health() == {}
    engine.connect("web-1", bridge="172.17.0.3")
    assert (host.health(), host.agent.problems()) == ({"web-1": "passing"}, [])


def test_a_proxy_that_refuses_all_about_networks_withdraws_nothing(host, engine):
    engine.answers = dict.fromkeys((NETWORK_EVENTS, "/networks"), (403, b"<html>"))
    host.cluster.reload(socket=SOCKET, timeout="9s")
    engine.run("web-1", WEB, ports={"80/tcp": ("192.0.2.7", 8080)})
    assert (host.health(), host.agent.problems()) == ({"web-1": "passing"}, [])


def test_a_restart_at_another_port_and_a_new_name_are_followed(host, engine):
    engine.run("web-1", WEB)
    host.instances()
    engine.change("web-1", "restart", ports={"80/tcp": 32768})
    assert host.instances()["web-1"].port == 32768
    engine.containers["web-2"] = engine.containers.pop("web-1")
    engine.event("rename", "web-2")
    assert host.instances().keys() == {"web-2"}


@pytest.mark.slow
def test_lost_events_are_made_up_for_by_the_next_event_or_the_interval(host, engine):
    engine.is_docker = engine.is_silent = True
    engine.run("web-1", WEB, health="starting")
    assert host.health() == {}
    engine.is_silent = False
    engine.run("unlabelled")
    assert host.health() == {"web-1": "critical"}
    engine.containers["web-1"]["health"] = "healthy"
    assert host.health(after=301) == {"web-1": "passing"}


def test_an_event_that_podman_loses_while_it_subscribes_is_made_up_for(host, engine):
    engine.is_silent = True
    host.cluster.reload(socket=SOCKET, timeout="9s")
    host.cluster.run(0.1)
    engine.run("web-1", WEB)
    assert host.health(after=1.5) == {"web-1": "passing"}


def test_the_list_is_read_even_if_the_stream_of_events_has_not_begun(host, engine):
    engine.answers[EVENTS] = None
    engine.containers.clear()
    engine.is_silent = True
    engine.run("web-1", WEB)
    host.cluster.reload(socket=SOCKET, timeout="9s")
    assert (host.health(), host.problems("engine")) == ({"web-1": "passing"}, [])


@pytest.mark.skipif(not hasattr(os, "pidfd_open"), reason="this build of Python lacks pidfd_open")
@pytest.mark.parametrize("is_its_own", [True, False])
def test_the_exit_of_its_process_makes_the_plugin_ask_before_the_event(host, engine, is_its_own):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        engine.run("web-1", WEB)
        engine.containers["web-1"]["pid"] = process.pid
        host.instances()
        (reader,) = engine.readers
        assert not select.select([reader], [], [], 0)[0]
    assert select.select([reader], [], [], 0)[0]
    reader.doRead()
    host.cluster.run(0.02)
    if is_its_own:
        engine.containers["web-1"]["state"] = "exited"
        engine.answers[LIST] = None
    assert host.health() == ({} if is_its_own else {"web-1": "passing"})
    assert not engine.readers


def test_dockers_health_status_counts(host, engine):
    engine.is_docker = True
    engine.run("web-1", WEB, health="starting")
    assert host.health() == {"web-1": "critical"}
    for status, health in (("healthy", "passing"), ("unhealthy", "critical")):
        engine.change("web-1", f"health_status: {status}", health=status)
        assert host.health() == {"web-1": health}
    assert host.problems("check") == [
        "check 'containers:web-1' is critical: the container is unhealthy"
    ]


def test_podmans_health_status_counts_although_its_event_comes_before_the_result(host, engine):
    engine.run("web-1", WEB, health="starting")
    host.instances()
    engine.event("health_status", "web-1")
    host.cluster.run(0.2)
    engine.change("web-1", "exec_died", health="healthy")
    assert host.health(after=1.5) == {"web-1": "passing"}


def test_health_checks_that_change_nothing_read_only_their_container(host, engine):
    engine.run("web-1", WEB, health="healthy")
    engine.run("unlabelled", health="healthy")
    host.instances()
    engine.requests.clear()
    for name in engine.containers:
        for action in ("exec_create: true", "exec_start: true", "exec_die", "health_status"):
            engine.event(action, name)
    host.cluster.run(2)
    details = [each for each in engine.requests if each != LIST]
    assert details == [f"/containers/{engine.containers['web-1']['id']}/json"]


def test_an_idle_docker_is_only_pinged_and_a_change_reads_only_its_container(host, engine):
    host.use_docker()
    for number in range(20):
        engine.run(f"web-{number}", WEB)
    host.instances()
    engine.requests.clear()
    host.cluster.run(60)
    assert set(engine.requests) == {"/_ping"}
    assert len(engine.requests) <= 60 / PING_INTERVAL
    engine.requests.clear()
    engine.run("new", WEB)
    host.instances()
    assert engine.requests == [LIST, f"/containers/{engine.containers['new']['id']}/json"]


@pytest.mark.slow
def test_a_flood_of_events_causes_few_comparisons_and_the_last_state_counts(host, engine):
    for _ in range(300):
        engine.run("looping", WEB)
        host.cluster.run(0.005)
        engine.end("looping")
        host.cluster.run(0.005)
    engine.run("web-1", WEB)
    assert host.health(after=1) == {"web-1": "passing"}
    assert engine.requests.count(LIST) < 25 + 4 * COMPARISONS_MAX


# Restarts and reloads


def test_nothing_stale_survives_a_restart_of_serfd(host, engine):
    engine.run("web-1", WEB)
    engine.run("web-2", WEB)
    host.instances()
    host.cluster.fail("n1")
    engine.connections.clear()
    engine.end("web-1")
    host.cluster.restart("n1")
    assert host.health(after=2) == {"web-2": "passing"}


def test_nothing_stale_survives_a_restart_of_the_engine(host, engine):
    engine.run("web-1", WEB)
    engine.run("web-2", WEB, health="healthy")
    host.instances()
    engine.crash()
    host.cluster.run(30)
    engine.end("web-1")
    engine.change("web-2", "health_status", health="unhealthy")
    engine.run("web-3", WEB)
    engine.error = 0
    assert host.health(after=3) == {"web-2": "critical", "web-3": "passing"}
    assert host.problems("engine") == []
    assert host.cluster.log.count("does not answer") == host.cluster.log.count("answers again") == 1


@pytest.mark.parametrize("changed", [{"interval": "1m"}, {"hook_timeout": "7s"}])
def test_others_notice_nothing_of_new_settings_or_a_replaced_plugin(host, engine, changed):
    engine.run("web-1", CHECKED, health="healthy")
    assert host.health(after=2) == {"web-1": "passing"}
    heard = len(host.cluster.heard("n2"))
    host.cluster.reload(socket=SOCKET, **changed)
    host.cluster.run(5)
    assert len(host.cluster.heard("n2")) == heard
    assert [each.path for each in engine.connections] == [EVENTS, NETWORK_EVENTS]


def test_without_the_plugin_its_instances_and_connections_are_gone(host, engine):
    engine.run("web-1", WEB)
    host.instances()
    host.cluster.unload()
    assert (host.health(), engine.connections) == ({}, [])


def test_a_daemon_that_stops_withdraws_nothing(host, engine):
    engine.run("web-1", WEB)
    host.instances()
    host.cluster.stop()
    assert host.instances().keys() == {"web-1"}


# An engine that fails


@pytest.mark.parametrize(
    ("fault", "why"),
    [
        (errno.EACCES, "Permission denied"),
        ({"/": None}, "no response within 10 s"),
        ({LIST: (500, {"message": "it broke"})}, "status 500 for /containers/json: it broke"),
        ({EVENTS: (403, b"<html>")}, "status 403 for /events"),
        ({LIST: (200, b"<html>")}, "the response is not that of Docker's API"),
        ({LIST: (200, {})}, "the response is not that of Docker's API"),
    ],
)
def test_an_engine_that_fails_is_a_problem_and_withdraws_nothing(host, engine, fault, why):
    engine.run("plain", WEB)
    engine.run("checked", CHECKED, health="healthy")
    host.instances()
    engine.crash()
    engine.error, engine.answers = (fault, {}) if isinstance(fault, int) else (0, fault)
    assert host.health(after=40) == {"plain": "passing", "checked": "passing"}
    (problem,) = host.problems("engine")
    assert f"the container engine at {SOCKET} does not answer: {why}" in problem
    assert host.cluster.log.count("does not answer") == 1


def test_an_engine_that_hangs_with_its_connection_open_is_noticed(host, engine):
    engine.answers["/"] = None
    host.cluster.run(PING_INTERVAL + 11)
    assert len(host.problems("engine")) == 1


def test_containers_that_have_ended_with_their_engine_are_withdrawn(host, engine):
    engine.run("web-1", WEB)
    engine.run("bad", {**CHECKED, "serfd.check.interval": "soon"})
    assert host.instances()["web-1"].checks == ()
    engine.is_listening_to_checks = False
    engine.crash()
    assert host.health(after=2) == {"web-1": "critical"}
    assert f"{host.ip}:8080" in engine.requests
    engine.error = 0
    assert host.health(after=3) == {"web-1": "passing"}


@pytest.mark.slow
def test_a_lack_of_room_for_checks_withdraws_nothing_in_an_outage(host, engine):
    checks = [{"ttl": "1h"}] * 1024
    host.agent.registry.register("greedy", {"checks": checks})
    engine.run("web-1", WEB)
    host.instances()
    engine.crash()
    assert host.health(after=2)["web-1"] == "passing"


def test_an_endless_event_is_refused_and_the_stream_begins_again(host, engine):
    engine.send_events(b"x" * (EVENT_MAX + 1))
    host.cluster.run(1)
    assert "an event is longer than" in host.cluster.log
    engine.run("web-1", WEB)
    assert (host.health(), host.problems("engine")) == ({"web-1": "passing"}, [])


@pytest.mark.parametrize("answer", [None, (500, {"message": "stuck"})])
def test_a_container_that_the_engine_does_not_describe_affects_no_other(host, engine, answer):
    engine.run("stuck", WEB)
    engine.answers[f"/containers/{engine.containers['stuck']['id']}"] = answer
    host.cluster.run(11)
    engine.run("web-1", WEB)
    assert host.health() == {"web-1": "passing"}
    (problem,) = host.problems("container")
    assert problem.startswith("container 'stuck': the engine does not describe it")
    engine.answers.clear()
    assert host.health(after=UNREADABLE_PAUSE).keys() == {"web-1", "stuck"}
    assert not host.agent.problems()


@pytest.mark.slow
def test_containers_beyond_the_limit_wait_for_room_and_few_are_named(host, engine):
    for number in range(INSTANCES_MAX + NAMED_MAX + 3):
        engine.run(f"web-{number:03}", WEB)
    assert len(host.instances(after=3)) == INSTANCES_MAX
    problems = host.problems("container")
    assert len(problems) == NAMED_MAX + 1
    assert "at most 256 instances" in problems[0]
    assert "3 more containers have faults" in problems
    engine.end("web-000")
    assert len(host.instances()) == INSTANCES_MAX


@pytest.mark.parametrize(
    ("table", "why"),
    [
        ({}, "socket"),
        ({"socket": "unix:///run/mock.sock"}, "expected an absolute path"),
        ({"socket": "/" + "x" * 107}, "at most 107 bytes"),
        ({"socket": SOCKET, "interval": "0s"}, "expected at least 1 s"),
        ({"socket": SOCKET, "timeout": "0s"}, "longer than 0"),
    ],
)
def test_invalid_settings_are_refused(table, why):
    with pytest.raises(ConfigError, match=why):
        built({"containers": table})

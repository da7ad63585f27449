"""A container is withdrawn when its stop begins."""

from types import SimpleNamespace

import pytest

from plugins.containers.stops import POLL_PAUSE_MIN, POLL_SHARE, SURVIVAL, Signals

WEB = {"serfd.service": "web"}
LIST = "/containers/json"
SERVED = {"web-1": "passing"}


@pytest.mark.parametrize(
    ("stop_signal", "signal", "is_stop"),
    [
        ("", 15, True), ("", 9, True), ("", 1, False), ("", 10, False), ("SIGQUIT", 3, True),
        ("quit", 15, False), ("10", 10, True), ("SIGRTMIN+3", 37, True),
    ],
)  # fmt: skip
def test_docker_begins_a_stop_with_the_containers_own_signal(
    host, engine, stop_signal, signal, is_stop
):
    host.use_docker()
    engine.run("web-1", WEB, config={"StopSignal": stop_signal})
    host.instances()
    engine.list_takes = 5  # the signal alone must do
    engine.event("kill", "web-1", signal=str(signal))
    assert (host.health(), host.agent.problems()) == ({} if is_stop else SERVED, [])


@pytest.mark.parametrize(("timeout", "lasts"), [(None, 10), (120, 120)])
def test_a_container_that_survives_its_stop_signal_returns(host, engine, timeout, lasts):
    host.use_docker()
    engine.run("web-1", WEB, config={"StopTimeout": timeout})
    host.instances()
    engine.event("kill", "web-1", signal="15")
    engine.event("kill", "web-1", signal="1")
    assert host.health(after=lasts + SURVIVAL - 1) == {}
    assert host.health(after=2) == SERVED


@pytest.mark.parametrize("are_events_lost", [False, True])
def test_a_restarted_container_returns_at_once(host, engine, are_events_lost):
    host.use_docker()
    engine.run("web-1", WEB)
    host.instances()
    engine.event("kill", "web-1", signal="15")
    assert host.health() == {}
    if are_events_lost:
        engine.containers["web-1"]["pid"] = 1 << 30
        host.use_docker()
    else:
        engine.event("start", "web-1")
    assert host.health() == SERVED


def test_a_paused_container_that_docker_wakes_to_stop_it_stays_away(host, engine):
    host.use_docker()
    engine.run("web-1", WEB)
    engine.change("web-1", "pause", state="paused")
    host.instances()
    engine.event("kill", "web-1", signal="15")
    engine.change("web-1", "unpause", state="running")
    assert host.health() == {}


@pytest.mark.slow
@pytest.mark.parametrize("begins_before", [False, True])
def test_a_stop_is_not_lost_in_a_restart_of_serfd(host, engine, begins_before):
    host.use_docker()
    for name in ("web-1", "stops", "restarted", "reloaded"):
        engine.run(name, WEB, config={"StopTimeout": 30})
    host.instances()
    if begins_before:
        engine.event("kill", "stops", signal="15")
        host.cluster.run(1)
    host.cluster.stop("n1")
    engine.connections.clear()
    if not begins_before:
        engine.event("kill", "stops", signal="15")
    engine.event("kill", "restarted", signal="15")
    engine.event("start", "restarted")
    engine.event("kill", "reloaded", signal="1")
    host.cluster.run(20)
    host.cluster.restart("n1")
    assert host.instances(after=2).keys() == {"web-1", "restarted", "reloaded"}
    assert "stops" not in host.instances(after=SURVIVAL)
    assert "stops" in host.instances(after=10), "the time counts from the signal"


def test_a_signal_of_an_earlier_run_does_not_count_if_it_is_recalled_late():
    signals, running = Signals(), {"web": SimpleNamespace(pid=7, stop_signal=15, stop_timeout=10)}
    signals.started("web", 5.0)
    signals.sent("web", None, 15, 4.0)
    assert signals.stopping(running, 6.0) == {}


@pytest.mark.parametrize("answer", [None, (403, b"no"), (200, b"nonsense")])
def test_an_engine_that_does_not_tell_its_past_is_followed_all_the_same(host, engine, answer):
    engine.answers["/events?since="] = answer
    host.use_docker()
    engine.run("web-1", WEB)
    assert host.health() == SERVED
    assert (host.health(after=20), host.agent.problems()) == (SERVED, [])


def test_podman_begins_a_stop_without_an_event(host, engine):
    engine.run("web-1", WEB)
    host.instances(after=5)
    engine.containers["web-1"]["state"] = "stopping"
    assert host.health(after=POLL_PAUSE_MIN + 0.5) == {}
    engine.requests.clear()
    host.cluster.run(20)
    assert LIST not in engine.requests, "no instance is left to poll for"


def test_a_long_list_is_polled_less_often(host, engine):
    engine.run("web-1", WEB)
    engine.list_takes = 0.2
    host.cluster.run(10)
    engine.requests.clear()
    host.cluster.run(65)
    assert 0 < engine.requests.count(LIST) * engine.list_takes <= 65 * POLL_SHARE

"""A restart of serfd withdraws no container, as long as what it knew can be trusted."""

import json

import pytest

from serfd.features.services.last_health import STOP_TIME_MAX
from serfd.features.services.last_provisions import FILE

WEB = {"serfd.service": "web"}
LABELS = {
    "plain": WEB,
    "checked": {**WEB, "serfd.check.http": "/health"},
    "reporting": {**WEB, "serfd.check.ttl": "1h"},
    "registrator": {"SERVICE_ID": "registrator", "SERVICE_CHECK_HTTP": "/health"},
}


def restart(host, *, after=0.0, is_crash=False):
    """The engine and the containers' ports answer nothing until `engine.answers` is cleared."""
    host.cluster.fail("n1") if is_crash else host.cluster.stop("n1")
    host.engine.connections.clear()
    host.engine.answers["/"] = None
    host.cluster.run(after)
    host.cluster.restart("n1")


@pytest.mark.slow
@pytest.mark.parametrize("is_crash", [False, True])
def test_others_notice_nothing_while_the_engine_takes_its_time(host, engine, is_crash):
    engine.answers["/health"] = 200, b""
    for name, labels in LABELS.items():
        engine.run(name, labels, health="healthy")
    engine.run("sick", WEB, health="unhealthy")
    engine.run("drained", WEB)
    host.instances()
    host.agent.registry.report("reporting")
    host.agent.registry.set_maintenance("drained", enable=True)
    before = host.health(after=12)
    assert before == {**dict.fromkeys(LABELS, "passing"), "sick": "critical", "drained": "maint"}
    del engine.answers["/health"]
    for _ in range(2):
        restart(host, is_crash=is_crash)
        assert [host.health(after=0.1) for _ in range(10)] == [before] * 10


@pytest.mark.slow
def test_the_engines_answer_replaces_what_was_known(host, engine):
    engine.run("stays", WEB)
    engine.run("ends", WEB)
    host.instances()
    restart(host)
    engine.end("ends")
    engine.answers.clear()
    assert host.health(after=12) == {"stays": "passing"}
    assert host.health(after=STOP_TIME_MAX) == {"stays": "passing"}


def test_without_an_answer_they_expire_but_their_maintenance_stays(host, engine):
    engine.run("web-1", WEB)
    host.instances()
    host.agent.registry.set_maintenance("web-1", enable=True)
    host.instances()
    restart(host)
    assert host.health(after=STOP_TIME_MAX - 1) == {"web-1": "maint"}
    assert host.health(after=2) == {}
    restart(host)
    assert host.health() == {}
    engine.answers.clear()
    assert host.health(after=12) == {"web-1": "maint"}


@pytest.mark.parametrize("cause", ["long stop", "reboot"])
def test_nothing_is_presumed_after_a_long_stop_or_a_reboot(host, engine, tmp_path, cause):
    engine.run("web-1", WEB)
    host.instances()
    if cause == "reboot":
        (file,) = tmp_path.rglob(FILE)
        stored = json.loads(file.read_text())
        stored["state"]["boot"] = "another"
        file.write_text(json.dumps(stored))
    restart(host, after=STOP_TIME_MAX + 1 if cause == "long stop" else 0, is_crash=True)
    assert host.agent.me.services == ()


def test_a_plugin_that_is_removed_leaves_nothing_to_presume(host, engine):
    engine.run("web-1", WEB)
    host.instances()
    restart(host)
    host.cluster.unload()
    assert host.health() == {}

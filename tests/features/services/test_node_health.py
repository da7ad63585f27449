"""Announcing and storing the node's health, and which failures to do so are errors."""

import pytest
from twisted.internet.defer import fail

from serfd.base.errors import CommandError
from serfd.features.services.feature import ServicesFeature
from serfd.system.storage.tags_file import load_tags


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(3)


def announce(agent):
    ServicesFeature.of(agent).registry._health._write({"health": "critical"}, {})


def test_a_stop_during_the_announcement_is_no_error(cluster, caplog):
    agent = cluster._agent_of("n1")
    announce(agent)
    assert agent._driver._waiting
    cluster.stop("n1")
    assert "cannot set the tag" not in caplog.text


def test_any_other_failure_is_an_error(cluster, caplog, monkeypatch):
    agent = cluster._agent_of("n1")
    monkeypatch.setattr(agent, "update_tags", lambda *_, **__: fail(CommandError("too long")))
    with cluster.errors_allowed():
        announce(agent)
    assert "cannot set the tag health: too long" in caplog.text


def test_a_maintenance_that_replaces_a_checks_result_by_hand_is_stored(serf_cluster, tmp_path):
    cluster = serf_cluster(1, tags_file=str(tmp_path / "tags"))
    _ = ServicesFeature.of(cluster._agent_of("n1")).registry.register_check(
        "", {"id": "disk", "ttl": "1h"}
    )
    cluster.run(1)
    assert cluster.member("n1").tags == {"health": "critical"}
    cluster.update_tags("n1", health="maint")
    cluster.run(1)
    assert load_tags(str(tmp_path / "tags")) == {"health": "maint"}

"""The plugin `http`: the list of user events, and the ids that lead to their outcomes."""

import json

import pytest
from twisted.internet.defer import Deferred

from serfd.events import UserEvent
from serfd.hooks import RetryLater, hookimpl
from serfd.protocol.serf.recent_ring import RING_SIZE
from serfd.protocol.serf.user_events import event_digest
from tests.plugins.http.http_clients import TOKENS, ask, follow, get

pytestmark = pytest.mark.slow


class Rollout:
    is_fixed = False

    def __init__(self, agent):
        self.agent = agent

    @hookimpl
    def user_event(self, event):
        if event.name != "deploy":
            return NotImplemented
        if event.payload == b"later":
            raise RetryLater(1000)
        if event.payload == b"bad" and not self.is_fixed:
            raise OSError("hunter2")
        return None


@pytest.fixture
def cluster(serf_cluster, tmp_path):
    cluster = serf_cluster(3, state_dir=str(tmp_path))
    cluster.load("http", tokens=TOKENS)
    cluster.load(Rollout, "rollout", on=cluster.names)
    with cluster.errors_allowed():
        yield cluster


def listed(cluster, options="", token="read"):
    return get(cluster, f"/v1/events/list?{options}", token=token)["events"]


def outcome(cluster, identity, seconds=5):
    client = follow(cluster, f"/v1/events/{identity}/outcome", token="read")
    cluster.run(seconds)
    return client.records()[-1][2]["done"]


def test_each_event_has_its_state_in_the_plugins_that_handle_it(cluster):
    cluster.load("runner", secret="0123456789abcdef")
    for name, payload in [("deploy", "v1"), ("deploy", "bad"), ("dpeloy", ""), ("run", "")]:
        cluster.user_event(name, payload)
    cluster.user_event("deploy", "v2", nodes=["n2"])
    cluster.run(60)
    cluster.user_event("deploy", "later")
    later, for_others, *others = listed(cluster)
    assert (for_others["states"], for_others["is_for_others"]) == ({}, True)
    assert [event["states"] for event in (later, *others)] == [
        {"rollout": "waiting"}, {"runner": "unknown"}, {}, {"rollout": "failed"},
        {"rollout": "handled"},
    ]  # fmt: skip
    assert listed(cluster, "limit=1") == [later]
    assert listed(cluster, "limit=0") == listed(cluster, "id=1.0") == []
    assert ask(cluster, "GET", "/v1/events/list?limit=-1").status == 400


def test_a_handler_that_is_added_later_is_not_blamed_for_an_earlier_event(cluster):
    cluster.load("script", handlers=["user:backup=true"])
    cluster.user_event("purge", coalesce=True)
    cluster.run(10)
    cluster.reload("script", handlers=["user:purge=true"])
    assert [event["states"] for event in listed(cluster)] == [{}]


@pytest.mark.parametrize("own_process", [False, True])
def test_an_id_outlasts_a_reload_without_a_state_dir(serf_cluster, own_process):
    cluster = serf_cluster(2)
    cluster.load("http", tokens=TOKENS, own_process=own_process)
    cluster.user_event("deploy", "v1", nodes=["n2"])
    (before,) = listed(cluster)
    cluster.reload(tokens=TOKENS, own_process=own_process, ui=False)
    (after,) = listed(cluster, f"id={before['id']}")
    assert (after["id"], after["payload"], after["nodes"]) == (before["id"], "v1", ["n2"])
    assert outcome(cluster, before["id"])["id"] == before["id"]


def test_a_result_stays_listed_when_the_ring_has_dropped_its_event(cluster):
    cluster.user_event("deploy", "v1")
    (before,) = listed(cluster)
    cluster.user_event("purge", nodes=["n2"], times=RING_SIZE + 1)
    cluster.restart("n1")
    (after,) = listed(cluster, f"id={before['id']}")
    assert after == {key: value for key, value in before.items() if key != "payload"}
    assert outcome(cluster, before["id"])["summary"] == "Succeeded: 3 handled"


def test_the_list_has_no_secret(cluster):
    cluster.user_event("deploy", "bad")
    cluster.user_event("run", json.dumps({"job": "login", "args": {"password": "hunter2"}}))
    anonymous, reader, admin = (listed(cluster, token=token) for token in ("", "write", "admin"))
    assert [(it["withheld"], "payload" in it) for it in anonymous] == [(True, False)] * 2
    assert reader[1]["payload"] == "bad"
    assert "hunter2" not in str(reader)
    assert "hunter2" in admin[0]["payload"]
    # Otherwise a client could test its guesses of the payload.
    digest = event_digest(UserEvent(anonymous[1]["ltime"], "deploy", b"bad", coalesce=False))
    assert digest[8:].hex() not in anonymous[1]["id"]
    cluster.load("http", tokens=TOKENS, on="n2")
    other_ids = cluster.plugin("http", on="n2")._event_ids
    assert other_ids.id_of(digest) != anonymous[1]["id"]


def test_the_reports_of_jobs_are_left_out_and_displace_nothing(cluster):
    cluster.user_event("deploy", "v1")
    cluster.user_event("run-done", "ten miles")
    for _ in range(3):
        cluster.user_event("run-progress", json.dumps({"id": "a"}))
    assert [event["payload"] for event in listed(cluster, "limit=2")] == ["ten miles", "v1"]


def test_an_event_from_the_other_side_of_a_partition_is_late(cluster):
    cluster.user_event("deploy", "v1")
    with cluster.partition("n2"):
        cluster.run(60)
        _ = cluster.plugin("rollout", on="n2").agent.user_event("deploy", b"v2")
        cluster.run(600)
    cluster.run(120)
    assert [event.get("is_late") for event in listed(cluster)] == [True, None]


@pytest.mark.parametrize("absence", ["leave", "fail"])
def test_a_member_that_is_away_keeps_its_last_failure(cluster, absence):
    cluster.user_event("deploy", "bad", nodes=["n2"])
    (event,) = listed(cluster)
    assert outcome(cluster, event["id"])["result"] == "failed"
    getattr(cluster, absence)("n2")
    done = outcome(cluster, event["id"], seconds=30)
    assert done["summary"] == "Failed: 1 down, 1 failed"
    assert any(row["detail"].endswith("(its last report)") for row in done["rows"])


def test_a_members_next_answer_replaces_its_failure(cluster):
    cluster.user_event("deploy", "bad", nodes=["n2"])
    (event,) = listed(cluster)
    assert outcome(cluster, event["id"])["result"] == "failed"
    rollout = cluster.plugin("rollout", on="n2")
    rollout.is_fixed = True
    (command,) = rollout.agent._agent.plugin_host.deliveries_commands("rollout")
    _ = Deferred.fromCoroutine(command.change("retry", "all", "root", force=False))
    assert outcome(cluster, event["id"])["result"] == "succeeded"
    cluster.leave("n2")
    assert outcome(cluster, event["id"], seconds=30)["result"] == "unknown"


def test_an_event_for_other_members_stays_one_after_a_restart(cluster):
    cluster.user_event("deploy", "v1", nodes=["n2"])
    cluster.run(10)
    cluster.restart("n1")
    cluster.run(10)
    (event,) = listed(cluster)
    assert (event["states"], event.get("is_for_others")) == ({}, True)

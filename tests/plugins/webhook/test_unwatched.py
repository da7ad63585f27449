"""The alerts of a dead host last beyond its reap, and give no all-clear if serfd forgets it."""

import pytest

from plugins.webhook import timing
from serfd.base.absence_advice import FLEET_REMEDY
from serfd.protocol.serf import missing
from tests.plugins.webhook.chat_messages import headlines
from tests.plugins.webhook.firing_alerts import Firing
from tests.short_days import DAY, short_days

pytestmark = pytest.mark.slow

UNTIL_THE_END = DAY + timing.END_DELAY + 60


@pytest.fixture
def start(serf_cluster, receiver, monkeypatch):
    """n3 has the only database, and has failed."""

    def start(*, is_written=False, events=("problems",), **table):
        cluster = serf_cluster(5, **short_days(monkeypatch, is_written=is_written))
        cluster.set_service("n3", "db", port=5432)
        url = f"http://{receiver.address}"
        cluster.load("webhook", on=["n1", "n2"], url=url, events=list(events), once=True, **table)
        cluster.run(2)
        cluster.fail("n3")
        cluster.run(40)
        return cluster

    return start


def problems(receiver):
    return [each for post in receiver.posts() for each in post.get("problems", ())]


def states(receiver):
    return {(each["subject"], each["state"]) for each in problems(receiver)}


def test_nothing_ends_at_the_reap_and_a_removal_resolves(start, receiver):
    cluster = start()
    assert states(receiver) == {("n3", "firing"), ("db", "firing")}
    cluster.run(UNTIL_THE_END)
    assert receiver.posts() == []
    cluster.forget("n3")
    cluster.run(timing.END_DELAY + 30)
    assert states(receiver) == {("n3", "resolved"), ("db", "resolved")}


@pytest.mark.parametrize("restarts", [False, True])
def test_a_written_limit_ends_the_watch(start, receiver, restarts):
    cluster = start(is_written=True)
    receiver.posts()
    cluster.run(DAY - 15)
    if restarts:
        cluster.restart("n1")
        cluster.restart("n2")
    cluster.run(UNTIL_THE_END)
    assert {(each["state"], each["cause"]) for each in problems(receiver)} == {
        ("unwatched", "n3 has failed; no longer watched"),
        ("unwatched", "db has no healthy instance; no longer watched"),
    }


def test_a_service_that_runs_elsewhere_by_then_is_resolved(start, receiver):
    cluster = start(is_written=True)
    receiver.posts()
    cluster.run(DAY - 15)
    cluster.set_service("n4", "db", port=5432)
    cluster.run(UNTIL_THE_END)
    assert states(receiver) == {("n3", "unwatched"), ("db", "resolved")}


def test_a_fleet_reads_its_remedy_and_that_the_earliest_host_makes_room(
    start, receiver, monkeypatch
):
    monkeypatch.setattr(missing, "REAPED_MAX", 1)
    cluster = start()
    cluster.run(DAY)
    receiver.posts()
    cluster.fail("n4")
    cluster.run(40)
    (problem,) = problems(receiver)
    assert problem["remedy"].endswith(FLEET_REMEDY)
    cluster.run(UNTIL_THE_END)
    assert states(receiver) == {("n3", "unwatched"), ("db", "unwatched")}


@pytest.mark.parametrize("more", [[], ["member-failed", "member-join"]], ids="+".join)
def test_a_chat_reads_no_all_clear(start, receiver, more):
    cluster = start(is_written=True, format="slack", events=["problems", *more])
    receiver.posts()
    cluster.run(UNTIL_THE_END)
    assert headlines(receiver) == [
        ["No longer watched: n3 has failed", "No longer watched: db has no healthy instance"]
    ]


def test_a_pager_gets_its_word_for_the_end_and_the_reason(start, receiver):
    words = {"firing": "trigger", "resolved": "resolve"}
    cluster = start(is_written=True, body='["$state", "$cause"]', states=words)
    receiver.posts()
    cluster.run(UNTIL_THE_END)
    assert ["resolve", "n3 has failed; no longer watched"] in receiver.posts()


@pytest.mark.parametrize("event", ["member-failed", "problems"])
@pytest.mark.parametrize("ending", ["forgotten", "removed", "back"])
def test_alertmanager_keeps_the_alert_until(start, receiver, event, ending):
    cluster = start(is_written=ending == "forgotten", format="alertmanager", events=[event])
    firing = Firing(cluster, receiver)
    if ending != "forgotten":
        cluster.run(UNTIL_THE_END)
        posted = [alert for request in receiver.requests for alert in request.json]
        assert not any("is gone" in alert["annotations"]["summary"] for alert in posted)
        assert "n3" in [labels.get("member") for labels in firing()]
        (cluster.forget if ending == "removed" else cluster.restart)("n3")
    cluster.run(UNTIL_THE_END)
    assert "n3" not in [labels.get("member") for labels in firing()]
    summaries = [alert["annotations"]["summary"] for alert in firing.last.values()]
    assert {each.endswith("no longer watched") for each in summaries} == {ending == "forgotten"}

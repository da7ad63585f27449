"""The plugin `webhook` with `format = "alertmanager"`: which alerts fire, and for how long."""

import pytest

from plugins.webhook import timing
from serfd.events import MemberEvent, MemberEventKind
from tests.plugins.values import member
from tests.plugins.webhook.firing_alerts import Firing

pytestmark = pytest.mark.slow

N3 = {"alertname": "SerfMemberFailed", "member": "n3"}


@pytest.fixture
def start(serf_cluster, receiver):
    def start(*, on="n1", **settings):
        cluster = serf_cluster(4)
        cluster.update_tags("n3", role="web", **{"a-b": '"<\n'})
        table = {"url": f"http://{receiver.address}", "format": "alertmanager"}
        table |= {"events": ["member-failed"], **settings}
        cluster.load("webhook", on=on, **table)
        return cluster, Firing(cluster, receiver), table

    return start


def test_a_failure_raises_an_alert_that_a_return_with_other_tags_resolves(start):
    cluster, firing, _ = start(labels={"severity": "page"}, events=["member-failed"])
    cluster.fail("n3")
    assert firing() == [N3 | {"severity": "page"}]
    (alert,) = firing.last.values()
    assert alert["annotations"] == {
        "summary": "n3 has failed", "reporter": "n1", "address": "[fd00::3]:7946",
        "tags": 'a-b="<\n, role=web', "tag_role": "web",
    }  # fmt: skip
    assert 86_000 < firing.time_left(alert) <= 86_400
    cluster.restart("n3")
    cluster.update_tags("n3", role="db")
    assert firing() == []
    (alert,) = firing.last.values()
    assert firing.time_left(alert) <= -timing.BACKDATING


@pytest.mark.parametrize("ending", ["force-leave", "reap"])
def test_the_alert_of_a_member_that_is_removed_ends_and_is_not_repeated_for_ever(
    start, receiver, ending
):
    cluster, firing, _ = start()
    cluster.fail("n3")
    assert firing() == [N3]
    receiver.refuses = lambda post: True
    if ending == "reap":
        cluster.forget("n3")
    else:
        cluster.plugin("webhook")._agent.force_leave("n3")
    cluster.run(timing.RESOLVED_TIME + 2 * timing.REPEAT_INTERVAL)
    receiver.refuses = lambda post: False
    cluster.run(timing.REPEAT_INTERVAL)
    assert firing() == []
    cluster.run(timing.REPEAT_INTERVAL)
    assert receiver.posts() == []


def test_a_leave_an_update_and_the_members_that_a_node_meets_raise_nothing(start):
    cluster, firing, _ = start()
    cluster.update_tags("n2", role="db")
    cluster.leave("n3")
    cluster.fail("n1")
    cluster.restart("n1")
    assert firing() == []
    assert {each["labels"]["member"] for each in firing.last.values()} <= {"n1", "n3"}


@pytest.mark.parametrize("once", [False, True])
def test_a_member_that_never_had_an_alert_resolves_none(start, receiver, once):
    cluster, _, table = start(on=["n1", "n2", "n3", "n4"], once=once)
    cluster.join("n5")
    cluster.load("webhook", on="n5", **table)
    cluster.leave("n3")
    cluster.restart("n3")
    cluster.leave("n4")
    cluster.forget("n4")
    cluster.run(10)
    assert receiver.posts() == []


def test_an_alert_arrives_after_its_post_was_given_up_and_after_a_restart_of_alertmanager(
    start, receiver
):
    cluster, firing, _ = start()
    receiver.refuses = lambda post: True
    cluster.fail("n3")
    cluster.run(40)
    assert "Giving up" in cluster.log
    receiver.refuses = lambda post: False
    for _ in range(2):
        cluster.run(timing.REPEAT_INTERVAL)
        assert firing() == [N3]
        firing.restart()


def test_with_once_one_member_repeats_and_another_resolves_when_that_one_is_gone(start, receiver):
    cluster, firing, _ = start(on=["n1", "n2", "n3", "n4"], once=True)
    cluster.fail("n3")
    cluster.run(2 * timing.REPEAT_INTERVAL)
    (reporter,) = {each.json[0]["annotations"]["reporter"] for each in receiver.requests}
    assert (len(receiver.requests), firing()) == (3, [N3])
    cluster.leave(reporter)
    cluster.restart("n3")
    cluster.run(10)
    assert firing() == []


@pytest.mark.parametrize(("ending", "pause"), [("restart", 10), ("forget", 0)])
def test_a_node_resolves_its_alert_soon_even_if_nobody_reports_the_event(start, ending, pause):
    cluster, firing, table = start()
    cluster.fail("n3")
    cluster.reload(**table | {"events": []})
    cluster.run(pause)
    assert firing() == [N3]
    getattr(cluster, ending)("n3")
    cluster.run(timing.CHANGE_DELAY)
    assert firing() == []


def test_an_alert_keeps_its_labels_across_a_reload(start):
    cluster, firing, table = start(labels={"team": "a"})
    cluster.fail("n3")
    cluster.reload(**table | {"labels": {"team": "b"}})
    cluster.run(timing.REPEAT_INTERVAL)
    assert firing() == [N3 | {"team": "a"}]
    cluster.restart("n3")
    assert firing() == []


def test_a_node_that_was_cut_off_and_restarted_resolves_its_alerts(start):
    cluster, firing, _ = start()
    cluster.fail("n3")
    with cluster.partition("n1"):
        cluster.run(1)
        assert len(firing()) == 3
        cluster.fail("n1")
    cluster.restart("n1")
    cluster.run(timing.REPEAT_INTERVAL)
    assert firing() == [N3]


def test_a_user_event_is_an_alert_without_an_end(start, receiver):
    cluster, _, _ = start(events=["user:deploy"])
    cluster.fail("n3")
    cluster.user_event("deploy", b"v2")
    ((alert,),) = receiver.posts()
    assert alert == {
        "labels": {
            "alertname": "SerfUserEvent",
            "event": "deploy",
            "ltime": alert["labels"]["ltime"],
        },
        "annotations": {"summary": "User event deploy: v2", "text": "v2", "reporter": "n1"},
    }


def test_a_name_that_is_not_utf8_is_posted_and_kept(start):
    cluster, firing, _ = start()
    failure = MemberEvent(MemberEventKind.FAILED, (member("n\udcff"),))
    cluster._hosts["n1"].daemon.host._event_happened(failure)
    cluster.run(1)
    assert firing() == [N3 | {"member": "n\ufffd"}]
    cluster.fail("n1")
    cluster.restart("n1")
    assert "n\udcff" in cluster.plugin("webhook")._alerts._raised

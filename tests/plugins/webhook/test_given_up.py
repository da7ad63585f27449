"""A `webhook` without `in_order` lists the posts that it gives up, and keeps their events."""

import json
import sys
from base64 import b64decode

import pytest

from tests.plugin_host.dead_letters.operating import Operator
from tests.plugins.webhook.webhook_host import send

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(serf_cluster, tmp_path):
    cluster = serf_cluster(2, state_dir=str(tmp_path / "state"))
    with cluster.errors_allowed():
        yield cluster


@pytest.fixture
def url(receiver):
    receiver.answer = (403, {})
    return f"http://name:SECRET@{receiver.address}/SECRET"


def listed(cluster):
    cluster.run(10)
    return Operator(cluster, "webhook").rows()


def set_aside(folder):
    files = folder.rglob("set-aside.jsonl")
    return [json.loads(line) for file in files for line in file.read_text().splitlines()]


@pytest.mark.parametrize("durable", [False, True])
def test_an_event_is_listed_after_a_long_outage(cluster, receiver, url, tmp_path, durable):
    cluster.load("webhook", url=url, events=["user"], durable=durable, hook_timeout="5s")
    receiver.answer = (503, {})
    cluster.user_event("deploy", b"v1")
    row = listed(cluster)["v1"]
    assert (row["state"], row["attempts"]) == ("failed", len(receiver.posts()))
    assert row["error"].startswith(f"http://{receiver.address} did not accept the post (status 503")
    assert cluster.stats().lost == 1
    assert any("serfctl deliveries webhook" in it.remedy for it in cluster.problems())
    assert [b64decode(it["event"]["payload"]) for it in set_aside(tmp_path)] == [b"v1"] * durable
    assert "SECRET" not in f"{row}{set_aside(tmp_path)}{cluster.log}"


@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize("once", [False, True])
def test_every_kind_of_event_is_kept(cluster, url, tmp_path, once, own_process):
    events = ["user", "member-leave", "service-changed"]
    cluster.load(
        "webhook", url=url, events=events, durable=True, once=once, own_process=own_process
    )
    cluster.user_event("deploy", b"v1")
    cluster.set_service("n1", "shop", port=80)
    cluster.leave("n2")
    states = {what: it["state"] for what, it in listed(cluster).items()}
    assert states == dict.fromkeys(["v1", "member-leave", "service-changed"], "failed")
    assert cluster.stats().lost == len(set_aside(tmp_path)) == 3


@pytest.mark.parametrize("once", [False, True])
def test_a_successful_post_is_listed(cluster, receiver, url, once):
    cluster.load("webhook", url=url, events=["user"], once=once, in_order=False)
    receiver.answer = (200, {})
    cluster.user_event("deploy", b"v1")
    assert (listed(cluster)["v1"]["state"], len(receiver.posts())) == ("handled", 1)


def test_an_alert_that_is_repeated_is_listed_but_not_lost(cluster, url):
    cluster.load("webhook", url=url, events=["member-failed"], format="alertmanager")
    cluster.fail("n2")
    assert (list(listed(cluster)), cluster.stats().lost) == (["member-failed"], 0)


def test_a_post_that_does_not_fit_into_the_queue_is_listed(cluster, url, monkeypatch):
    plugin = cluster.load("webhook", url=url, events=["member-update"], once=True)
    monkeypatch.setattr(sys.modules[type(plugin._once).__module__], "ENTRIES_MAX", 0)
    cluster.update_tags("n2", role="web")
    assert listed(cluster)["member-update"]["error"] == "0 posts were waiting"
    assert cluster.stats().lost == 1


@pytest.mark.parametrize("table", [{}, {"once": True}, {"once": True, "in_order": False}])
@pytest.mark.parametrize("status", [403, 500])
def test_a_post_that_is_given_up_is_one_warning(cluster, receiver, url, table, status):
    table = {"url": url, "events": ["user:deploy"], **table}
    cluster.load("webhook", **table)
    receiver.answer = (status, {})
    cluster.user_event("deploy", b"v1")
    cluster.run(90)
    [problem] = cluster.problems()
    assert problem.subject == "webhook user:deploy"
    assert (
        f"old: http://{receiver.address} did not accept the post (status {status}" in problem.cause
    )
    assert "; check " in problem.cause
    assert "Traceback" not in cluster.log
    cluster.reload(**table)
    assert cluster.problems() == [problem]


@pytest.mark.parametrize("once", [False, True])
def test_a_change_that_is_given_up_is_one_warning_until_a_success_replaces_it(
    cluster, receiver, url, once
):
    cluster.load("webhook", url=url, events=["member-update"], once=once)
    cluster.update_tags("n2", role="a")
    cluster.run(10)
    [problem] = cluster.problems()
    assert (problem.subject, "check url" in problem.cause) == ("webhook member-update", True)
    receiver.answer = (200, {})
    cluster.update_tags("n2", role="b")
    cluster.run(10)
    assert cluster.problems() == []


@pytest.mark.parametrize("once", [False, True])
def test_the_warning_about_a_refused_page_outlasts_the_return_of_its_member(cluster, url, once):
    cluster.load("webhook", url=url, events=["member-failed"], once=once)
    cluster.fail("n2")
    cluster.run(10)
    cluster.restart("n2")
    cluster.run(10)
    assert [problem.subject for problem in cluster.problems()] == ["webhook member-failed"]


@pytest.mark.parametrize("table", [{}, {"once": True}, {"once": True, "in_order": False}])
def test_an_operators_retry_has_a_new_id(cluster, receiver, url, table):
    cluster.load("webhook", url=url, events=["user:deploy"], **table)
    cluster.user_event("deploy", b"v1")
    cluster.run(10)
    receiver.answer = (200, {})
    Operator(cluster, "webhook").retry("v1")
    cluster.run(10)
    refused, accepted = receiver.posts()
    assert refused["id"] != accepted["id"]


def test_a_retry_that_waits_for_the_receiver_is_one_warning_with_the_new_error(
    cluster, receiver, url
):
    cluster.load("webhook", url=url, events=["user:deploy"])
    cluster.user_event("deploy", b"v1")
    receiver.answer = (503, {})
    Operator(cluster, "webhook").retry("v1")
    cluster.run(90)
    [problem] = cluster.problems()
    assert (problem.kind, "status 503" in problem.cause) == ("plugin", True)
    receiver.answer = (200, {})
    cluster.run(70)
    assert cluster.problems() == []


@pytest.mark.parametrize("events", [["member-leave"], ["user"], ["problems"]])
def test_a_receiver_that_is_down_is_one_warning_until_it_is_back(cluster, receiver, url, events):
    cluster.load("webhook", url=url, events=events)
    receiver.answer = (503, {})
    cluster.set_service("n1", "shop", "critical")
    send(cluster, "v1")
    cluster.leave("n2")
    cluster.run(120)
    assert [problem.kind for problem in cluster.problems()].count("webhook") == 1
    assert "plugin" not in [problem.kind for problem in cluster.problems()]
    receiver.answer = (200, {})
    cluster.run(70)
    assert {"plugin", "webhook"}.isdisjoint(problem.kind for problem in cluster.problems())


def test_an_event_that_is_given_up_does_not_hide_that_posts_of_problems_fail(cluster, url):
    cluster.load("webhook", url=url, events=["problems", "user:deploy"])
    cluster.fail("n2")
    cluster.run(60)
    cluster.user_event("deploy", b"v1")
    assert {"plugin", "webhook"} <= {problem.kind for problem in cluster.problems()}


def test_a_reload_keeps_the_warning_while_posts_of_problems_fail(cluster, url):
    table = {"url": url, "events": ["problems"], "once": True}
    cluster.load("webhook", **table)
    cluster.fail("n2")
    cluster.run(120)
    cluster.reload(**table)
    assert "webhook" in [problem.kind for problem in cluster.problems()]

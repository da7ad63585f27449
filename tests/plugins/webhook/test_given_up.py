"""A `webhook` without `in_order` lists the posts that it gives up, and keeps their events."""

import json
import sys
from base64 import b64decode

import pytest

from tests.plugin_host.dead_letters.operating import Operator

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
    assert row["error"] == f"http://{receiver.address} did not accept the post: status 503"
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


@pytest.mark.parametrize("own_process", [False, True])
def test_a_reload_ends_the_warning_of_a_member_that_may_never_post_again(cluster, url, own_process):
    table = {
        "url": url,
        "events": ["user"],
        "once": True,
        "in_order": False,
        "own_process": own_process,
    }
    cluster.load("webhook", **table)
    cluster.user_event("deploy", b"v1")
    cluster.run(10)
    assert [problem.kind for problem in cluster.problems()] == ["webhook"]
    cluster.reload(**table)
    assert cluster.problems() == []


def test_a_reload_keeps_the_warning_while_posts_of_problems_fail(cluster, url):
    table = {"url": url, "events": ["problems"], "once": True}
    cluster.load("webhook", **table)
    cluster.fail("n2")
    cluster.run(120)
    cluster.reload(**table)
    assert "webhook" in [problem.kind for problem in cluster.problems()]

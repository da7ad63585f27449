"""A `webhook` with `in_order`: the host's `once` chooses the member, and deals with failures."""

import shutil
from collections import Counter
from pathlib import Path

import pytest

from serfd.base.errors import ConfigError
from serfd.testing import plugin_node
from serfd.testing.virtual_daemon import JoinOnce
from tests.plugin_host.dead_letters.operating import Operator
from tests.plugin_host.snapshots import snapshots
from tests.plugins.webhook.webhook_host import posted, send, webhook

__all__ = ["snapshots"]

pytestmark = pytest.mark.slow
in_both_processes = pytest.mark.parametrize("own_process", [False, True])


@pytest.fixture
def table(receiver):
    url = f"http://{receiver.address}/SECRET"
    return {"url": url, "events": ["user:deploy"], "once": True, "durable": True, "in_order": True}


@pytest.fixture
def cluster(serf_cluster):
    cluster = serf_cluster(3)
    with cluster.errors_allowed():
        yield cluster


@in_both_processes
def test_posts_keep_their_order_through_an_outage(cluster, receiver, table, own_process):
    cluster.load("webhook", on=cluster.names, own_process=own_process, **table)
    receiver.refuses = lambda post: True
    send(cluster, *"12345")
    receiver.refuses = lambda post: False
    send(cluster, "6")
    assert posted(cluster, receiver) == list("123456")


def test_another_member_makes_a_post_that_has_failed(cluster, receiver, table):
    cluster.load("webhook", on=cluster.names, **table)
    receiver.refuses, receiver.refusal = lambda post: post["node"] != post["text"], (403, {})
    send(cluster, "n3", "nobody", "n2", "n1")
    assert posted(cluster, receiver, 40) == ["n3", "n2", "n1"]


@in_both_processes
def test_each_member_retries_under_an_id_of_its_own(cluster, receiver, table, own_process):
    cluster.load("webhook", on=cluster.names, event_retries=1, own_process=own_process, **table)
    receiver.answer = (403, {})
    send(cluster, "v1")
    cluster.run(30)
    assert list(Counter(post["id"] for post in receiver.posts()).values()) == [2, 2, 2]
    assert "Giving up user event 'deploy', " in cluster.log
    assert "SECRET" not in cluster.log


def test_an_outage_is_listed_only_while_it_lasts(cluster, receiver, table):
    def causes():
        return [it.cause for name in cluster.names for it in cluster.problems(on=name)]

    cluster.load("webhook", on=cluster.names, **table)
    receiver.refuses = lambda post: True
    send(cluster, "v1")
    cluster.run(45)  # the second member is trying
    assert any("does not accept posts" in it for it in causes())
    receiver.refuses = lambda post: False
    assert posted(cluster, receiver, 60) == ["v1"]
    assert causes() == []


def test_events_that_all_members_fail_are_lost_and_become_a_problem(cluster, receiver, table):
    cluster.load("webhook", on=cluster.names, **table)
    receiver.answer = (403, {})
    send(cluster, "v1")
    cluster.run(20)
    assert cluster.stats().lost == 1
    send(cluster, "v2", "v3")
    cluster.run(30)
    assert "did not accept" in " ".join(it.cause for it in cluster.problems())


@in_both_processes
def test_an_operator_retries_a_post_that_all_have_failed(cluster, receiver, table, own_process):
    cluster.load("webhook", on=cluster.names, own_process=own_process, **table)
    operator = Operator(cluster, "webhook")
    receiver.refuses, receiver.refusal = lambda post: True, (403, {})
    operator.send("v1", wait=0)
    assert (posted(cluster, receiver), operator.states()) == ([], {"v1": "failed"})
    receiver.refuses = lambda post: False
    operator.retry("v1", wait=0)
    assert (posted(cluster, receiver), operator.states()) == (["v1"], {"v1": "handled"})


@in_both_processes
def test_no_other_member_tries_a_skipped_post(cluster, receiver, table, own_process):
    cluster.load("webhook", on=cluster.names, own_process=own_process, event_retries=9, **table)
    operator = Operator(cluster, "webhook")
    receiver.refuses = lambda post: post["text"] == "bad"
    send(cluster, "bad", "good")
    operator.skip("bad", on="n2", wait=0)
    assert posted(cluster, receiver, 35) == ["good"]  # the call under way goes on
    assert operator.states() == {"bad": "skipped", "good": "handled"}


@pytest.mark.usefixtures("snapshots")
def test_a_member_that_returns_after_a_rolling_restart_repeats_no_post(
    serf_cluster, receiver, table, tmp_path, monkeypatch
):
    cluster = serf_cluster(3, state_dir=str(tmp_path / "state"))
    cluster.load("webhook", on=cluster.names, **table)
    cluster.run(5)
    # Members rejoin through their snapshots, and so get the events that they have missed.
    monkeypatch.setattr(plugin_node, "JoinOnce", lambda agent, seeds: JoinOnce(agent, []))
    cluster.fail("n3")
    send(cluster, *"123")
    for name in "n1", "n2", "n3":
        cluster.run(5)
        cluster.restart(name)
    assert posted(cluster, receiver) == list("123")


def test_a_member_claims_only_the_events_of_its_table(cluster, receiver, table):
    cluster.load("webhook", on=["n1", "n2"], **table)
    cluster.load("webhook", on="n3", **table | {"events": ["user"]})
    send(cluster, "job", name="other")
    assert posted(cluster, receiver) == ["job"]


def test_a_restart_keeps_the_posts_of_the_only_member_with_the_table(cluster, receiver, table):
    cluster.load("webhook", hook_timeout="10m", **table)
    receiver.refuses = lambda post: True
    send(cluster, *"abc")
    cluster.run(10)
    cluster.fail("n1")
    receiver.refuses = lambda post: False
    cluster.restart("n1")
    assert posted(cluster, receiver) == list("abc")


@in_both_processes
@pytest.mark.parametrize("in_order", [False, True])
def test_a_reload_switches_the_setting(cluster, receiver, table, own_process, in_order):
    table |= {"own_process": own_process, "hook_timeout": "10m"}
    cluster.load("webhook", on=cluster.names, **table | {"in_order": not in_order})
    send(cluster, "before")
    assert posted(cluster, receiver, 5) == ["before"]
    receiver.answers = [(429, {"Retry-After": "900"})] * 3
    send(cluster, "waiting")
    posted(cluster, receiver, 5)
    receiver.answers = []
    cluster.reload(on=cluster.names, **table | {"in_order": in_order})
    assert set(posted(cluster, receiver)) == {"waiting"}
    receiver.answer = (403, {})
    send(cluster, "after")
    assert posted(cluster, receiver) == ["after"] * (3 if in_order else 1)


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"once": False}, "in_order needs once = true"),
        ({"events": ["problems"]}, "in_order is for user events, but events has none"),
    ],
)
def test_settings_that_rule_out_the_order_are_refused(cluster, table, change, error):
    with pytest.raises(ConfigError, match=error):
        cluster.load("webhook", **table | change)


def test_a_copy_that_the_host_gives_no_once_refuses_the_setting(cluster, table, tmp_path):
    copy = shutil.copytree(Path(webhook.__file__).parent, tmp_path / "copy_of_webhook")
    with pytest.raises(ConfigError, match="in_order needs the running daemon's bundled webhook"):
        cluster.load(copy, **table)

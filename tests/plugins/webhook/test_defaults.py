"""A `webhook` with only the required keys loses no user event, and keeps their order."""

from datetime import datetime

import pytest

from serfd.testing import virtual_machine
from tests.plugin_host.dead_letters.operating import Operator
from tests.plugins.webhook.webhook_host import posted, send, webhook

pytestmark = pytest.mark.slow


@pytest.fixture
def load(serf_cluster, receiver):
    """Return a function that starts a cluster whose members all post deploys."""

    def start(size=1, events=("user:deploy",), seed=1, **table):
        cluster = serf_cluster(size, seed=seed)
        url = f"http://{receiver.address}/"
        cluster.load("webhook", on=cluster.names, url=url, events=list(events), **table)
        return cluster

    return start


def refuse(receiver, text, status):
    """Refuse the posts of one event, and return the list of the members that try it."""
    tried = []

    def refuses(post):
        if post.get("text") == text:
            tried.append(post["node"])
        return post.get("text") == text

    receiver.refuses, receiver.refusal = refuses, (status, {})
    return tried


def test_events_wait_for_the_receiver_and_across_a_restart_with_their_time(load, receiver):
    cluster = load()
    receiver.unplug()
    began = cluster.plugin("webhook")._agent.wall_clock()
    send(cluster, "v1", "v2")
    cluster.run(900)
    with cluster.errors_allowed():
        cluster.restart("n1")
    receiver.plug_in()
    cluster.run(70)
    posts = receiver.posts()
    assert [post["text"] for post in posts] == ["v1", "v2"]
    assert all(datetime.fromisoformat(post["time"]).timestamp() - began < 2 for post in posts)


@pytest.mark.parametrize(("events", "is_stored"), [(["problems"], False), (["user"], True)])
def test_a_webhook_for_problems_stores_no_payload(load, receiver, events, is_stored):
    cluster = load(events=events)
    receiver.unplug()
    send(cluster, "secret-marker")
    folder = cluster.plugin("webhook")._agent.state_dir
    stored = b"".join(path.read_bytes() for path in folder.rglob("*") if path.is_file())
    assert (b"secret-marker" in stored) is is_stored


def test_events_of_other_names_take_no_room_and_stay_off_the_disk(load, receiver):
    cluster = load()
    receiver.unplug()
    send(cluster, "v1")
    send(cluster, "unwanted-marker", name="rotate")
    assert cluster.stats("webhook").waiting == 1
    folder = cluster.plugin("webhook")._agent.state_dir.parent
    stored = b"".join(path.read_bytes() for path in folder.rglob("*") if path.is_file())
    assert (b"deploy" in stored, b"unwanted-marker" in stored) == (True, False)
    receiver.plug_in()
    assert posted(cluster, receiver) == ["v1"]


@pytest.mark.parametrize(
    ("status", "table", "seconds"),
    [
        (502, {}, 600),
        (520, {}, 600),
        (522, {}, 600),
        (524, {}, 600),
        (500, {}, 15),
        (503, {"hook_timeout": "60s"}, 45),
        (521, {"hook_timeout": "30s"}, 15),
    ],
)
def test_an_event_that_keeps_failing_holds_up_the_next_only_for_a_time(
    load, receiver, status, table, seconds
):
    cluster = load(**table)
    refuse(receiver, "v1", status)
    with cluster.errors_allowed():
        send(cluster, "v1", "v2")
        assert posted(cluster, receiver, seconds) == []
        assert posted(cluster, receiver, 120) == ["v2"]
    assert Operator(cluster, "webhook").rows()["v1"]["state"] == "failed"


@pytest.mark.parametrize("status", [521, 523, 525, 526, 530])
def test_events_wait_while_cloudflare_cannot_reach_the_receiver(load, receiver, status):
    cluster = load()
    receiver.refuses, receiver.refusal = lambda post: True, (status, {})
    send(cluster, "v1", "v2")
    assert posted(cluster, receiver, 900) == []
    receiver.refuses = lambda post: False
    assert posted(cluster, receiver, 90) == ["v1", "v2"]


def test_a_members_failure_waits_while_cloudflare_cannot_reach_the_receiver(load, receiver):
    cluster = load(3, ["user:deploy", "member-failed"], once=True)
    receiver.refuses, receiver.refusal = lambda post: True, (521, {})
    cluster.fail("n3")
    cluster.run(120)
    receiver.refuses = lambda post: False
    cluster.run(90)
    assert [post["event"] for post in receiver.posts()] == ["member-failed"]


def test_patience_with_a_busy_receiver_ends_after_a_day():
    patience = webhook.posting.RetryBudget(1000.0)
    patience.record_failure(webhook.posting.HttpReply("busy", 503), 2000.0, was_sent=True)
    assert (patience.lasts(87_399.0), patience.lasts(87_400.0)) == (True, False)


def test_an_event_that_is_over_a_day_old_is_listed_instead_of_posted(load, receiver, monkeypatch):
    cluster = load()
    agent = cluster.plugin("webhook")._agent
    receiver.unplug()
    send(cluster, "v1", "v2")
    clock = agent.wall_clock
    monkeypatch.setattr(agent, "wall_clock", lambda: clock() + 2 * 86_400)
    with cluster.errors_allowed():
        cluster.run(60)
    receiver.plug_in()
    assert posted(cluster, receiver, 70) == []
    rows = Operator(cluster, "webhook").rows()
    assert (rows["v1"]["state"], "over a day" in rows["v2"]["error"]) == ("failed", True)
    assert cluster.log.count("Giving up user event") == 2


def test_a_waiting_event_can_be_skipped(load, receiver):
    cluster = load()
    operator = Operator(cluster, "webhook")
    refuse(receiver, "v1", 503)
    send(cluster, "v1", "v2")
    cluster.run(100)
    operator.skip("v1")
    assert posted(cluster, receiver, 60) == ["v2"]


@pytest.mark.parametrize("once", [False, True])
@pytest.mark.parametrize(
    ("busy_for", "table", "is_posted"),
    [(700, {}, True), (120, {"hook_timeout": "30s"}, False)],
)
def test_a_members_failure_waits_for_a_busy_receiver(
    load, receiver, once, busy_for, table, is_posted
):
    cluster = load(3, ["user:deploy", "member-failed"], once=once, **table)
    receiver.refuses, receiver.refusal = lambda post: True, (503, {})
    cluster.fail("n3")
    with cluster.errors_allowed():
        cluster.run(busy_for)
    receiver.refuses = lambda post: False
    cluster.run(90)
    posters = 1 if once else 2
    assert [post["event"] for post in receiver.posts()] == ["member-failed"] * posters * is_posted


def test_a_change_that_has_waited_behind_another_keeps_its_time(load, receiver):
    cluster = load(4, ["member-failed", "member-leave"])
    cluster.unload("webhook", on=cluster.names[1:])
    receiver.refuses, receiver.refusal = lambda post: True, (503, {})
    cluster.fail("n3")
    cluster.leave("n4")
    left_by = cluster.plugin("webhook")._agent.wall_clock()
    cluster.run(200)
    receiver.refuses = lambda post: False
    cluster.run(90)
    _, leave = receiver.posts()
    assert datetime.fromisoformat(leave["time"]).timestamp() < left_by + 1


@pytest.mark.parametrize("once", [False, True])
@pytest.mark.parametrize("change", ["member-failed", "service-changed"])
def test_a_change_that_is_combined_with_older_ones_is_not_backdated(load, receiver, once, change):
    def fail(name):
        if change == "member-failed":
            cluster.fail(name)
        else:
            cluster.set_service(name, "web", "critical")

    cluster = load(5, ["member-leave", change], once=once)
    cluster.unload("webhook", on=cluster.names[1:])
    for name in ("n4", "n5"):
        cluster.set_service(name, "web", port=80)
    cluster.run(40)
    receiver.posts()
    receiver.refuses, receiver.refusal = lambda post: True, (503, {})
    with cluster.errors_allowed():
        cluster.leave("n3")  # the next two changes wait behind this one
        cluster.run(20)
        fail("n4")
        cluster.run(100)
        alive_at = cluster.plugin("webhook")._agent.wall_clock()
        fail("n5")
        cluster.run(100)
    receiver.refuses = lambda post: False
    cluster.run(90)
    _, post = receiver.posts()
    assert post["members"][-1]["name"] == "n5"
    assert datetime.fromisoformat(post["time"]).timestamp() >= alive_at


def test_a_change_is_not_postdated_after_the_clock_was_set_back(load, receiver, monkeypatch):
    cluster = load(2, ["member-update"], once=False)
    cluster.unload("webhook", on=["n2"])
    cluster.run(40)
    receiver.posts()
    monkeypatch.setattr(virtual_machine, "EPOCH", virtual_machine.EPOCH - 7200)
    now = cluster.simulation.now
    for process in cluster.simulation.processes.values():
        process.node.clock_read(now, virtual_machine.EPOCH + now)
    cluster.update_tags("n2", role="db")
    cluster.run(20)
    (post,) = receiver.posts()
    posted_by = cluster.plugin("webhook")._agent.wall_clock()
    assert posted_by - 60 < datetime.fromisoformat(post["time"]).timestamp() <= posted_by


@pytest.mark.parametrize("once", [False, True])
def test_a_proxy_that_was_cut_off_too_gets_no_false_failures_afterwards(load, receiver, once):
    cluster = load(3, ["member-failed"], once=once)
    cluster.unload("webhook", on=["n2", "n3"])
    receiver.refuses, receiver.refusal = lambda post: True, (503, {})
    with cluster.errors_allowed(), cluster.partition("n1"):
        cluster.run(200)
    receiver.refuses = lambda post: False
    cluster.run(90)
    assert receiver.posts() == []


def test_the_survivor_of_a_pair_waits_for_a_busy_receiver(load, receiver):
    cluster = load(2, ["member-failed"])
    receiver.refuses, receiver.refusal = lambda post: True, (503, {})
    cluster.fail("n2")
    cluster.run(120)
    receiver.refuses = lambda post: False
    cluster.run(90)
    assert [post["event"] for post in receiver.posts()] == ["member-failed"]


def test_a_member_that_was_cut_off_reports_no_false_failures_afterwards(load, receiver):
    cluster = load(3, events=["user:deploy", "member-failed"])
    cluster.unload("webhook", on=["n2", "n3"])
    receiver.unplug()
    send(cluster, "v1")
    with cluster.partition("n1"):
        cluster.run(120)
    receiver.plug_in()
    cluster.run(90)
    assert [post["event"] for post in receiver.posts()] == ["user"]


@pytest.mark.parametrize("events", [["user:deploy"], ["user:deploy", "member-failed"]])
def test_with_once_an_event_that_waits_is_not_overtaken(load, receiver, events):
    cluster = load(3, events, once=True)
    refuse(receiver, "v1", 503)
    send(cluster, "v1", "v2", "v3")
    assert posted(cluster, receiver, 200) == []
    receiver.refuses = lambda post: False
    assert posted(cluster, receiver, 60) == ["v1", "v2", "v3"]
    cluster.fail("n3")
    cluster.run(20)
    assert [post["event"] for post in receiver.posts()] == events[1:]


@pytest.mark.parametrize(
    ("status", "table", "members"), [(400, {}, 1), (403, {}, 3), (400, {"in_order": True}, 5)]
)
def test_with_once_few_members_try_a_refused_event(load, receiver, status, table, members):
    cluster = load(5, once=True, **table)
    tried = refuse(receiver, "v1", status)
    with cluster.errors_allowed():
        send(cluster, "v1", "v2")
        assert posted(cluster, receiver, 40) == ["v2"]
    assert len(set(tried)) == members


def test_with_once_only_three_members_send_an_event_that_may_crash_the_receiver(load, receiver):
    cluster = load(5, once=True)
    tried = refuse(receiver, "v1", 502)
    with cluster.errors_allowed():
        send(cluster, "v1", "v2")
        assert posted(cluster, receiver, 500) == []
        assert posted(cluster, receiver, 400) == ["v2"]
    assert len(set(tried)) == 3


@pytest.mark.parametrize("size", [1, 3])
def test_with_once_waiting_events_outlast_a_restart_of_each_member(load, receiver, size):
    cluster = load(size, once=True)
    receiver.unplug()
    with cluster.errors_allowed():
        send(cluster, "v1", "v2")
        for name in cluster.names:
            cluster.restart(name)
            cluster.run(20)
    receiver.plug_in()
    assert posted(cluster, receiver, 120) == ["v1", "v2"]


@pytest.mark.parametrize("once", [False, True])
def test_a_members_failure_overtakes_a_user_event_that_waits(load, receiver, once):
    cluster = load(3, ["user:deploy", "member-failed"], once=once)
    refuse(receiver, "v1", 503)
    send(cluster, "v1", "v2")
    cluster.run(100)
    cluster.fail("n3")
    cluster.run(60)
    assert {post["event"] for post in receiver.posts()} == {"member-failed"}
    receiver.refuses = lambda post: False
    posts = posted(cluster, receiver, 120)
    assert (posts[0], posts[-1], len(posts)) == ("v1", "v2", 2 if once else 4)


@pytest.mark.parametrize("once", [False, True])
def test_a_short_outage_keeps_a_user_event_ahead_of_a_later_change(load, receiver, once):
    cluster = load(1, ["user:deploy", "member-leave"], once=once)
    cluster.join("n2")
    receiver.unplug()
    send(cluster, "v1")
    cluster.run(2)
    cluster.simulation.leave("n2")
    cluster.run(8)
    receiver.plug_in()
    cluster.run(60)
    assert [post["event"] for post in receiver.posts()] == ["user", "member-leave"]


def test_equal_events_of_two_clusters_have_different_ids(load, receiver):
    for seed in (1, 2):
        cluster = load(seed=seed, once=True)
        cluster.run(seed / 1000)  # only virtual clusters get an event in the same microsecond
        send(cluster, "latest")
        cluster.run(5)
        cluster.close()
    first, second = receiver.posts()
    assert (first["ltime"], first["text"]) == (second["ltime"], second["text"])
    assert first["id"] != second["id"]


def test_only_members_with_the_once_tags_post_in_order(load, receiver):
    cluster = load(3, once=True, once_tags={"role": "ops"})
    for name in ("n2", "n3"):
        cluster.update_tags(name, role="ops")
        send(cluster, name)
        cluster.run(10)
        assert [(post["text"], post["node"]) for post in receiver.posts()] == [(name, name)]
        cluster.update_tags(name, role=None)


@pytest.mark.parametrize("successor", ["n2", "n3", ""])
def test_a_waiting_event_follows_the_once_tags_or_is_listed_as_failed(load, receiver, successor):
    cluster = load(3, once=True, once_tags={"role": "ops"})
    cluster.update_tags("n2", role="ops")
    receiver.unplug()
    with cluster.errors_allowed():
        send(cluster, "v1")
        cluster.run(100)
        cluster.update_tags("n2", role=None)
        cluster.run(40)
        if successor:
            cluster.update_tags(successor, role="ops")
        receiver.plug_in()
        assert posted(cluster, receiver, 90) == (["v1"] if successor else [])
    state = Operator(cluster, "webhook").rows()["v1"]["state"]
    assert state == ("handled" if successor else "failed")


@pytest.mark.parametrize("format_", ["slack", "alertmanager"])
def test_receivers_for_people_get_problems(serf_cluster, receiver, format_):
    cluster = serf_cluster(2)
    cluster.load("webhook", url=f"http://{receiver.address}/", format=format_)
    cluster.set_service("n2", "web", port=80)
    cluster.run(40)
    cluster.set_service("n2", "web", "critical")
    cluster.run(40)
    assert "web" in str(receiver.posts())

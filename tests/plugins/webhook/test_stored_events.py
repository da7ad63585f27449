"""A durable `webhook` with `once`: what a member posts of the events that it has stored."""

import pytest

from plugins.webhook.events.replacements import NewestEvents, question_about
from serfd.hooks import UserEvent, hookimpl

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(serf_cluster, receiver):
    cluster = serf_cluster(3)
    settings = {"url": f"http://{receiver.address}", "events": ["user"], "hook_timeout": "10m"}
    cluster.load("webhook", on=cluster.names, once=True, in_order=False, durable=True, **settings)
    cluster.run(1)
    return cluster


def send(cluster, text, source="n1"):
    """Send an event, and return while the members are still coalescing it."""
    cluster.simulation.user_event(source, "deploy", text.encode(), coalesce=True)
    cluster.run(0.5)


def kill_n3_and_send(cluster, *event, **options):
    """Kill n3 while it coalesces v1, and send the others an event in the same window."""
    send(cluster, "v1")
    cluster.simulation.user_event("n1", *event, **options)
    cluster.fail("n3")


def posted_after_restart(cluster, receiver):
    cluster.restart("n3")
    cluster.run(15)
    return [post["text"] for post in receiver.posts()]


def test_an_event_that_the_others_have_replaced_is_not_posted(cluster, receiver):
    kill_n3_and_send(cluster, "deploy", b"v2", coalesce=True)
    assert posted_after_restart(cluster, receiver) == ["v2"]
    assert "Skipping a stored event" in cluster.log


def test_an_event_that_the_node_has_emitted_during_its_stop_is_replaced_too(cluster, receiver):
    class SlowStop:
        @hookimpl
        async def stop(self, agent):
            await agent.sleep(3)

    cluster.load(SlowStop, on="n3")
    send(cluster, "v1")
    with cluster.simulation.partition(["n3"]):
        cluster.simulation.user_event("n1", "deploy", b"v2", coalesce=True)
        cluster.stop("n3")
    cluster.run(20)
    assert posted_after_restart(cluster, receiver) == ["v2"]


def test_an_event_is_not_posted_while_the_post_of_its_replacement_is_retried(cluster, receiver):
    refused_until = cluster.now + 60
    receiver.refuses = lambda post: post["text"] == "v2" and cluster.now < refused_until
    kill_n3_and_send(cluster, "deploy", b"v2", coalesce=True)
    posted = posted_after_restart(cluster, receiver)
    cluster.run(130)
    assert posted + [post["text"] for post in receiver.posts()] == ["v2"]


def test_an_event_that_another_member_has_posted_is_not_posted_again(cluster, receiver):
    kill_n3_and_send(cluster, "other", b"x", coalesce=True)
    assert sorted(posted_after_restart(cluster, receiver)) == ["v1", "x"]


@pytest.mark.parametrize(
    ("later", "is_replaced"),
    [
        (UserEvent(6, "deploy", b"", coalesce=True), True),
        (UserEvent(4, "deploy", b"", coalesce=True), False),
        (UserEvent(6, "deploy", b"", coalesce=False), False),
        (UserEvent(6, "other", b"", coalesce=True), False),
    ],
)
def test_only_a_newer_coalescing_event_of_the_same_name_replaces_one(later, is_replaced):
    replacements = NewestEvents()
    replacements.arrived(later)
    answer = replacements.answer(question_about(UserEvent(5, "deploy", b"", coalesce=True)))
    assert (answer is not None) is is_replaced


def test_an_event_of_a_member_that_was_cut_off_is_posted_despite_its_lower_time(cluster, receiver):
    with cluster.simulation.partition({"n3"}):
        send(cluster, "v1")
        cluster.run(2)
        send(cluster, "v2")
        cluster.run(20)
        send(cluster, "v3", source="n3")
        cluster.fail("n3")
    receiver.posts()
    assert "v3" in posted_after_restart(cluster, receiver)


@pytest.mark.parametrize("own_process", [False, True])
def test_a_new_member_does_not_replace_events_that_were_not_coalesced(
    serf_cluster, receiver, own_process
):
    cluster = serf_cluster(2)
    settings = {"url": f"http://{receiver.address}", "events": ["user"], "hook_timeout": "10m"}
    settings |= {"once": True, "in_order": False, "durable": True, "own_process": own_process}
    cluster.load("webhook", **settings)
    receiver.refuses = lambda post: True
    with cluster.errors_allowed():
        for text in "v1", "v2":  # the retries of the first keep the second in the mailbox
            send(cluster, text)
            cluster.run(3)
        cluster.fail("n1")
    receiver.refuses = lambda post: False
    cluster.load("webhook", on="n2", **settings)
    send(cluster, "v3", source="n2")
    cluster.run(15)
    cluster.restart("n1")
    cluster.run(30)
    assert {post["text"] for post in receiver.posts()} >= {"v2", "v3"}

"""The `webhook` takes its rows: a post is listed, retried and stored as a script's run is."""

import pytest
from twisted.internet.defer import Deferred

from tests.plugin_host.dead_letters.operating import Operator, refusal
from tests.plugin_host.snapshots import snapshots  # noqa: F401 - a fixture
from tests.plugins.webhook.webhook_host import posted

pytestmark = pytest.mark.usefixtures("snapshots")
SHARED = {"once": True, "in_order": False}


@pytest.fixture
def start(serf_cluster, tmp_path, receiver):
    cluster = serf_cluster(2, state_dir=str(tmp_path))

    def start(**table):
        on = cluster.names if table.get("once") else "n1"
        table = {"events": ["user"], **table}
        cluster.load("webhook", on=on, url=f"http://{receiver.address}", **table)
        cluster.run(1)
        return Operator(cluster, "webhook")

    with cluster.errors_allowed():
        yield start
        cluster.close()


def kill_and_restart(op):
    op.cluster.simulation.kill("n1")
    op.cluster._hosts["n1"].end()
    op.cluster.restart("n1")


@pytest.mark.parametrize("own_process", [False, True])
def test_a_kill_does_not_drop_a_post_that_the_receiver_has_put_off(start, receiver, own_process):
    op = start(own_process=own_process)
    receiver.refuses = lambda post: True
    op.send("v1", "v2", wait=2)
    assert op.states() == {"v1": "running", "v2": "waiting"}
    receiver.refuses = lambda post: False
    kill_and_restart(op)
    assert posted(op.cluster, receiver) == ["v1", "v2"]


def hang(op):
    """Let each request reach the receiver, but its answer never arrive."""
    agent = op.cluster.plugin("webhook")._agent

    def in_thread(work, *arguments):
        work(*arguments)
        return Deferred()

    agent.in_thread = in_thread


def test_a_post_whose_answer_is_still_awaited_is_listed_after_a_kill(start, receiver):
    op = start()
    hang(op)
    op.send("v1", wait=0.2)
    kill_and_restart(op)
    assert posted(op.cluster, receiver) == ["v1"]
    assert op.rows()["v1"]["error"].startswith("interrupted")


def test_the_attempts_of_a_post_go_on_after_a_kill_with_the_same_id(start, receiver):
    op = start()
    receiver.answers = [(504, {})]
    op.send("v1", wait=0.2)
    kill_and_restart(op)
    op.wait(20)
    first, second = receiver.posts()
    assert (first, op.states()) == (second, {"v1": "handled"})


@pytest.mark.parametrize("table", [{}, SHARED])
def test_a_post_that_was_refused_can_be_retried(start, receiver, table):
    op = start(**table)
    receiver.answers = [(403, {})]
    op.send("v1", wait=10)
    (reporter,) = {post["node"] for post in receiver.posts()}
    hosts = op.cluster.names if table else ["n1"]
    listed = [state for name in hosts for state in op.states(on=name).values()]
    assert listed == ["failed"]
    op.retry("v1", on=reporter)
    assert (posted(op.cluster, receiver), op.states(on=reporter)) == (["v1"], {"v1": "handled"})


def test_a_refused_post_about_a_member_can_be_retried(start, receiver):
    op = start(events=["member-leave"])
    receiver.answers = [(403, {})]
    op.cluster.leave("n2")
    op.wait(3)
    op.retry("member-leave")
    assert [post["event"] for post in receiver.posts()] == ["member-leave"] * 2
    assert op.states() == {"member-leave": "handled"}


def test_the_row_of_an_event_that_another_member_posts_stays_open_until_then(start, receiver):
    op = start(**SHARED)
    receiver.refuses = lambda post: True
    op.send("v1", wait=5)
    (other,) = (name for name in op.cluster.names if op.states(on=name) == {"v1": "waiting"})
    assert op.rows(on=other)["v1"]["waits_for"] == "a member to post it"
    assert "cannot skip it alone" in refusal(op.skip("v1", on=other))
    receiver.refuses = lambda post: False
    assert posted(op.cluster, receiver) == ["v1"]
    assert op.states(on=other) == {}  # it has only heard that the reporter is done


def test_such_a_row_outlasts_a_reload_that_replaces_the_plugin(start, receiver):
    op = start(**SHARED)
    receiver.refuses = lambda post: True
    op.send("v1", wait=5)
    (other,) = (name for name in op.cluster.names if op.states(on=name) == {"v1": "waiting"})
    accepted_from = op.cluster.now + 5
    receiver.refuses = lambda post: op.cluster.now < accepted_from
    op.cluster.reload(on=other, url=f"http://{receiver.address}", events=["user"], rate=5, **SHARED)
    assert posted(op.cluster, receiver) == ["v1"]
    assert op.states(on=other) == {}


def test_a_change_that_equals_a_refused_one_is_posted_once(start, receiver):
    op = start(events=["member-update"], once=True)
    receiver.answers = [(403, {})]
    for role in "abab":
        op.cluster.update_tags("n2", role=role)
        op.wait(20)
    assert len(receiver.posts()) == 4


def test_a_post_whose_answer_is_still_awaited_is_listed_if_a_reload_cuts_it_off(start, receiver):
    op = start(timeout="25s")
    hang(op)
    op.send("v1", wait=0.2)
    op.cluster.reload(on="n1", rate=5, url=f"http://{receiver.address}", events=["user"])
    assert posted(op.cluster, receiver) == ["v1"]
    assert op.rows()["v1"]["error"].startswith("interrupted")
    op.retry("v1")
    assert posted(op.cluster, receiver) == ["v1"]


@pytest.mark.parametrize("own_process", [False, True])
def test_the_attempts_of_a_post_go_on_after_a_reload(start, receiver, own_process):
    op = start(own_process=own_process)
    receiver.refuses, receiver.refusal = lambda post: True, (504, {})
    op.send("v1", wait=0.2)
    table = {"url": f"http://{receiver.address}", "events": ["user"], "own_process": own_process}
    op.cluster.reload(on="n1", rate=5, **table)
    receiver.refuses = lambda post: False
    assert posted(op.cluster, receiver, 70) == ["v1"]

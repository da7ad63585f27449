"""`serfctl deliveries -all -retry` and `-skip`."""

import pytest
from twisted.internet.task import deferLater

from serfd.base.errors import CommandError
from serfd.plugin_host.durable.journal import SqliteJournal
from serfd.plugin_host.durable.journal_file import JournalFile
from serfd.rpc.server import commands_of
from tests.plugin_host.dead_letters.operating import MEMBERS, Operator, session_on
from tests.serf_agents import as_serf_agent


@pytest.fixture
def op(serf_cluster):
    """The event v1 has failed on all three members."""
    cluster = serf_cluster(3, hook_timeout="5m")
    op = Operator(cluster)
    cluster.load(op.plugin, on=cluster.names)
    with cluster.errors_allowed():
        op.broken = {"v1"}
        op.send("v1", wait=3)
        op.broken.clear()
        yield op
        op.slow.clear()
        cluster.close()


def order(op, action, wanted="user", plugin="job", *, force=False):
    agent = op.cluster._hosts["n1"].daemon.agent
    command = commands_of(agent)[f"{action}-delivery"].function
    call = command(session_on(agent), plugin, wanted, force, "ada", True)
    return op.cluster._wait.coroutine(call)


def warned(op):
    return [name for name in MEMBERS if op.cluster.problems(on=name)]


def test_a_retry_runs_the_event_once_on_each_member(op):
    event_id = op.rows()["v1"]["id"]
    reply = order(op, "retry")
    op.wait(5)
    assert reply["Done"] == {name: [event_id] for name in MEMBERS}
    assert (op.done, warned(op)) == (["v1"] * 3, [])


def test_a_kill_right_after_the_reply_undoes_no_skip(op):
    order(op, "skip")
    op.cluster.fail("n2")
    op.cluster.restart("n2")
    assert warned(op) == []


def test_the_reply_waits_for_a_slow_disk(op, monkeypatch):
    clock = op.cluster._hosts["n2"].daemon.agent.reactor
    monkeypatch.setattr(SqliteJournal, "confirm", lambda _: deferLater(clock, 3, str))
    began = op.cluster.now
    reply = order(op, "skip")
    assert (list(reply["Done"]), reply["Unanswered"]) == (list(MEMBERS), {})
    assert op.cluster.now - began >= 3


def test_a_member_whose_disk_is_full_says_so(op):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(JournalFile, "write", lambda *_: "disk is full")
        warnings = order(op, "skip")["Warnings"]
    assert warnings == [f"{name}: a restart may undo the skip: disk is full" for name in MEMBERS]


def test_an_order_touches_no_running_or_waiting_event(op):
    op.slow = {"v2"}
    op.send("v2", "v3", name="backup")
    for what in "v2", "v3":
        with pytest.raises(CommandError, match="no member has the failed event"):
            order(op, "skip", op.rows()[what]["id"])
    order(op, "skip", "all")
    assert op.states(on="n2") == {"v1": "skipped", "v2": "running", "v3": "waiting"}


def test_a_filter_leaves_a_replaced_failure_alone_even_with_force(op):
    op.broken = {"v3"}
    op.send("v2", "v3", wait=3)
    op.broken.clear()
    order(op, "retry", force=True)
    op.wait(5)
    assert op.done == ["v2"] * 3 + ["v3"] * 3


def test_a_filter_that_fits_only_replaced_failures_says_how_to_name_them(op):
    op.send("v2", wait=3)
    with pytest.raises(CommandError, match="has replaced; give their ids"):
        order(op, "retry", force=True)


def test_a_refusal_names_its_member(op):
    op.send("v2", wait=3)
    refused = order(op, "retry", op.rows()["v1"]["id"])["Refused"]
    assert list(refused) == list(MEMBERS)
    assert all("add -force" in why for reasons in refused.values() for why in reasons.values())


def test_members_that_cannot_obey_are_named_and_serf_is_not(op):
    as_serf_agent(op.cluster, "n3")
    op.cluster.fail("n2")
    reply = order(op, "skip")
    assert (list(reply["Done"]), reply["Unanswered"]) == (["n1"], {"n2": "down"})
    assert reply["Notes"] == ["n2: out of service; run the command again when it is back"]


@pytest.mark.parametrize(
    ("wanted", "plugin", "why"),
    [
        ("all", "jbo", "no member has a plugin named 'jbo'"),
        ("user:deplyo", "job", "no member has the failed event 'user:deplyo'"),
        ("x" * 2000, "job", "too long"),
    ],
    ids=["plugin", "filter", "long"],
)
def test_a_mistyped_order_is_refused(op, wanted, plugin, why):
    with pytest.raises(CommandError, match=why):
        order(op, "skip", wanted, plugin)
    assert warned(op) == list(MEMBERS)


@pytest.mark.parametrize(
    ("wanted", "plugin", "lacked"),
    [("all", "jbo", "a plugin named 'jbo'"), ("user:deplyo", "job", "the failed event")],
    ids=["plugin", "filter"],
)
def test_a_mistyped_order_is_refused_while_a_member_is_down(op, wanted, plugin, lacked):
    op.cluster.fail("n2")
    why = f"no member that has answered has {lacked}.*n2: out of service"
    with pytest.raises(CommandError, match=why):
        order(op, "skip", wanted, plugin)

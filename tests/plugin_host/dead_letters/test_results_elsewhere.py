"""With `once`, any member's success or skip ends the warning of a failed event on all members."""

import pytest

from serfd.features.status.feature import StatusFeature
from serfd.plugin_host.delivery.admission import Admission
from serfd.plugin_host.once.replacements import Replacements
from tests.plugin_host.dead_letters.operating import MEMBERS, fail_everywhere
from tests.plugin_host.once.warnings import warning_members

PAIR = ("n1", "n2")


@pytest.fixture
def op(operate):
    return operate(once=True)


@pytest.fixture
def without_receipts(monkeypatch):
    """A restart loses the receipts, as it does without a snapshot."""
    monkeypatch.setattr(Replacements, "receipts", lambda _: ())


def order_all(op, action, wanted, *, force=False):
    orders = StatusFeature.of(op.cluster._agent_of("n1"))._delivery_orders
    op.cluster._wait.coroutine(orders.give(action, "job", wanted, "ann", force=force))
    op.wait(10)


def fail_a_leave(op):
    op.broken = {"leave"}
    op.cluster.leave("n3")
    op.wait(15)
    op.broken.clear()
    assert warning_members(op, PAIR) == ["n1", "n2"]


def miss_on_n2(monkeypatch, payload):
    put = Admission.put

    def put_unless_missed(admission, event):
        member = admission._context.plugin.agent.name
        if (member, getattr(event, "payload", b"")) != ("n2", payload):
            put(admission, event)

    monkeypatch.setattr(Admission, "put", put_unless_missed)


def test_a_retry_on_all_members_runs_an_event_once(op):
    fail_everywhere(op, "v1")
    assert warning_members(op) == list(MEMBERS)
    order_all(op, "retry", "all")
    assert (op.begun, op.done, warning_members(op)) == (["v1"] * 4, ["v1"], [])


@pytest.mark.parametrize("restarted", [(), PAIR])
def test_a_retry_on_all_members_runs_a_change_once(op, restarted):
    fail_a_leave(op)
    for member in restarted:
        op.cluster.restart(member)
    op.wait(10)
    assert warning_members(op, PAIR) == ["n1", "n2"]
    order_all(op, "retry", "member-leave", force=bool(restarted))
    assert (op.done, warning_members(op, PAIR)) == (["leave"], [])


@pytest.mark.parametrize(("action", "state"), [("retry", "handled"), ("skip", "skipped")])
@pytest.mark.parametrize("is_away", [False, True])
def test_a_failed_change_ends_with_one_members_retry_or_skip(op, action, state, is_away):
    fail_a_leave(op)
    if is_away:
        op.cluster.fail("n2")
    getattr(op, action)("all", wait=5)
    if is_away:
        op.cluster.restart("n2")
        op.wait(5)
    row = op.rows(on="n2")["member-leave"]
    assert (row["state"], row["by"], warning_members(op, PAIR)) == (state, "n1", [])


def test_a_later_success_for_a_member_that_has_changed_replaces_a_failed_change(op):
    fail_a_leave(op)
    op.cluster.restart("n3")
    op.cluster.fail("n2")
    op.cluster.join("n4")
    op.cluster.leave("n4")
    op.wait(10)
    op.cluster.restart("n2")
    op.wait(5)
    assert (op.done, warning_members(op)) == (["leave"], [])


def test_an_earlier_success_replaces_no_failed_change(op):
    op.cluster.leave("n3")
    op.wait(10)
    op.cluster.restart("n3")
    fail_a_leave(op)
    op.cluster.restart("n3")
    for member in PAIR:
        op.cluster.restart(member)
    op.wait(600)
    assert (op.done, warning_members(op)) == (["leave"], ["n1", "n2"])


@pytest.mark.usefixtures("without_receipts")
@pytest.mark.parametrize(("action", "state"), [("retry", "handled"), ("skip", "skipped")])
def test_a_returning_member_learns_of_a_result_whose_receipts_are_lost(op, action, state):
    fail_everywhere(op, "v1")
    op.cluster.fail("n2")
    getattr(op, action)("v1", wait=5)
    for member in "n1", "n3":
        op.cluster.stop(member)
    for member in "n1", "n3", "n2":
        op.cluster.restart(member)
    op.wait(5)
    assert (op.states(on="n2"), warning_members(op)) == ({"v1": state}, [])


def test_a_newer_success_replaces_a_failure_that_no_other_member_has_seen(op, monkeypatch):
    miss_on_n2(monkeypatch, b"v2")
    for member in "n1", "n3":
        op.cluster.unload("job", on=member)
    fail_everywhere(op, "v1")
    assert warning_members(op) == ["n2"]
    op.cluster.fail("n2")
    op.cluster.load(op.plugin, on=["n1", "n3"], once=True)
    op.send("v2", wait=5)
    op.cluster.restart("n2")
    op.wait(5)
    assert (op.done, warning_members(op)) == (["v2"], [])


def test_neither_an_older_success_nor_another_name_replaces_a_failure(op):
    op.send("v0", wait=0.5)
    fail_everywhere(op, "v1")
    op.send("other", name="flush", wait=5)
    for member in MEMBERS:
        op.cluster.restart(member)
    op.wait(600)
    assert warning_members(op) == list(MEMBERS)


@pytest.mark.parametrize("is_mended", [True, False])
def test_a_restart_raises_no_warning_while_another_member_is_still_to_try(op, is_mended):
    op.broken = {"v1"}
    op.send("v1", wait=0.5)
    assert op.begun == ["v1"]
    op.stuck = {"v1"}
    op.wait(3)
    op.cluster.restart("n1")
    op.wait(2)
    assert warning_members(op) == []
    if is_mended:
        op.broken.clear()
    op.stuck.clear()
    op.wait(610)
    assert warning_members(op) == ([] if is_mended else list(MEMBERS))

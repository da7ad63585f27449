"""With `once`, a skip or a retry on one member counts for the whole cluster."""

import pytest

from serfd.hooks import hookimpl
from tests.plugin_host.dead_letters.operating import MEMBERS, fail_everywhere, refusal


@pytest.mark.parametrize("on", MEMBERS)
def test_a_rollback_waits_only_for_the_running_call_of_a_skipped_deploy(operate, on):
    op = operate(once=True, event_retries=10)
    op.slow, op.broken = {"bad"}, {"bad"}
    op.send("bad", "good")
    assert op.rows(on="n3")["bad"]["waits_for"] == "the member 'n1', whose turn it is"
    op.skip("bad", on=on, wait=5)
    assert op.begun == ["bad"]
    op.slow.clear()
    op.wait(4)
    assert op.begun == ["bad", "good"]
    for each in MEMBERS:
        assert op.states(on=each) == {"bad": "skipped", "good": "handled"}
        assert op.rows(on=each)["bad"]["by"] == on
        assert (op.cluster.problems(on=each), op.cluster.stats(on=each).lost) == ([], 0)


def test_a_skip_ends_the_pauses_of_all_members(operate):
    op = operate(once=True)
    op.stuck = {"stuck"}
    op.send("stuck", "next", wait=10)
    op.skip("stuck", wait=3)
    assert [op.cluster.stats(on=it).waiting for it in MEMBERS] == [0, 0, 0]
    assert op.done == ["next"]


def test_a_member_that_was_down_is_named_and_learns_of_the_skip(operate):
    op = operate(once=True, durable=True)
    op.stuck = {"bad"}
    op.send("bad", wait=10)
    op.cluster.fail("n3")
    assert "('n3')" in op.skip("bad")["Notes"][0]
    op.stuck.clear()
    for each in MEMBERS:
        op.cluster.restart(each)
    op.wait(10)
    assert (op.done, op.states(on="n3")) == ([], {"bad": "skipped"})


def test_retries_on_two_members_make_one_call_and_end_all_copies(operate):
    op = operate(once=True)
    fail_everywhere(op, "v1")
    op.slow = {"v1"}
    op.retry("v1", on="n2")
    op.retry("v1", on="n3", force=True)
    op.slow.clear()
    op.wait(5)
    assert op.done == ["v1"]
    assert [op.rows(on=it)["v1"]["by"] for it in MEMBERS] == ["n2"] * 3


@pytest.mark.parametrize(("force", "done"), [(False, ["v2"]), (True, ["v2", "v1"])])
def test_a_retry_that_a_newer_one_overtakes_runs_only_if_forced(operate, force, done):
    op = operate(once=True)
    fail_everywhere(op, "v1", "v2")
    op.slow = {"v2"}
    op.retry("v2", on="n2", wait=3)
    assert op.retry("v1", force=force)["Done"]
    op.slow.clear()
    op.wait(10)
    assert (op.done, op.states()["v1"]) == (done, "handled" if force else "failed")


def test_a_retry_asks_whether_a_newer_failed_event_has_succeeded_elsewhere(operate):
    op = operate(once=True)
    fail_everywhere(op, "v1", "v2")
    with op.cluster.partition("n3"):
        op.retry("v2", wait=5)
        assert "out of reach" in refusal(op.retry("v1", on="n3"))
    op.wait(30)
    op.retry("v1", on="n3", wait=10)
    assert (op.done, op.states(on="n3")) == (["v2"], {"v2": "handled", "v1": "failed"})


def test_a_skipped_call_that_succeeds_outdates_older_failures_everywhere(operate):
    op = operate(once=True)
    fail_everywhere(op, "v1")
    op.slow = {"v2"}
    op.send("v2", wait=5)
    op.skip("v2")
    op.slow.clear()
    op.wait()
    for each in MEMBERS:
        assert "has been handled" in refusal(op.retry("v1", on=each))


def test_a_failure_from_before_a_restart_needs_force(operate):
    op = operate(once=True, durable=True)
    fail_everywhere(op, "v1")
    op.cluster.restart("n1")
    assert "while this member was away" in refusal(op.retry("v1"))


def test_a_failed_coalescing_event_is_replaced_by_the_next_success(operate):
    op = operate(once=True)
    fail_everywhere(op, "v1", coalesce=True)
    op.send("v2", coalesce=True, wait=10)
    assert op.states() == {"v1": "replaced", "v2": "handled"}


def test_a_skip_that_would_end_an_older_coalescing_event_needs_force(operate):
    op = operate(once=True)
    op.stuck = {"v1"}
    op.send("v1", "v2", coalesce=True, wait=10)
    assert op.rows()["v1"]["id"] in refusal(op.skip("v2"))
    op.skip("v2", force=True)
    assert op.states(on="n2") == {"v1": "skipped", "v2": "skipped"}


def test_a_change_of_members_is_skipped_where_it_has_failed(operate):
    op = operate(once=True)
    op.broken = {"leave"}
    op.cluster.leave("n3")
    op.wait(10)
    assert op.skip("all")["Notes"] == [
        "the skip ends the failures on other members, but not their waiting calls"
    ]
    assert [op.states(on=it)["member-leave"] for it in ("n1", "n2")] == ["skipped", "skipped"]


@pytest.mark.parametrize("on", ["n1", "n3"])
def test_a_superseded_event_that_a_replay_brings_is_listed_and_can_be_retried(operate, on):
    op = operate(once=True)
    op.send("v1")
    op.cluster.fail("n3")
    fail_everywhere(op, "v2")
    op.send("v3", wait=5)
    op.cluster.restart("n3")
    op.wait(10)
    assert op.done == ["v1", "v3"]
    assert op.states(on="n3")["v2"] == "failed"
    assert "has been handled" in refusal(op.retry("v2", on=on))
    op.retry("v2", on=on, force=True, wait=10)
    assert op.done == ["v1", "v3", "v2"]


@pytest.mark.parametrize("on", MEMBERS)
def test_a_forced_retry_of_an_old_event_does_not_make_up_for_a_newer_failure(operate, on):
    op = operate(once=True)
    fail_everywhere(op, "v1", "v2")
    op.slow = {"v1"}
    for each in (on, *(name for name in MEMBERS if name != on)):
        op.retry("v1", on=each, force=True)
    op.slow.clear()
    op.wait(10)
    assert op.done == ["v1"]
    for each in MEMBERS:
        assert op.states(on=each) == {"v1": "handled", "v2": "failed"}
        assert op.cluster.problems(on=each)
    op.retry("v2", on=on, wait=10)
    assert op.done == ["v1", "v2"]


def test_a_repeat_keeps_its_warning_while_the_plugin_is_down_everywhere(operate):
    op = operate(once=True, event_retries=10)
    op.broken = {"v1"}
    op.send("v1", wait=10)

    @hookimpl
    def start(self):
        raise OSError("no token")

    op.plugin.start = start
    for each in MEMBERS:
        op.cluster.reload(on=each, once=True, event_retries=11)
    op.wait(30)
    for each in MEMBERS:
        assert {it.subject for it in op.cluster.problems(on=each)} == {"job", "job user"}

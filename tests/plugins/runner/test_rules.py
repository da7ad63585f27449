"""The runner's pure decisions, as tables, and the signatures that it shares with serfctl."""

from dataclasses import replace

import pytest
from twisted.internet.task import Clock

from plugins.runner.deploys.catch_up_rules import (
    CatchUpAction,
    CatchUpFacts,
    keeps_hold,
    next_action,
)
from plugins.runner.deploys.peers import (
    CatchUpState,
    RepairPosition,
    awaited_to_repair,
    awaited_to_stop_serving,
    in_the_way,
)
from plugins.runner.deploys.rollout_rules import Consequence, consequence_of
from plugins.runner.deploys.status_poll import PollVerdict, judge
from plugins.runner.deploys.steps import DeployState, Step, event_state, step_of_event
from plugins.runner.messages import Authenticator, Done, Refused
from serfd.base.user_files import trimmed
from serfd.ctl.job_secret import opened, sealed

BEHIND = CatchUpFacts(
    differs=True, can_converge=True, is_target=True, is_informed=True, has_waited=False,
    has_tried=False, is_attempting=False, others_serve=True, serves_minimum=True, is_free=True,
    is_blocked=False,
)  # fmt: skip


@pytest.mark.parametrize(
    ("change", "expected", "is_held"),
    [
        ({}, CatchUpAction.BEGIN, True),
        ({"differs": False}, CatchUpAction.NOTHING, False),
        ({"differs": False, "is_informed": False}, CatchUpAction.NOTHING, True),
        (
            {"differs": False, "is_informed": False, "has_waited": True},
            CatchUpAction.NOTHING,
            False,
        ),
        ({"differs": False, "is_attempting": True}, CatchUpAction.WAIT, False),
        ({"is_target": False}, CatchUpAction.NOTHING, True),
        ({"can_converge": False}, CatchUpAction.TELL, False),
        ({"has_tried": True}, CatchUpAction.GIVE_UP, True),
        ({"has_tried": True, "is_attempting": True}, CatchUpAction.WAIT, True),
        ({"has_tried": True, "retries": True}, CatchUpAction.BEGIN, True),
        ({"has_tried": True, "retries": True, "is_returned": True}, CatchUpAction.GIVE_UP, False),
        ({"is_informed": False}, CatchUpAction.WAIT, True),
        ({"is_informed": False, "has_waited": True}, CatchUpAction.WAIT, True),
        ({"is_blocked": True}, CatchUpAction.STOP, False),
        ({"is_blocked": True, "has_tried": True}, CatchUpAction.GIVE_UP, False),
        ({"is_free": False}, CatchUpAction.WAIT, True),
        ({"others_serve": False}, CatchUpAction.SERVE, False),
        ({"others_serve": False, "serves_minimum": False}, CatchUpAction.BEGIN, False),
    ],
)
def test_what_a_member_does_about_its_version(change, expected, is_held):
    facts = replace(BEHIND, **change)
    assert (next_action(facts), keeps_hold(facts)) == (expected, is_held)


@pytest.mark.parametrize("state", [*CatchUpState, None])
def test_who_is_in_the_way_of_a_member_that_would_stop_serving(state):
    both = ["a", "c"]
    expected = {
        CatchUpState.WAITING: ["a"],
        CatchUpState.CLAIMING: both,
        CatchUpState.WORKING: both,
        None: both,
    }
    assert in_the_way("b", {"a": state, "c": state}) == expected.get(state, [])


@pytest.mark.parametrize(
    ("position", "holds_up_serving", "holds_up_repair"),
    [
        (None, False, False),
        (RepairPosition(state=CatchUpState.CURRENT), False, False),
        (RepairPosition(state=CatchUpState.FAILED), False, False),
        (RepairPosition(state=CatchUpState.WAITING), False, False),
        (RepairPosition(state=CatchUpState.WORKING), False, True),
        (RepairPosition(state=CatchUpState.REPAIRING, is_repairing=True), True, True),
        (RepairPosition(state=CatchUpState.DIFFERS, ticket=0.0), True, True),
        (RepairPosition(state=CatchUpState.DIFFERS, ticket=1.0), True, False),
        (RepairPosition(state=CatchUpState.FAILED, ticket=1e9), True, False),
    ],
)
def test_for_whom_a_member_waits_that_serves_or_is_critical(
    position, holds_up_serving, holds_up_repair
):
    assert bool(awaited_to_stop_serving("b", {"c": position}, places=2)) == holds_up_serving
    assert bool(awaited_to_repair("b", 1.0, {"c": position})) == holds_up_repair


@pytest.mark.parametrize(
    ("state", "at_first", "in_the_end"),
    [
        (DeployState.WAITING, PollVerdict.AT_WORK, PollVerdict.AT_WORK),
        (DeployState.WORKING, PollVerdict.AT_WORK, PollVerdict.AT_WORK),
        (DeployState.REPAIRING, PollVerdict.AT_WORK, PollVerdict.AT_WORK),
        (DeployState.DONE, PollVerdict.DONE, PollVerdict.DONE),
        (DeployState.FAILED, PollVerdict.FAILED, PollVerdict.FAILED),
        (DeployState.ABSENT, PollVerdict.DOUBTED, PollVerdict.LOST),
        (DeployState.UNAWARE, PollVerdict.DOUBTED, PollVerdict.LOST),
        (None, PollVerdict.DOUBTED, PollVerdict.LOST),
    ],
)
def test_what_follows_from_the_status_poll(state, at_first, in_the_end):
    found = [judge(state, doubted_for=it, patience=10) for it in (9.9, 10)]
    assert found == [at_first, in_the_end]


@pytest.mark.parametrize("step", Step)
def test_an_event_carries_each_step_and_one_about_another_member_at_least_the_end(step):
    assert step_of_event(event_state(step), step) is step
    assert step_of_event(event_state(step), "") is (step if step.is_final else Step.RUNNING)


SECRET = "correct horse battery"
REPORT = Done(id="0" * 16, node="n\u00e9", ok=True)
BODY = '{"id":"0000000000000000","node":"n\u00e9","ok":true}'.encode()


def authenticator(secret, folder):
    clock = Clock()
    return Authenticator(secret, folder / "ids", clock.seconds, in_thread=None, clock=clock)


@pytest.mark.parametrize("secret", ["", SECRET, SECRET + "\n", SECRET + "\r\n", SECRET + "\n\n"])
def test_serfctl_and_a_member_accept_each_other_s_messages(secret, tmp_path):
    member, typed = authenticator(secret, tmp_path), trimmed(secret)
    assert member.open_report(sealed(BODY, typed), Done) == REPORT
    assert opened(member.seal(REPORT), typed) == BODY


@pytest.mark.parametrize(
    "message",
    [BODY, b"", sealed(BODY, SECRET + "x"), sealed(BODY, SECRET)[1:], sealed(BODY, SECRET) + b" "],
)
def test_serfctl_and_a_member_refuse_the_same_messages(message, tmp_path):
    with pytest.raises(Refused):
        authenticator(SECRET, tmp_path).open_report(message, Done)
    with pytest.raises(ValueError, match="signature is wrong"):
        opened(message, SECRET)


@pytest.mark.parametrize(
    ("last", "fact", "expected"),
    [
        (Step.WAITING, "", Consequence.PROBLEM),
        (Step.RUNNING, "", Consequence.PROBLEM),
        (Step.RUNNING, "is_withdrawn", Consequence.RECORD),
        (Step.WAITING, "is_superseded", Consequence.RECORD),
        (Step.RETURNING, "", Consequence.RECORD),
        (Step.RETURNING, "was_stopped", Consequence.PROBLEM),
        (Step.DRAINING, "is_catch_up", Consequence.NONE),
        (Step.RUNNING, "is_catch_up", Consequence.RECORD),
    ],
)
def test_a_failed_part_is_a_problem_unless_something_else_reports_it(last, fact, expected):
    assert consequence_of(last, **dict.fromkeys(fact.split(), True)) is expected

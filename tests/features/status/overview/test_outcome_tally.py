"""The rules of `event -wait` that need answers which a healthy simulated member never gives."""

import pytest

from serfd.agent.asking import NoAnswer, pack, unpack
from serfd.agent.event_outcomes import OutcomeState as State
from serfd.agent.event_outcomes import PluginOutcome
from serfd.features.status.overview.event_survey import Attendance
from serfd.features.status.overview.outcome_tally import ARRIVAL_TIME, RETURN_TIME, OutcomeTally
from serfd.plugin_host.loading.drop_ins import FOLDER

HANDLED = [PluginOutcome("job", State.HANDLED)]


def says(state, **fields):
    return [PluginOutcome("job", state, **fields)]


def after(*rounds, known=("n1", "n2"), pause=1, plugin=""):
    """Return the tally after these rounds. A member without an answer has left."""
    tally = OutcomeTally(0, plugin=plugin, known=known)
    for number, answers in enumerate(rounds):
        attendance = Attendance(set(answers), set(), {})
        asked = {name: answers[name] for name in tally.to_ask(attendance)}
        tally.take_round(number * pause, attendance, asked)
    return tally


def result(tally):
    assert tally.is_complete
    return tally.result(is_list_trusted=True)


def test_a_state_of_a_later_release_is_unknown():
    answer = unpack(pack([{"plugin": "job", "state": "exploded"}]), list[PluginOutcome])
    assert result(after(*[{"n1": HANDLED, "n2": answer}] * 2)) == "unknown"


def test_a_question_that_overtakes_the_event_is_asked_again():
    first = {"n1": HANDLED, "n2": says(State.MISSED)}
    assert not after(first).is_complete
    assert result(after(first, {"n1": HANDLED, "n2": HANDLED})) == "succeeded"
    assert result(after(first, first)) == "unknown"


@pytest.mark.parametrize("known", [("n1", "n2"), ("n1",)])
def test_rounds_in_quick_succession_give_a_late_event_the_time_to_arrive(known):
    early = [{"n1": HANDLED, "n2": says(State.MISSED)}] * 3
    pause = ARRIVAL_TIME / 2.5
    assert not after(*early, known=known, pause=pause).is_complete
    failed = {"n1": HANDLED, "n2": says(State.FAILED)}
    assert result(after(*early, failed, failed, known=known, pause=pause)) == "failed"
    assert after(*early, early[0], known=known, pause=pause).is_complete


def test_an_early_answer_is_no_later_because_another_member_has_held_up_its_round():
    answers = {"n1": says(State.RUNNING), "n2": says(State.MISSED)}
    attendance = Attendance(set(answers), set(), {})
    tally = after(answers)
    tally.take_round(1.0, attendance, answers, took=0.99)
    assert "n2" in tally.to_ask(attendance)


@pytest.mark.parametrize("first", [State.FAILED, State.HANDLED])
@pytest.mark.parametrize("bad", [State.FAILED, State.SKIPPED, State.REPLACED])
def test_a_failure_waits_for_a_handler_that_runs_again(first, bad):
    again = {"n1": says(bad), "n2": says(State.RUNNING)}
    rounds = [{"n1": says(State.RUNNING), "n2": says(first)}, again]
    assert after(*rounds).is_next_round_due
    assert not after(*rounds).is_complete
    assert not after(*rounds, again).is_next_round_due
    assert not after(*rounds, again).is_complete
    assert [row.outcome.state for row in after(*rounds, again).rows] == [bad, first, State.RUNNING]
    assert result(after(*rounds, again, {"n1": says(bad), "n2": HANDLED})) == "failed"


@pytest.mark.parametrize(
    "later",
    [
        NoAnswer.SILENT,
        says(State.MISSED),
        says(State.WAITING),
        [PluginOutcome("other", State.RUNNING)],
    ],
)
def test_a_member_that_has_finished_is_not_awaited_for_anything_else(later):
    first = {"n1": says(State.RUNNING), "n2": says(State.FAILED)}
    assert result(after(first, *[{"n1": HANDLED, "n2": later}] * 2, plugin="job")) == "failed"


@pytest.mark.parametrize("first", [State.FAILED, State.HANDLED])
def test_a_member_that_has_finished_is_not_asked_while_others_run(first):
    tally = after({"n1": says(State.RUNNING), "n2": says(first)})
    assert tally.to_ask(Attendance({"n1", "n2"}, set(), {})) == {"n1"}


@pytest.mark.parametrize("before", [[], [{"n1": HANDLED, "n2": says(State.RUNNING)}]])
def test_a_sender_that_has_left_still_reports_a_failure(before):
    tally = after(*before)
    leaving = Attendance({"n1", "n2"}, set(), {"n1": 0.5})
    answers = {"n1": HANDLED, "n2": says(State.FAILED)}
    for now in 1, 2:
        tally.take_round(now, leaving, {name: answers[name] for name in tally.to_ask(leaving)})
    assert result(tally) == "failed"


@pytest.mark.parametrize("later", [[], says(State.NONE)])
def test_a_run_whose_plugin_or_handler_is_removed_is_unknown(later):
    rounds = [{"n1": HANDLED, "n2": answer} for answer in (says(State.RUNNING), later, later)]
    assert result(after(*rounds)) == "unknown"


@pytest.mark.parametrize(
    ("state", "expected"), [(State.WAITING, "succeeded"), (State.RUNNING, "unknown")]
)
def test_a_member_that_leaves_during_the_wait_counts_only_if_it_had_begun(state, expected):
    rounds = [{"n1": HANDLED, "n2": says(state)}, {"n1": HANDLED}, {"n1": HANDLED}]
    assert not after(*rounds).is_complete
    assert result(after(*rounds, pause=RETURN_TIME / 2)) == expected


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (says(State.FAILED), "failed"),
        (says(State.RUNNING), "unknown"),
        (HANDLED, "succeeded"),
        (says(State.WAITING), "succeeded"),
        (says(State.MISSED), "succeeded"),
        (NoAnswer.SILENT, "succeeded"),
    ],
)
def test_a_run_counts_that_a_member_begins_after_its_leave(answer, expected):
    tally = after({"n1": HANDLED, "n2": says(State.WAITING)})
    just_left = Attendance({"n1"}, set(), {"n2": 0.5})
    assert "n2" in tally.to_ask(just_left)
    tally.take_round(1, just_left, {"n1": HANDLED, "n2": answer})
    long_left = Attendance({"n1"}, set(), {"n2": 29.5})
    tally.take_round(30, long_left, {"n1": HANDLED, "n2": NoAnswer.SILENT})
    assert result(tally) == expected


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (says(State.MISSED), "succeeded"),
        (says(State.FAILED), "failed"),
        (says(State.UNKNOWN), "unknown"),
        (NoAnswer.TOO_OLD, "unknown"),
    ],
)
def test_a_new_member_is_excused_only_if_it_says_that_it_never_got_the_event(answer, expected):
    assert result(after(*[{"n1": HANDLED, "n3": answer}] * 2)) == expected


def test_a_member_that_was_down_for_long_also_gets_its_time_when_it_leaves():
    """The sender's partition heals, and it learns that n2 has just left, perhaps to restart."""
    tally = after({"n1": says(State.RUNNING)})
    tally.take_round(1, Attendance({"n1"}, {"n2"}, {}), {"n1": says(State.RUNNING)})
    tally.take_round(60, Attendance({"n1"}, set(), {"n2": 1}), {"n1": HANDLED})
    assert not tally.is_complete
    tally.take_round(80, Attendance({"n1"}, set(), {"n2": 21}), {})
    assert result(tally) == "succeeded"


def test_no_member_is_new_to_a_sender_that_had_not_met_the_cluster():
    rounds = [{"n1": HANDLED, "n3": says(State.MISSED)}] * 2
    assert result(after(*rounds, known=None)) == "unknown"


def test_a_receipt_is_no_success_unless_the_caller_reports_it():
    assert result(after({"n1": says(State.ELSEWHERE, once=True)})) == "unknown"


def test_a_list_that_is_not_trusted_gives_no_success():
    assert after({"n1": HANDLED}).result(is_list_trusted=False) == "unknown"


@pytest.mark.parametrize("between", [State.WAITING, State.MISSED])
def test_a_run_that_waits_again_or_is_forgotten_and_then_disappears_is_unknown(between):
    answers = says(State.RUNNING), says(between), [], []
    assert result(after(*({"n1": HANDLED, "n2": answer} for answer in answers))) == "unknown"


@pytest.mark.parametrize(("own", "expected"), [([], "unknown"), (HANDLED, "succeeded")])
def test_unreadable_drop_ins_may_hold_the_plugin_unless_it_runs(own, expected):
    answers = {"n1": HANDLED, "n2": [*own, PluginOutcome(FOLDER, State.UNKNOWN)]}
    assert result(after(answers, answers, plugin="job")) == expected


def test_an_event_whose_plugin_is_removed_while_it_waits_is_unknown():
    """A durable mailbox keeps it, and runs it as soon as the section is back."""
    rounds = [{"n1": HANDLED, "n2": answer} for answer in (says(State.WAITING), [], [])]
    assert result(after(*rounds)) == "unknown"

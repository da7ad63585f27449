"""The judges of test_delivery_run.py notice each fault, and excuse only what is documented."""

import pytest

from tests.end_to_end.delivery_history import Call, Fault, History, Problem, Sent
from tests.end_to_end.delivery_judges import judge

NAMES = {1: "job-1", 2: "job-2", 3: "deploy", 4: "deploy"}
WHO = [("tickets", "a"), ("deploy", "a"), ("journal", "a"), ("journal", "b")]


@pytest.fixture
def history():
    """A calm run: a and b send an event in turn, every 100 s, and each gets its calls at once."""
    made = History()
    for number, name in NAMES.items():
        at = 100.0 * number
        made.sent[number] = Sent(at, number, name, name == "deploy", "ba"[number % 2], number)
        made.calls += [Call(at, plugin, member, number, at + 1, True) for plugin, member in WHO]
    return made


def drop(history, plugin, member, number):
    history.calls.remove(Call(100.0 * number, plugin, member, number, 100.0 * number + 1, True))


def add(history, plugin, member, number, at):
    history.calls.append(Call(at, plugin, member, number, at + 1, True))
    history.calls.sort(key=lambda call: call.began)


def verdicts(history):
    return [(it.kind, it.cause) for it in judge(history)]


def test_a_calm_run_has_no_findings_even_if_an_event_is_replaced(history):
    for plugin, member in WHO:
        drop(history, plugin, member, 3)
    assert verdicts(history) == []


@pytest.mark.parametrize(("plugin", "member"), WHO)
@pytest.mark.parametrize("number", [1, 4])
def test_a_missing_call_is_lost(history, plugin, member, number):
    drop(history, plugin, member, number)
    assert verdicts(history) == [("lost", "")]


def test_a_much_later_event_does_not_make_up_for_one_that_a_stop_has_lost(history):
    history.faults.append(Fault(300.1, 310, "stop", "a"))
    drop(history, "journal", "a", 3)
    assert verdicts(history) == [("lost", "")]


def test_a_member_may_miss_what_is_sent_while_it_is_down(history):
    history.faults.append(Fault(90, 110, "stop", "b"))
    drop(history, "journal", "b", 1)
    assert verdicts(history) == []


@pytest.mark.parametrize(
    ("kind", "cause"), [("stop", ""), ("kill", "the kill of a"), ("cut", "the cut of a")]
)
def test_a_repeat_needs_a_kill_or_a_cut(history, kind, cause):
    history.faults.append(Fault(101.5, 120, kind, "a"))
    add(history, "tickets", "b", 1, at=110)
    assert verdicts(history) == [("repeated", cause)]


def test_two_calls_at_a_time_overlap(history):
    drop(history, "deploy", "a", 2)
    add(history, "deploy", "b", 2, at=100.5)
    assert verdicts(history) == [("overlapping", "")]


@pytest.mark.parametrize(("number", "kind"), [(1, "misordered"), (3, "replaced")])
def test_an_older_event_must_not_run_last(history, number, kind):
    drop(history, "deploy", "a", number)
    add(history, "deploy", "b", number, at=500)
    assert verdicts(history) == [(kind, "")]


def test_a_warning_of_unknown_parts_is_alarming(history):
    text = "the questions of b have parts that this serfd does not know: ltime"
    history.problems.append(Problem(100, "a", text))
    assert verdicts(history) == [("alarming", "")]


def test_no_member_may_give_up_an_event_that_another_has_handled(history):
    text = "plugin tickets: no member has handled user_event('deploy')"
    history.log.append(Problem(500, "a", text))
    assert verdicts(history) == [("given up", "")]

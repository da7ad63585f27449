"""Each rule can fail. A test makes up a small day, and spoils or excuses one thing in it."""

from math import inf

import pytest

from tests.days import rules
from tests.days.day import Day
from tests.days.judge import judge
from tests.days.made_up_day import TABLE, MadeUpDay
from tests.days.record import Run, parse_runs
from tests.days.reports import Claim, Outcome
from tests.days.rules import Rule, Verdict


def good_day(**options):
    day = MadeUpDay(**options)
    day.send()
    day.run(1)
    assert day.broken() == set()
    return day


def day_with_listed_failure(**options):
    day = MadeUpDay(**options)
    day.send(result="failed")
    day.run(1, "fail")
    day.lists(1, "failed")
    day.status_names_table("notes")
    assert day.broken() == set()
    return day


def test_a_stuck_table_breaks_liveness_and_must_be_in_the_status():
    day = good_day()
    day.reports.stuck.add(("n1", TABLE))
    assert day.broken() == {Rule.LIVENESS, Rule.STATUS_TRUE}
    day.status_names_table("problems")
    assert day.broken() == {Rule.LIVENESS}


def test_an_event_that_never_ran_must_be_listed():
    day = MadeUpDay()
    day.send(result="failed")
    day.step("reload")
    assert day.broken() == {Rule.RAN_OR_LISTED}
    day.lists(1, "failed")
    day.status_names_table("notes")
    assert day.broken() == set()


def test_a_failed_event_must_stay_listed():
    day = day_with_listed_failure()
    day.reports.rows.clear()
    assert day.broken() == {Rule.FAILURE_STAYS_LISTED}


def test_an_event_that_has_succeeded_must_not_run_again():
    day = good_day(event_retries=1)
    day.run(1)
    assert day.broken() == {Rule.NO_REPEAT}


@pytest.mark.parametrize(
    ("options", "broken"), [({}, {Rule.NO_REPEAT}), ({"durable": True}, set())]
)
def test_only_an_option_lets_a_run_that_was_killed_start_again(options, broken):
    day = MadeUpDay(**options)
    day.send()
    day.run(1, "hang", seconds=inf)
    day.step("kill")
    day.run(1)
    assert day.broken() == broken


@pytest.mark.parametrize(("options", "is_allowed"), [({}, False), ({"wait": True}, True)])
def test_only_with_wait_a_repeat_runs_a_script_that_has_succeeded(options, is_allowed):
    day = MadeUpDay(event_retries=1)
    day.record.tables["my_pair"] = {"event_retries": 1, **options}
    day.reports.mentions |= {place: [] for place in day.record.places()}
    day.send()
    for began, (part, act) in enumerate([("1", "fail"), ("2", "ok"), ("1", "ok"), ("2", "ok")], 20):
        day.record.runs.append(Run("n1", "my_pair", part, 1, act, began, began + 0.5))
    assert (Rule.NO_REPEAT not in day.broken()) == is_allowed


def test_a_failed_event_gets_no_more_attempts_than_the_table_allows():
    day = day_with_listed_failure(event_retries=1)
    day.run(1, "fail")
    assert day.broken() == set()
    day.run(1, "fail")
    assert day.broken() == {Rule.NO_REPEAT}


@pytest.mark.parametrize(("table", "broken"), [("my_hook", set()), ("my_script", {Rule.NO_REPEAT})])
def test_a_reload_renews_the_attempts_of_a_hook(table, broken):
    day = day_with_listed_failure(table=table, event_retries=1)
    day.step("reload")
    day.run(1, "fail")
    day.run(1, "fail")
    assert day.broken() == broken
    day.run(1, "fail")
    assert day.broken() == {Rule.NO_REPEAT}


def test_with_once_a_second_host_may_repeat_a_success_only_after_an_alarm():
    day = MadeUpDay(once=True)
    day.send(chosen=["n1", "n2"])
    day.run(1)
    day.run(1, host="n2")
    assert day.broken() == {Rule.NO_REPEAT}
    day.record.alarms.append(day.record.runs[0].ended)
    assert day.broken() == set()


def test_an_older_event_may_follow_a_newer_one_only_as_a_retry():
    day = MadeUpDay()
    day.send()
    day.send()
    day.run(2)
    day.run(1)
    assert day.broken() == {Rule.ORDER}
    day.step("retry", 1)
    assert day.broken() == set()


@pytest.mark.parametrize(
    ("newer", "is_down", "broken"),
    [("backup", True, set()), ("backup", False, {Rule.ORDER}), ("deploy", True, {Rule.ORDER})],
)
def test_with_once_only_another_name_passes_an_event_whose_host_is_down(newer, is_down, broken):
    day = MadeUpDay(once=True)
    day.send("deploy", chosen=("n1",))
    day.send(newer, chosen=("n1", "n2"))
    if is_down:
        day.step("restart")
    day.run(2, host="n2")
    day.run(1)
    assert day.broken() == broken


def test_two_runs_of_a_table_must_not_overlap():
    day = MadeUpDay()
    day.send()
    day.send()
    day.run(1, seconds=11)
    day.run(2)
    assert day.broken() == {Rule.ORDER}


def test_a_host_that_was_not_chosen_must_not_run_the_event():
    day = good_day()
    day.run(1, host="n2")
    assert day.broken() == {Rule.ONLY_CHOSEN}


def test_a_script_must_not_run_an_event_that_its_filter_leaves_out():
    day = MadeUpDay()
    day.send("other")
    day.run(1)
    assert day.broken() == {Rule.ONLY_CHOSEN}


def test_a_retry_must_lead_to_a_run():
    day = day_with_listed_failure()
    day.step("retry", 1)
    assert day.broken() == {Rule.RETRY_RUNS}
    day.run(1, "fail")
    assert day.broken() == set()


def test_a_skipped_event_must_neither_stay_listed_nor_run():
    day = day_with_listed_failure(event_retries=1)
    day.step("skip", 1)
    assert day.broken() == {Rule.SKIP_HOLDS}
    day.reports.rows.clear()
    assert day.broken() == set()
    day.run(1)
    assert day.broken() == {Rule.SKIP_HOLDS}


@pytest.mark.parametrize("state", ["failed", "skipped"])
def test_the_list_must_not_give_a_success_another_state(state):
    day = good_day()
    day.lists(1, state)
    assert Rule.DELIVERIES_TRUE in day.broken()


def test_the_list_must_not_call_a_failure_handled():
    day = day_with_listed_failure()
    day.lists(1, "handled")
    assert day.broken() == {Rule.DELIVERIES_TRUE}


def test_an_event_without_a_handler_must_not_be_called_handled():
    day = MadeUpDay()
    day.send("other")
    day.lists(1, "handled")
    assert day.broken() == {Rule.HANDLED_NEEDS_A_HANDLER}


@pytest.mark.parametrize(
    "outcome",
    [
        Outcome("succeeded", []),
        Outcome("unknown", []),
        Outcome("failed", [Claim("n1", TABLE, "handled")]),
        Outcome("failed", [Claim("n1", TABLE, "unknown")]),
    ],
)
def test_the_outcome_of_a_failure_must_be_true_and_definite(outcome):
    day = day_with_listed_failure()
    day.reports.outcomes[1] = outcome
    assert day.broken() == {Rule.OUTCOME_TRUE}


@pytest.mark.parametrize(
    "outcome",
    [Outcome("not-found", [], is_found=False), Outcome("unknown", [Claim("n1", TABLE, "unknown")])],
)
def test_an_outcome_must_outlast_a_restart(outcome):
    day = good_day()
    day.step("restart")
    assert day.broken() == set()
    day.reports.outcomes[1] = outcome
    assert day.broken() == {Rule.OUTCOME_OUTLASTS_RESTART}


def test_the_status_must_not_name_a_faultless_table():
    day = good_day()
    day.status_names_table("notes")
    assert day.broken() == {Rule.STATUS_TRUE}


def test_the_status_must_not_call_a_table_that_works_a_problem():
    day = day_with_listed_failure()
    day.status_names_table("findings")
    assert day.broken() == set()
    day.status_names_table("problems")
    assert day.broken() == {Rule.STATUS_TRUE}


def test_the_status_must_name_a_failure_until_a_newer_event_of_its_name_succeeds():
    day = day_with_listed_failure()
    day.reports.mentions["n1", TABLE].clear()
    day.send("purge")
    day.run(2)
    assert day.broken() == {Rule.STATUS_NAMES_FAILURE}
    day.send("deploy")
    day.run(3)
    assert day.broken() == set()


def test_a_run_without_an_end_is_no_success():
    lines = ["1.5 n1 my_hook 1 7 slow", "3.0 n1 my_hook 1 7 ok", "3.5 n1 my_hook 1 7 end"]
    cut, whole = parse_runs("\n".join(lines))
    assert (cut.ended, cut.is_ok) == (inf, False)
    assert (whole.ended, whole.is_ok) == (3.5, True)


def test_a_known_fault_is_reported_but_fails_no_day(monkeypatch):
    day = Day(7, "a story", [Verdict(Rule.NO_REPEAT, False, "event 1 ran again")])
    assert day.has_failed
    assert "FAILED no-repeat: event 1 ran again" in str(day)
    monkeypatch.setattr(rules, "KNOWN_FAULTS", [(Rule.NO_REPEAT, "in any table")])
    assert not day.has_failed
    assert "known no-repeat: event 1 ran again" in str(day)


@pytest.mark.parametrize(("options", "has_failed"), [({}, True), ({"once": True}, False)])
def test_a_fault_that_is_known_with_once_still_fails_other_tables(monkeypatch, options, has_failed):
    monkeypatch.setattr(rules, "KNOWN_FAULTS", [(Rule.ORDER, "with once")])
    day = MadeUpDay(**options)
    day.send()
    day.send()
    day.run(2)
    day.run(1)
    assert day.broken() == {Rule.ORDER}
    assert Day(7, "a story", judge(day.record, day.reports)).has_failed == has_failed

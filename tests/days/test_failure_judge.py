"""The rules about the warnings can fail, and the record alone says which warnings are right."""

from math import inf

import pytest

from tests.days.failure_judge import judge_order
from tests.days.failures import expected_failures
from tests.days.made_up_day import TABLE, MadeUpDay
from tests.days.record import Order, TakenStep
from tests.days.rules import Rule
from tests.days.views import Shown, Views

DEPLOY = Shown("n1", TABLE, "user:deploy", 1, ("deploy",))
HOOK_DEPLOY = Shown("n1", "my_hook", "user", 1, ("deploy",))


def failed_deploy(table=TABLE, chosen=("n1",), **options):
    day = MadeUpDay(table, **options)
    day.send(chosen=chosen)
    day.run(1, "fail")
    return day


def broken_by(day, *shown, views=None):
    """Return the rules about the warnings that these ones break."""
    day.reports.looks = [views or Views(whole={"status": set(shown)})]
    return day.broken() & {Rule.VIEWS_AGREE, Rule.WARNINGS_EXACT, Rule.WARNINGS_PLAUSIBLE}


def assert_warns(day, shown):
    assert broken_by(day, shown) == set()
    assert broken_by(day) == {Rule.WARNINGS_EXACT}


def assert_is_quiet(day, shown):
    assert broken_by(day) == set()
    assert broken_by(day, shown) == {Rule.WARNINGS_EXACT}


@pytest.mark.parametrize(("table", "shown"), [(TABLE, DEPLOY), ("my_hook", HOOK_DEPLOY)])
def test_a_failure_outlasts_all_but_a_newer_success_of_its_name(table, shown):
    day = failed_deploy(table, chosen=("n1", "n2"))
    day.run(1, host="n2")
    day.send("purge")
    day.run(2)
    day.step("reload")
    day.step("restart")
    assert_warns(day, shown)
    day.send("deploy")
    day.run(3)
    assert_is_quiet(day, shown)


def test_a_skip_ends_a_failure():
    day = failed_deploy()
    day.step("skip", 1)
    assert_is_quiet(day, DEPLOY)


def test_a_skipped_run_that_outlasts_its_daemon_need_not_replace_a_failure():
    day = failed_deploy()
    day.send()
    day.run(2, seconds=25)
    day.step("skip", 2)
    assert_is_quiet(day, DEPLOY)
    day.step("kill")
    assert broken_by(day, DEPLOY) == set()


def test_a_retry_ends_only_its_own_failure():
    day = failed_deploy()
    day.send()
    day.run(2, "fail")
    assert broken_by(day, DEPLOY) == {Rule.WARNINGS_EXACT}
    day.step("retry", 1)
    day.run(1)
    assert_warns(day, DEPLOY)


def test_with_once_the_success_of_any_member_ends_a_failure():
    day = failed_deploy(chosen=("n1", "n2"), once=True)
    assert_warns(day, DEPLOY)
    day.run(1, host="n2")
    assert_is_quiet(day, DEPLOY)


def test_a_warning_must_have_the_name_of_its_event():
    day = failed_deploy("my_hook")
    assert broken_by(day, Shown("n1", "my_hook", "user", 1, ("purge",))) == {Rule.WARNINGS_EXACT}


def test_an_event_that_was_cut_off_or_has_not_run_is_a_failure():
    day = MadeUpDay()
    day.send()
    day.step("leave")
    assert_warns(day, DEPLOY)
    day.run(1, "slow", seconds=inf)
    assert_warns(day, DEPLOY)


def test_an_event_that_a_hook_has_never_got_is_no_warning():
    day = MadeUpDay("my_hook")
    day.send()
    day.step("leave")
    assert_is_quiet(day, HOOK_DEPLOY)


def test_a_hook_that_ends_just_before_a_kill_may_be_one_failure_or_none():
    day = MadeUpDay("my_hook")
    day.send()
    day.run(1, seconds=9)
    day.step("kill")
    assert broken_by(day) == broken_by(day, HOOK_DEPLOY) == set()
    two = Shown("n1", "my_hook", "user", 2, ("deploy",))
    assert broken_by(day, two) == {Rule.WARNINGS_PLAUSIBLE}


@pytest.mark.parametrize(
    ("kind", "right"),
    [("whole", DEPLOY), ("brief", DEPLOY.key), ("hostless", (TABLE, "user:deploy"))],
)
def test_each_view_must_have_what_the_status_has_and_no_more(kind, right):
    day = failed_deploy()
    views = Views(whole={"status": {DEPLOY}})
    getattr(views, kind)["other"] = {right}
    assert broken_by(day, views=views) == set()
    views.whole["status"] = set()
    assert Rule.VIEWS_AGREE in broken_by(day, views=views)
    views.whole["status"] = {DEPLOY}
    getattr(views, kind)["other"] = set()
    assert broken_by(day, views=views) == {Rule.VIEWS_AGREE}


def test_an_order_must_reach_each_member_with_the_failure():
    day = failed_deploy(chosen=("n1", "n2"))
    day.run(1, "fail", host="n2")
    expected = expected_failures(day.record)
    order = Order("skip", TABLE, "user:deploy", began=100)
    day.record.steps.append(TakenStep("skip", "n1", 100, 101, TABLE, 1))
    assert [verdict.holds for verdict in judge_order(day.record, order, expected)] == [True, False]

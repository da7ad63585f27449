"""How the webhook's times must relate. Each may change, as long as these hold."""

from plugins.webhook import timing as t
from plugins.webhook.questions import CLAIM_QUESTIONS
from serfd.hooks._bundled import LAN_ANSWER_TIME


def test_several_rounds_look_while_new_problems_are_gathered():
    assert 4 * t.REACTION_TIME <= t.GATHER_TIME < t.RECONCILE_INTERVAL


def test_a_failed_post_is_tried_again_before_the_next_round_would():
    assert t.GATHER_TIME < t.RETRY_INTERVAL < t.RECONCILE_INTERVAL


def test_a_round_comes_in_time_for_each_repetition():
    assert 2 * t.RECONCILE_INTERVAL <= t.PROBLEM_REPEAT_INTERVAL <= t.REPEAT_INTERVAL


def test_an_alert_outlasts_the_wait_for_its_end_but_not_its_problem_by_two_minutes():
    time_for_a_check_to_pass = 30
    assert t.PROBLEM_REPEAT_INTERVAL + t.END_DELAY < t.PROBLEM_LIFETIME
    assert t.PROBLEM_LIFETIME + time_for_a_check_to_pass <= 120


def test_the_alert_of_an_event_and_its_end_outlast_some_lost_posts():
    assert min(t.LIFETIME, t.RESOLVED_TIME) > 3 * t.REPEAT_INTERVAL


def test_a_silent_reporter_is_replaced_long_before_its_alerts_expire():
    replaced = t.RECONCILE_INTERVAL + (CLAIM_QUESTIONS + 1) * LAN_ANSWER_TIME
    assert t.PROBLEM_REPEAT_INTERVAL + 2 * replaced < t.PROBLEM_LIFETIME


def test_a_step_that_is_taken_early_hardly_shortens_a_claim():
    assert 10 * t.STEP_PAUSE <= LAN_ANSWER_TIME < t.INTERVAL < t.ANSWER_TIME

"""The inequalities between the runner's times."""

from plugins.runner import timing
from serfd.hooks import WRITE_TIME_MAX
from serfd.hooks._bundled import LAN_ANSWER_TIME

ROLL_CALL = 4.0
"""Seconds that a status poll waits for a member whose round trip is 2 s."""


def test_a_slow_disk_makes_no_step_overdue():
    assert timing.MARGIN >= 6 * WRITE_TIME_MAX  # a step stores withdrawals, records and results


def test_a_member_that_misses_a_request_is_named_before_its_slot_is_overdue():
    assert timing.REQUEST_TIME_MAX + 2 * ROLL_CALL < timing.MARGIN


def test_the_others_do_not_give_up_on_a_member_that_holds_the_request():
    assert timing.VIEW_WAIT + ROLL_CALL < timing.REQUEST_TIME_MAX
    assert WRITE_TIME_MAX + ROLL_CALL < timing.REQUEST_TIME_MAX


def test_the_members_of_a_deploy_give_up_on_another_before_a_bystander_does():
    """They know better whom the deploy is for."""
    assert timing.REQUEST_TIME_MAX + timing.INQUIRY_INTERVAL < timing.UNAWARE_TIME


def test_a_member_looks_at_the_clock_before_a_watermark_counts_as_wrong():
    assert timing.CLOCK_CHECK + timing.PUNCTUAL < timing.SKEW_MAX


def test_a_member_of_a_large_deploy_asks_several_times_before_it_gives_up_on_another():
    assert 3 * (timing.WATCH_INTERVAL + LAN_ANSWER_TIME) < timing.REQUEST_TIME_MAX

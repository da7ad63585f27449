"""`FailureStreak`: each further failure doubles the backoff, up to a limit."""

import pytest

from serfd.plugin_host.delivery.failure_policy import BACKOFF, FailureStreak


@pytest.mark.parametrize(
    ("length", "backoff"),
    [(0, 0), (2, 0), (3, 1), (4, 2), (8, 32), (9, BACKOFF.longest), (5000, BACKOFF.longest)],
)
def test_a_backoff_follows_from_the_number_of_failures(length: int, backoff: float) -> None:
    streak = FailureStreak(3)
    streak.length = length
    assert streak.backoff == backoff

"""`FailureStreak`: each further failure doubles the rest, up to a limit."""

import pytest

from serfd.plugin_host.delivery.failure_policy import REST, FailureStreak


@pytest.mark.parametrize(
    ("length", "rest"),
    [(0, 0), (2, 0), (3, 1), (4, 2), (8, 32), (9, REST.longest), (5000, REST.longest)],
)
def test_a_rest_follows_from_the_number_of_failures(length: int, rest: float) -> None:
    streak = FailureStreak(3)
    streak.length = length
    assert streak.rest == rest

"""Which results change a check's status."""

import pytest

from serfd.features.services.checks.verdict import Finding, Health, Verdict

BY_LETTER = {health.text[0]: health for health in Health}


def verdict_after(results):
    verdict = Verdict()
    for number, letter in enumerate(results):
        verdict.add(Finding(BY_LETTER[letter], f"result {number}"), failures=3)
    return verdict


@pytest.mark.parametrize(
    ("results", "status"),
    [
        ("pcc", "passing"),
        ("pccc", "critical"),
        ("pccpc", "passing"),
        ("pwwc", "warning"),
        ("pccw", "warning"),
        ("pwcwcwcwc", "warning"),
        ("pwwcc", "warning"),
        ("pwwccc", "critical"),
        ("pwccc", "critical"),
    ],
)
def test_only_consecutive_failures_make_a_check_critical(results, status):
    assert verdict_after(results).status.text == status


def test_a_warning_that_a_failure_has_confirmed_has_the_note_of_the_last_warning():
    assert verdict_after("pwwc").confirmed == (Health.WARNING, "result 2")

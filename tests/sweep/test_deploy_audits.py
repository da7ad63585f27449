"""The audit of the steps that nobody has asked for knows which machines serve."""

from math import inf

import pytest

from serfd.sim.truth import Truth
from tests.sweep.audits import Audit, Span
from tests.sweep.deploy_audits import _automatic_steps
from tests.sweep.deploys import Log, Sample
from tests.sweep.mishaps import MAINTENANCE, Mishap


@pytest.mark.parametrize(
    ("health_of_b", "forced", "is_wrong"),
    [
        (None, [], True),
        (None, [Mishap(MAINTENANCE, "a", 5.0, inf)], False),
        (None, [Mishap(MAINTENANCE, "a", 5.0, 9.0)], True),
        ("passing", [], False),
        ("passing", [Mishap(MAINTENANCE, "b", 5.0, inf)], True),
    ],
)
def test_a_machine_in_maintenance_need_not_wait_for_a_repair_and_is_waited_for(
    health_of_b, forced, is_wrong
):
    before = Sample(10.0, {"a": "passing", "b": health_of_b}, {}, frozenset())
    after = Sample(10.25, {"a": "maint", "b": None}, {}, frozenset(), frozenset("ab"))
    log = Log(samples=[before, after], catch_ups=[Span("b", "deploy", 10.1)])
    found = _automatic_steps(log, Audit(Truth([]), 100), 2, forced)
    assert [what for _, what in found] == (["no wait: a goes beside b"] if is_wrong else [])

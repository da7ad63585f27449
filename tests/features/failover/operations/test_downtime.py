"""When a resource counts as down, and when that needs a problem of its own."""

import pytest

from serfd.features.failover.operations.downtime import (
    RELOAD,
    Down,
    ResourceFacts,
    needs_problem,
    next_down,
)
from serfd.features.failover.operations.reports import HELD, ResourceReport

NOW = 100.0
SURE, DOUBTFUL = Down(90.0, NOW - 1, is_doubtful=False), Down(90.0, NOW - 1, is_doubtful=True)


def facts(reported="", *, is_reporting_voter=True, elsewhere=False, **report):
    return ResourceFacts(
        ResourceReport("owner", "db", b"", **report), reported, is_reporting_voter, elsewhere
    )


CHANGES = {
    "nothing is wrong": (None, facts(), None),
    "this node holds it": (SURE, facts("owner", state=HELD), None),
    "all candidates are in maintenance": (SURE, facts(is_taken_out=True), None),
    "the lease reports it": (None, facts("owner"), (NOW, NOW, False)),
    "the lease lacks a quorum": (None, facts("quorum"), (NOW, NOW, True)),
    "a later voter keeps nothing": (None, facts("owner", is_reporting_voter=False), None),
    "the start fails here": (None, facts(outage_at=110.0), (110.0, NOW, False)),
    "the earliest time counts": (DOUBTFUL, facts(outage_at=110.0), (90.0, NOW, False)),
    "no news changes no doubt": (DOUBTFUL, facts(), (90.0, NOW, True)),
    "a reload ends nothing": (SURE, ResourceFacts(), SURE),
    "the lease is gone for good": (SURE._replace(seen_at=NOW - RELOAD), ResourceFacts(), None),
}
PROBLEMS = {
    "it is not down": (None, facts(), False),
    "it is too early": (SURE._replace(outage_at=NOW + 1), facts(), False),
    "the lease reports it": (SURE, facts("owner"), False),
    "nothing else reports it": (SURE._replace(outage_at=NOW), facts(elsewhere=True), True),
    "the other voters may have a holder": (DOUBTFUL, facts(elsewhere=True), False),
    "too few voters are alive": (DOUBTFUL, facts(), True),
    "a reload is under way": (DOUBTFUL, ResourceFacts(), True),
}


@pytest.mark.parametrize(("before", "seen", "after"), CHANGES.values(), ids=CHANGES)
def test_a_resource_is_down_until_a_member_has_started_it(before, seen, after):
    assert next_down(before, seen, NOW) == after


@pytest.mark.parametrize(("down", "seen", "expected"), PROBLEMS.values(), ids=PROBLEMS)
def test_an_outage_gets_a_problem_unless_it_has_one_or_may_be_none(down, seen, expected):
    assert needs_problem(down, seen, NOW) is expected

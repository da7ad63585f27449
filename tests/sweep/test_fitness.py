"""The audits of `requires`, `give_up_after` and `wait_for_restart` object to a wrong record."""

from math import inf
from types import SimpleNamespace

import pytest

from serfd.sim.process import Happening
from serfd.sim.truth import Shares, Truth
from tests.sweep.audits import Span
from tests.sweep.deploys import TICK, Sample
from tests.sweep.fitness import Fitness


def complaints(holdings, *faults, programs=(), critical=None, **settings):
    """Audit 100 s of a and b. `critical`: from when on the required service fails on each."""
    plan = {"requires": bool(critical), "give_up_after": 0.0, "wait_for_restart": 0.0} | settings
    samples = []
    for at in (TICK * step for step in range(round(100 / TICK))):
        failing = {key for key, since in (critical or {}).items() if since <= at}
        healths = {key: "critical" if key in failing else "passing" for key in "ab"}
        samples.append(Sample(at, healths, {}, frozenset()))
    fleet = SimpleNamespace(
        now=100.0,
        plan=SimpleNamespace(
            candidates=["a", "b"], witness="", has_quorum=False,
            takes={"gained": 1.0, "lost": 1.0}, **plan,
        ),
        deploys=SimpleNamespace(log=SimpleNamespace(samples=samples)),
        mishaps=SimpleNamespace(all=[]),
        holdings=[Span(who, "db", since, until) for who, since, until in holdings],
        programs=programs,
    )  # fmt: skip
    found = Fitness(fleet, Truth([Happening(*one, "") for one in faults])).complaints(Shares())
    return [what.partition(":")[0] for _, what in found]


@pytest.mark.parametrize(
    ("until", "critical", "faults", "is_wrong"),
    [
        (24, {"a": 20}, [], False),
        (26, {"a": 20}, [], True),
        (inf, {"a": 20, "b": 10}, [], False),
        (inf, {"a": 20}, [(10, "b", "crashed")], False),
        (inf, {"a": 20}, [(10, "b", "is paused"), (30, "b", "goes on")], True),
    ],
)
def test_a_holder_whose_requirement_fails_lets_go_for_a_fit_one(until, critical, faults, is_wrong):
    found = complaints([("a", 1, until)], *faults, critical=critical)
    assert found == (["unfit holder"] if is_wrong else [])


@pytest.mark.parametrize(
    ("until", "later", "is_wrong"),
    [(20, [], False), (22, [], True), (inf, [Span("a", "gained", 13, 14)], False)],
)
def test_a_holder_whose_start_keeps_failing_lets_go(until, later, is_wrong):
    starts = [Span("a", "gained", 10, 11, has_failed=True), *later]
    found = complaints([("a", 10, until)], programs=starts, give_up_after=6.0)
    assert found == (["unfit holder"] if is_wrong else [])


@pytest.mark.parametrize(
    ("successor_at", "faults", "is_wrong"),
    [(69, [], True), (71, [], False), (69, [(45, "b", "are cut off")], False)],
)
def test_nobody_takes_over_while_the_holder_restarts(successor_at, faults, is_wrong):
    holdings = [("a", 1, 51), ("b", successor_at, inf)]
    found = complaints(holdings, *faults, (50, "a", "shuts down"), wait_for_restart=20.0)
    assert found == (["no wait"] if is_wrong else [])

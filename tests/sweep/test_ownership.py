"""Each audit of a lease's properties complains about a wrong record, unless a fault explains it."""

from dataclasses import dataclass
from math import inf
from types import SimpleNamespace

import pytest

from serfd.sim.process import Happening
from serfd.sim.truth import Shares, Truth
from tests.sweep.audits import Span
from tests.sweep.mishaps import DRAINED, LINK, MAINTENANCE, PROGRAM, Mishap
from tests.sweep.ownership import Ownership

ABC = ["a", "b", "c"]
"""The voters; a ranks first."""


@dataclass(frozen=True)
class Process:
    key: str
    started_at: float = 0.0
    is_running: bool = True


def complaints(*record, **settings):
    return {what.partition(":")[0] for _, what in audit(*record, **settings).complaints()}


def audit(holdings, *faults, programs=(), bids=(), moves=(), shares=None, **settings):
    """Audit 100 s. A holding is a machine, a start and an end; `lost` runs in its last second."""
    history = [Happening(*one, "") for one in faults if not isinstance(one, Mishap)]
    processes = [Process(key, settings.get("started_at", {}).get(key, 0.0)) for key in ABC]
    stops = [Span(who, "lost", until - 1, until) for who, _, until in holdings if until < inf]
    plan = {"sticky": False, "minds_health": True, "witness": "", "scores": {}, "met_at": {}}
    plan |= {"requires": False, "give_up_after": 0.0, "wait_for_restart": 0.0} | settings
    fleet = SimpleNamespace(
        now=100.0,
        plan=SimpleNamespace(candidates=ABC, takes={"gained": 1.0, "lost": 1.0}, **plan),
        mishaps=SimpleNamespace(all=[one for one in faults if isinstance(one, Mishap)]),
        happened=lambda what, about=None: [one for one in history if one.what == what],
        started=processes,
        joined_at=dict.fromkeys(processes, 0.0),
        met_at=lambda process, other="": plan["met_at"].get(process.key + other, 0.0),
        without_state={one for one in processes if one.key in plan.get("forgetful", ())},
        holdings=[Span(who, "db", since, until) for who, since, until in holdings],
        bids=bids,
        moves=moves,
        programs=[*programs, *stops],
    )
    return Ownership(fleet, Truth(history), shares or Shares(), lambda key: -ABC.index(key))


def test_the_longest_outage_includes_a_wait_that_is_allowed_and_names_it():
    record = [("a", 1, 20), ("b", 55, inf)], (20, "a", "crashed")
    found = audit(*record, programs=[Span("a", "gained", 19, 20)], has_quorum=True)
    assert found.longest_outage() == (
        35,
        20,
        "a fell silent during `gained`; a crashed (at 20.0 s)",
    )


def test_the_time_without_a_majority_is_no_outage():
    faults = (20, "a", "crashed"), (23, "b", "crashed")
    assert audit([("a", 1, 20)], *faults, has_quorum=True).longest_outage()[:2] == (3, 20)


def test_the_time_before_a_deadline_does_not_count_as_examined():
    complaints([("a", 1, inf)], (40, "c", "crashed"), shares=(shares := Shares()))
    assert shares.judged["seconds with a quorum: there is a holder"] == 100 - 2 * 9


def test_one_holder_all_the_time_is_right():
    assert not complaints([("a", 1, inf)])


@pytest.mark.parametrize(
    ("faults", "is_wrong"),
    [
        ([], True),
        ([(40, "a", "are cut off")], True),
        ([(40, "c", "crashed")], True),
        ([(40, "a", "is paused"), (45, "a", "goes on")], True),
        ([(40, "a", "is paused"), (50, "a", "goes on")], False),
        ([(40, "a", "crashed")], False),
    ],
)
def test_two_hold_only_while_one_is_frozen_or_dead(faults, is_wrong):
    assert ("two holders" in complaints([("a", 1, 52), ("b", 50, inf)], *faults)) == is_wrong


@pytest.mark.parametrize(
    ("faults", "successor_at", "is_wrong"),
    [
        ([], 49, True),
        ([], 51, False),
        ([(19, "a", "are cut off")], 22, True),
        ([(19, "a", "are cut off")], 24, False),
    ],
)
def test_a_stop_that_fails_counts_as_running_for_its_time(faults, successor_at, is_wrong):
    failed = Span("a", "lost", 20, 21, has_failed=True)
    found = complaints([("a", 1, 80), ("b", successor_at, inf)], *faults, programs=[failed])
    assert ("two holders" in found) == is_wrong


@pytest.mark.parametrize(
    ("faults", "successor_at", "is_wrong"),
    [
        ([], 28.9, False),
        ([], 29.1, True),
        ([(10, "c", "crashed")], 90, False),
        ([(10, "", "packets are lost")], 90, False),
        ([Mishap(LINK, "b", 10, about=("c",))], 90, False),
        ([Mishap(MAINTENANCE, "c", 10)], 29.1, True),
        ([Mishap(MAINTENANCE, "b", 10), Mishap(MAINTENANCE, "c", 10)], 90, False),
    ],
)
def test_somebody_holds_in_time_if_a_candidate_reaches_a_quorum(faults, successor_at, is_wrong):
    found = complaints([("a", 1, 25), ("b", successor_at, inf)], (20, "a", "are cut off"), *faults)
    assert found == ({"no holder"} if is_wrong else set())


def test_a_holder_that_is_cut_off_serves_nobody():
    assert complaints([("a", 1, inf)], (20, "a", "are cut off")) == {"no holder"}


@pytest.mark.parametrize(("successor_at", "expected"), [(58.9, set()), (59.1, {"no holder"})])
def test_a_holder_that_is_cut_off_during_its_start_is_waited_for(successor_at, expected):
    holdings, start = [("a", 1, 25), ("b", successor_at, inf)], Span("a", "gained", 19, 21)
    assert complaints(holdings, (20, "a", "are cut off"), programs=[start]) == expected


@pytest.mark.parametrize(("successor_at", "expected"), [(62.9, set()), (63.1, {"no holder"})])
def test_the_wait_begins_again_if_it_has_renewed_its_request_meanwhile(successor_at, expected):
    holdings, start = [("a", 1, 27), ("b", successor_at, inf)], Span("a", "gained", 19, 26)
    faults = (20, "a", "are cut off"), (22, "a", "no longer are cut off"), (24, "a", "crashed")
    assert complaints(holdings, *faults, programs=[start]) == expected


@pytest.mark.parametrize(("bid_at", "expected"), [(19.9, set()), (15, {"no holder"})])
def test_so_is_a_member_that_is_cut_off_during_its_bid(bid_at, expected):
    holdings, bid = [("a", 1, 25), ("b", 58.9, inf)], Span("a", "bid", bid_at, bid_at)
    assert complaints(holdings, (20, "a", "are cut off"), bids=[bid]) == expected


@pytest.mark.parametrize(
    ("faults", "is_wrong"),
    [
        ([], True),
        ([(48, "c", "crashed")], True),
        ([(48, "c", "are cut off")], True),
        ([Mishap(MAINTENANCE, "c", 48)], True),
        ([(46, "a", "are cut off")], False),
        ([(48.5, "a", "shuts down")], False),
        ([Mishap(MAINTENANCE, "a", 48)], False),
        ([Mishap(PROGRAM, "a", 48, about=("gained", "fails"))], False),
    ],
)
def test_the_best_candidate_lets_go_only_for_an_operator_or_without_a_quorum(faults, is_wrong):
    found = complaints([("a", 1, 50), ("b", 50.1, inf)], *faults)
    assert found == ({"disturbed holder"} if is_wrong else set())


@pytest.mark.parametrize(
    ("faults", "sticky", "is_wrong"),
    [
        ([], False, False),
        ([], True, True),
        ([(30, "a", "are cut off")], False, True),
        ([(30, "a", "is slow")], False, False),
        ([(30, "a", "is slow")], True, True),
        ([(30, "a", "is slow"), (30, "a", "are cut off")], False, True),
    ],
)
def test_a_holder_gives_way_only_to_a_better_candidate_with_a_quorum(faults, sticky, is_wrong):
    found = complaints([("b", 1, 50), ("a", 50.1, inf)], *faults, sticky=sticky)
    assert ("disturbed holder" in found) == is_wrong


@pytest.mark.parametrize(
    ("faults", "gap", "is_wrong"),
    [
        ([], 0.2, False),
        ([], 0.4, True),
        ([(10, "c", "crashed")], 0.4, True),
        ([(49.5, "c", "are cut off")], 0.4, False),
        ([Mishap(PROGRAM, "b", 10, about=("gained", "fails"))], 0.4, True),
    ],
)
def test_the_successor_starts_at_once_after_an_orderly_stop(faults, gap, is_wrong):
    drain = Mishap(MAINTENANCE, "a", 49)
    found = complaints([("a", 1, 50), ("b", 50 + gap, inf)], drain, *faults)
    assert found == ({"slow handover"} if is_wrong else set())


@pytest.mark.parametrize(
    ("fault", "judged"), [((45, "a", "are cut off"), 1), ((45, "", "packets are lost"), 0)]
)
def test_a_holder_that_may_have_lost_its_quorum_by_chance_is_not_judged(fault, judged):
    shares, check = Shares(), "holders that let go had a reason"
    complaints([("a", 1, 50), ("b", 52, inf)], fault, shares=shares)
    assert (shares.judged[check], shares.cases[check]) == (judged, 1)


@pytest.mark.parametrize(
    ("move", "is_wrong"), [(("b", 48), False), (("b", 20), True), (("a", 48), True)]
)
def test_a_move_to_another_member_lets_a_holder_go(move, is_wrong):
    moves = [Span(move[0], "move", move[1], move[1] + 1)]
    found = complaints([("a", 1, 50), ("b", 50.1, inf)], moves=moves)
    assert found == ({"disturbed holder"} if is_wrong else set())


def test_a_voter_that_has_not_joined_makes_no_quorum():
    holdings, crash = [("a", 1, 44)], (40, "b", "crashed")
    assert complaints(holdings, crash) == {"disturbed holder", "no holder"}
    assert not complaints(holdings, crash, met_at={"c": inf})


def test_two_voters_that_cannot_learn_of_each_other_make_no_quorum():
    holdings, crash = [("a", 1, 44)], (40, "b", "crashed")
    no_tcp, strangers = (0, "a", "has streams that hang"), {"ca": inf}
    assert complaints(holdings, no_tcp, crash) == {"disturbed holder", "no holder"}
    assert complaints(holdings, crash, met_at=strangers) == {"disturbed holder", "no holder"}
    assert not complaints(holdings, no_tcp, crash, met_at=strangers)


def test_neither_a_witness_nor_a_drained_member_is_expected_to_hold():
    holdings, cut = [("a", 1, 25)], (20, "a", "are cut off")
    drain = Mishap(MAINTENANCE, "b", 10, about=DRAINED)
    assert complaints(holdings, cut, drain, minds_health=False) == {"no holder"}
    assert not complaints(holdings, cut, drain, minds_health=False, witness="c")


@pytest.mark.parametrize(("witness", "expected"), [("c", set()), ("", {"no holder"})])
def test_only_a_candidate_can_ask_all_voters_what_it_has_forgotten(witness, expected):
    cut = Mishap(LINK, "a", 0, about=("b",))
    assert complaints([("a", 38, inf)], cut, forgetful=["c"], witness=witness) == expected


@pytest.mark.parametrize(("successor", "expected"), [("c", set()), ("b", {"wrong successor"})])
def test_the_candidate_with_the_highest_score_takes_over(successor, expected):
    holdings, scores = [("a", 1, 50), (successor, 50.1, inf)], {"a": 3, "b": 1, "c": 2}
    assert complaints(holdings, Mishap(MAINTENANCE, "a", 49), scores=scores) == expected


@pytest.mark.parametrize(
    ("faults", "successor_at", "expected"),
    [
        ([], 78.9, set()),
        ([], 79.1, {"no holder"}),
        ([Mishap(MAINTENANCE, "a", 49, about=DRAINED)], 70, {"no holder", "slow handover"}),
    ],
)
def test_a_holder_that_restarts_is_waited_for_unless_it_is_drained(faults, successor_at, expected):
    holdings, stop = [("a", 1, 50), ("b", successor_at, inf)], (49, "a", "shuts down")
    assert complaints(holdings, stop, *faults, wait_for_restart=20.0) == expected


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, {"disturbed holder"}),
        ({"give_up_after": 5.0}, {"slow handover"}),
        ({"give_up_after": 5.0, "started_at": {"b": 48}}, {"slow handover"}),
    ],
)
def test_an_unfit_holder_may_let_go_and_hands_over_at_once(settings, expected):
    start = Span("a", "gained", 44, 45, has_failed=True)
    assert complaints([("a", 1, 50), ("b", 50.8, inf)], programs=[start], **settings) == expected

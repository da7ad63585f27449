"""Each audit complains about a record that is wrong, and only a fault that explains it exempts."""

import pytest

from serfd.sim.process import Happening
from serfd.sim.truth import Shares, Truth
from tests.end_to_end.deliveries import account
from tests.sweep.audits import Audit, Span, count_excuses

ABC = ["a", "b", "c"]


def truth(*history):
    return Truth(Happening(*each, "") for each in history)


def kinds(complaints):
    return {what.partition(":")[0] for _, what in complaints}


@pytest.mark.parametrize(
    ("history", "is_wrong"),
    [
        ([], True),
        ([(40, "a", "are cut off")], True),
        ([(40, "c", "crashed")], True),
        ([(40, "a", "is paused"), (45, "a", "goes on")], True),
        ([(40, "a", "is paused"), (50, "a", "goes on")], False),
        ([(40, "a", "crashed")], False),
        ([(40, "a", "shuts down"), (41, "a", "stopped")], True),
    ],
)
def test_two_holders_are_exempt_only_while_one_is_frozen_or_dead(history, is_wrong):
    spans = [Span("a", "db", 0, 52), Span("b", "db", 50)]
    found = Audit(truth(*history), 100).two_holders(spans, has_quorum=True, programs=2)
    assert kinds(found) == ({"two holders"} if is_wrong else set())


def test_a_healthy_majority_needs_a_holder_that_is_not_dead():
    spans, crash = [Span("a", "db", 0)], (10, "a", "crashed")
    assert kinds(Audit(truth(crash), 100).no_holder(spans, ABC, 2)) == {"no holder"}
    assert not kinds(Audit(truth(crash, (20, "b", "leaves")), 100).no_holder(spans, ABC, 2))


def test_a_holder_that_is_cut_off_counts_only_if_it_is_partly_reachable():
    spans, audit = [Span("a", "db", 0)], Audit(truth((10, "a", "are cut off")), 100)
    assert kinds(audit.no_holder(spans, ABC, 1)) == {"no holder"}
    assert not kinds(audit.no_holder(spans, ABC, 1, partly_reachable=audit.truth.spells))


@pytest.mark.parametrize(
    ("history", "listed", "expected"),
    [
        ([], {"b", "c"}, set()),
        ([], None, {"no answer"}),
        ([(30, "a", "are cut off")], None, set()),
        ([(30, "a", "are cut off")], {"b"}, {"missing backend"}),
        ([(30, "a b", "are cut off")], {"b"}, set()),
        ([(30, "c", "crashed")], {"b", "c"}, {"dead backend"}),
    ],
)
def test_a_list_has_the_healthy_backends_and_no_dead_one(history, listed, expected):
    listings = [(20, {"a": {"b", "c"}}), (90, {"a": listed})]
    assert kinds(Audit(truth(*history), 100).backends(listings, ["b", "c"], ABC)) == expected


@pytest.mark.parametrize(("servers", "expected"), [((), set()), (["a"], {"no answer"})])
def test_only_a_file_may_be_missing_when_no_backend_is_left(servers, expected):
    audit = Audit(truth((10, "c", "crashed")), 100)
    assert kinds(audit.backends([(90, {"a": None})], ["c"], ABC, servers=servers)) == expected


@pytest.mark.parametrize(("servers", "expected"), [((), set()), (["a"], {"dead backend"})])
def test_only_a_file_may_keep_the_last_backend_when_it_is_dead(servers, expected):
    audit = Audit(truth((30, "c", "crashed")), 100)
    assert kinds(audit.backends([(90, {"a": {"c"}})], ["c"], ABC, servers=servers)) == expected


@pytest.mark.parametrize(("before", "expected"), [({"b"}, {"dead backend"}), ({"b", "c"}, set())])
def test_a_reader_that_is_cut_off_may_keep_a_dead_backend_but_not_list_it_again(before, expected):
    audit = Audit(truth((30, "c", "crashed"), (31, "a", "are cut off")), 100)
    listings = [(40, {"a": before}), (90, {"a": {"b", "c"}})]
    assert kinds(audit.backends(listings, ["b", "c"], ABC)) == expected


@pytest.mark.parametrize(
    ("history", "listed", "expected"),
    [
        ([(30, "c", "crashed")], {"b", "c"}, set()),
        ([(30, "c", "crashed")], {"b"}, {"dropped target"}),
        ([(30, "c", "leaves")], {"b"}, set()),
        ([(30, "c", "leaves")], {"b", "c"}, {"dead backend"}),
        ([(30, "c", "leaves")], set(), {"dropped target", "missing backend"}),
    ],
)
def test_a_monitor_keeps_a_target_until_that_leaves(history, listed, expected):
    audit = Audit(truth(*history), 100)
    listings = [(20, {"a": {"b", "c"}}), (90, {"a": listed})]
    complaints = [
        *audit.backends(listings, ["b", "c"], ABC, monitors={"a"}),
        *audit.targets(listings, {"a"}, may_drop=lambda *_: False),
    ]
    assert kinds(complaints) == expected


def test_a_turn_may_be_logged_as_missed_only_after_a_fault():
    calm, crash = Audit(truth(), 100), Audit(truth((19, "a", "crashed")), 100)
    assert kinds(calm.turns({20: []}, {20}, ABC)) == {"lost turn"}
    assert kinds(crash.turns({20: []}, set(), ABC)) == {"lost turn"}
    assert not kinds(crash.turns({20: []}, {20}, ABC))


@pytest.mark.parametrize(
    ("history", "is_wrong"),
    [
        ([], True),
        ([(25, "a", "are cut off")], True),
        ([(25, "a c", "are cut off")], False),
        ([(35, "a c", "are cut off")], True),
    ],
)
def test_only_an_earlier_split_explains_a_second_run_of_a_turn(history, is_wrong):
    found = Audit(truth(*history), 100).turns({30: [(30, "a"), (34, "b")]}, set(), ABC)
    assert kinds(found) == ({"repeated turn"} if is_wrong else set())


def test_with_a_quorum_no_split_explains_a_second_run_and_too_few_members_may_miss_a_turn():
    split = Audit(truth((25, "a c", "are cut off")), 100)
    assert kinds(split.turns({30: [(30, "a"), (34, "b")]}, (), ABC, quorum=2)) == {"repeated turn"}
    alone = Audit(truth((5, "a", "shuts down"), (6, "b", "shuts down")), 100)
    assert kinds(alone.turns({20: []}, {20}, ABC)) == {"lost turn"}
    assert not kinds(alone.turns({20: []}, {20}, ABC, quorum=2))


@pytest.mark.parametrize(
    ("whose", "cut_at", "expected"),
    [("a", 25, set()), ("b", 25, {"repeated turn"}), ("a", 31, {"repeated turn"})],
)
def test_a_machine_may_repeat_only_a_turn_that_it_could_not_save_or_tell(whose, cut_at, expected):
    history = [(cut_at, "b c", "are cut off"), (32, "a", "crashed"), (33, "a", "starts again")]
    audit, runs = Audit(truth(*history), 100), {30: [(30, "a"), (34, "a")]}
    assert kinds(audit.turns(runs, set(), ABC, [Span(whose, "full disk", 10)])) == expected


@pytest.mark.parametrize(("cut_at", "expected"), [(5, set()), (50, {"repeated turn"})])
def test_a_machine_that_was_cut_off_from_a_pair_may_repeat_a_turn(cut_at, expected):
    history = [(1, "c", "crashed"), (10, "c", "starts again"), (cut_at, "a", "are cut off")]
    audit = Audit(truth(*sorted(history)), 100)
    assert kinds(audit.turns({90: [(90, "a"), (90, "b")]}, set(), ABC)) == expected


@pytest.mark.parametrize(
    ("history", "is_wrong"),
    [
        ([], True),
        ([(30, "b", "crashed")], True),
        ([(5, "c", "are cut off"), (30, "b", "crashed")], True),
        ([(5, "a", "are cut off")], True),
        ([(5, "a", "are cut off"), (30, "b", "crashed")], False),
        ([(9, "b", "crashed")], False),
    ],
)
def test_an_event_that_is_removed_from_a_ledger_is_noticed(history, is_wrong):
    sent = {"deploy": (10, "a")}
    assert not account(truth(*history), sent, {"b": {"deploy": [10.1]}}, Shares())[1]
    assert len(account(truth(*history), sent, {"b": {}}, Shares())[1]) == is_wrong


def test_a_check_that_judges_less_than_half_fails():
    shares = Shares()
    count_excuses(truth((0, "a", "is deaf")), shares, ABC, range(10))
    assert (shares.judged.total(), shares.cases.total(), len(shares.too_low)) == (20, 60, 1)
    count_excuses(truth(), shares, ABC, range(4))
    assert not shares.too_low

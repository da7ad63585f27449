"""The shallow search, and the proof that it can fail: each rule's removal has a counterexample."""

from random import Random

import pytest

from tests.lease_search.__main__ import RULES, without
from tests.lease_search.fingerprint import FIELDS, of_message, of_node
from tests.lease_search.node import Nodes, parts_of
from tests.lease_search.search import STARTS, Counterexample, load, replay, search, steady
from tests.lease_search.world import Violation


@pytest.fixture(scope="module")
def code():
    return load()


@pytest.mark.series
@pytest.mark.parametrize("start", STARTS)
def test_no_single_fault_breaks_a_property(code, start):
    assert search(code, start, faults=1) > 200


def test_the_search_prints_a_script_that_repeats_what_it_has_found():
    broken = without("a-lease-expires")
    with pytest.raises(Counterexample) as found:
        search(broken, "steady", faults=1)
    with pytest.raises(Violation) as again:
        replay(broken, "steady", found.value.script)
    assert str(again.value) == found.value.violation


@pytest.mark.slow
@pytest.mark.parametrize("name", RULES)
def test_a_property_is_broken_without_each_rule_and_holds_with_it(code, name):
    rule = RULES[name]
    replay(code, rule["start"], rule["script"])
    with pytest.raises(Violation, match=rule["breaks"]):
        replay(without(name), rule["start"], rule["script"])


def test_states_are_told_apart_by_all_that_a_lease_knows(code):
    node = steady(Nodes(code, remembers=False)).nodes["n1"]
    found, parts = {}, [node.lease, node.holder]
    for part in parts:
        if type(part).__name__ not in found:
            found[type(part).__name__] = set(vars(part))
            parts += [getattr(part, name) for name in parts_of(part)]
    assert found == {name: set(fields.split()) for name, fields in FIELDS.items()}


@pytest.mark.series
@pytest.mark.parametrize("start", STARTS)
def test_a_node_that_stands_in_for_another_does_the_same(code, start):
    compare_runs(code, start, range(6))


def compare_runs(code, start, seeds):
    """Play random runs on nodes that are shared by their fingerprints, and on real ones."""
    first = [STARTS[start](Nodes(code, remembers=remembers)) for remembers in (True, False)]
    for seed in seeds:
        rng, worlds = Random(seed), [world.copy() for world in first]
        moments = rng.sample(range(100), 2)
        for moment in range(200):
            fault = rng.choice(list(worlds[0].possible_faults())) if moment in moments else None
            for world in worlds:
                world.inflict(*fault) if fault else world.go_on()
            assert _seen_in(worlds[0]) == _seen_in(worlds[1]), (seed, moment)


def _seen_in(world):
    packets = [it._replace(message=of_message(it.message.content)) for it in world.flight]
    return packets, [of_node(node) for node in world.nodes.values()]

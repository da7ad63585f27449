"""Faults do happen: a network that did no harm would let every check pass."""

from random import Random

from serfd.sim.faults import Kind, Network, draw_faults

KEYS = [f"n{number}" for number in range(12)]


def network(*, loss: float = 0.0) -> Network:
    return Network(Random(1), latency=0.001, jitter=0.0005, loss=loss)


def test_a_cut_stops_one_direction_and_ends() -> None:
    net = network()
    with net.cut({"a", "b"}, {"c"}):
        assert not net.passes("a", "c")
        assert not net.passes("b", "c")
        assert net.passes("c", "a")
        assert net.passes("a", "b")
        assert net.is_disturbed
    assert net.passes("a", "c")
    assert not net.is_disturbed


def test_the_share_of_lost_packets_is_the_given_one() -> None:
    net = network(loss=0.1)
    assert 800 < sum(net.loses() for _ in range(10_000)) < 1200
    assert not any(network().loses() for _ in range(100))


def test_a_slow_place_is_slow_in_both_directions_until_it_ends() -> None:
    net = network()
    assert 0.001 <= net.delay("a", "b") <= 0.0015
    with net.slow("a", 0.3):
        assert 0.301 <= net.delay("a", "b") <= 0.3015
        assert 0.301 <= net.delay("b", "a") <= 0.3015
        assert net.delay("b", "c") <= 0.0015
        assert net.is_disturbed
    assert net.delay("a", "b") <= 0.0015
    assert not net.is_disturbed


def test_every_kind_of_fault_is_drawn() -> None:
    drawn = {
        fault.kind
        for seed in range(20)
        for fault in draw_faults(Random(seed), KEYS, seconds=200.0, every=5.0)
    }
    assert drawn == set(Kind)


def test_a_jumbled_network_duplicates_and_delays_packets() -> None:
    net = network()
    with net.jumbled(0.5):
        detours = [detour for _ in range(100) for detour in net.detours()]
        assert net.is_disturbed
    assert 130 < len(detours) < 170
    assert 0.4 < max(detours) <= 0.5
    assert net.detours() == (0.0,)


def test_packets_reach_a_place_whose_streams_hang() -> None:
    net = network()
    with net.without_streams("a"):
        assert net.passes("b", "a")
        assert not net.passes("b", "a", by_stream=True)
    assert net.passes("b", "a", by_stream=True)

"""What a node leaves out while its timers keep being late (spec/heartbeats 6)."""

import pytest

from serfd.gossip.lag import LAG_MAX, Lag
from serfd.wire.swim_messages import Ack, Dead, Ping
from serfd.wire.watch_messages import Heartbeat, encode
from tests.one_node import OneNode

NAMES = [f"n{number}" for number in range(2, 42)]


@pytest.mark.parametrize(
    ("delays", "seconds"),
    [
        ([0.005, 0.009, 0.005], 0),
        ([0, 5, 0, 0, 5], 0),
        ([0.03, 0.05], 0.03),
        ([0.03, 0.05, 0], 0.03),
        ([0.03, 0.05, 0, 0], 0),
        ([5, 5], LAG_MAX),
    ],
)
def test_only_repeated_delays_are_a_lag(delays, seconds):
    lag = Lag()
    for delay in delays:
        lag.note(delay)
    assert lag.seconds == seconds


def node():
    one = OneNode(*NAMES, gossip={"probe_interval": 600.0})
    one.run_until(20)  # The news of the joins has been passed on.
    one.sent.clear()
    return one


def run(one, seconds, late, answering=()):
    """Wake the node `late` seconds after each timer, and return its pings with their times."""
    end, pings = one.now + seconds, []
    while (due := one.node.next_wakeup()) <= end:
        one.now = max(one.now, due) + late
        one.node.wake(one.now)
        one.collect()
        for to, ping in one.take(Ping):
            if not ping.watch:
                pings.append((one.now, to))
                if to in answering:
                    one.hear(Ack(ping.seq), source=to)
    one.now = max(one.now, end)
    return pings


def tell(one, member, beat):
    one.hear(Ping(0, "n1", source_node=member, watch=encode(beat)), source=member)


@pytest.mark.parametrize(("late", "checks"), [(0.005, 6), (0.03, 2)])
def test_in_a_long_wave_a_reserve_that_lags_checks_a_live_member_less_often(late, checks):
    one = node()
    tell(one, "n2", Heartbeat(0, wants_offer=False, reserve_ms=1000))
    pings = []
    for name in NAMES[10:32]:
        one.hear(Dead(1, name, "n3"))
        pings += run(one, 0.25, late, answering=["n2"])
    assert [to for _, to in pings] == ["n2"] * checks


@pytest.mark.parametrize(
    ("late", "answering", "counted"),
    [(0.005, NAMES[3:], 24), (0.03, NAMES[3:], 12), (0.03, [], 24)],
)
def test_a_watcher_that_lags_counts_the_second_half_only_if_needed(late, answering, counted):
    one = node()
    tell(one, "n2", Heartbeat(1000, wants_offer=False, second="n3", third="n4"))
    pings = run(one, 1.2, late, answering)
    assert len({to for _, to in pings} - {"n2"}) in (counted - 1, counted)  # n2 may be among them


def test_a_node_that_lags_waits_longer_between_rounds_of_gossip():
    def gap(late):
        one = node()
        one.hear(Dead(1, "n2", "n3"))
        run(one, 2, late)
        one.hear(Dead(1, "n4", "n3"))
        one.node.wake(one.now + late)
        return one.node.next_wakeup() - one.now - late

    assert gap(0.005) == pytest.approx(0.01)
    assert gap(0.03) == pytest.approx(0.07)
    assert gap(0.15) == pytest.approx(0.2)  # the ordinary interval

"""Round-trip times: what a node learns from acknowledged pings, and how it answers them."""

import pytest

from serfd.base.metrics import Metrics
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.serf.coordinates import ORIGIN, decode, distance, encode
from serfd.protocol.serf.round_trips import TRACE, RoundTrips
from serfd.protocol.wire.swim_messages import Ack, Dead, Ping
from tests.contexts import new_context
from tests.one_node import VSN, OneNode
from tests.protocol.serf.messages import N2

PEER = Peer("n2", N2, 7946, b"", VSN)


def measuring() -> tuple[RoundTrips, Metrics]:
    context = new_context(log="test")
    return RoundTrips(context, "n1"), context.metrics


def test_a_round_trip_moves_this_node_and_teaches_the_members_coordinate() -> None:
    trips, metrics = measuring()
    other = ORIGIN._replace(height=0.001)
    trips.measured(PEER, 0.1, encode(other))
    assert trips.coordinates.get("n2") == other
    own = trips.coordinates.get("n1")
    assert own is not None
    assert own != ORIGIN
    assert decode(trips.ack_payload()) == own
    moved = metrics.samples["serf.coordinate.adjustment-ms"]
    assert (moved.count, moved.last) == (1, 1e3 * distance(ORIGIN, own))
    assert "serf.coordinate.zero-rtt" not in metrics.counters
    trips.coordinates.forget("n2")
    assert trips.coordinates.get("n2") is None


def test_a_round_trip_of_no_time_is_counted() -> None:
    trips, metrics = measuring()
    trips.measured(PEER, 0.0, encode(ORIGIN))
    assert metrics.counters == {"serf.coordinate.zero-rtt": 1}


def test_an_implausible_coordinate_is_rejected(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(TRACE)
    trips, metrics = measuring()
    trips.measured(PEER, 0.1, encode(ORIGIN._replace(height=-1.0)))
    assert metrics.counters == {"serf.coordinate.rejected": 1}
    assert metrics.samples == {}
    assert "Rejected coordinate from n2: coordinate is invalid" in caplog.text
    assert (trips.coordinates.get("n1"), trips.coordinates.get("n2")) == (ORIGIN, None)


def test_a_malformed_coordinate_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    trips, metrics = measuring()
    trips.measured(PEER, 0.1, b"\x02")
    assert "coordinate of 'n2': Unsupported ping version: 2" in caplog.text
    assert (metrics.counters, metrics.samples) == ({}, {})


def test_a_member_without_a_coordinate_teaches_nothing(caplog: pytest.LogCaptureFixture) -> None:
    trips, metrics = measuring()
    trips.measured(PEER, 0.1, b"")
    assert trips.coordinates.get("n1") == ORIGIN
    assert (metrics.counters, metrics.samples, caplog.text) == ({}, {}, "")


def test_resets_are_counted() -> None:
    trips, _ = measuring()
    assert trips.coordinates.resets == 0
    liar = ORIGIN._replace(vec=(1e-5, *ORIGIN.vec[1:]), height=20_000.0, adjustment=-20_000.0)
    trips.measured(PEER, 10.0, encode(liar))
    assert trips.coordinates.resets == 1


# In a node.


def test_a_ping_is_answered_with_the_coordinate_unless_coordinates_are_disabled() -> None:
    for disabled, payload in ((True, b""), (False, encode(ORIGIN))):
        one = OneNode("n2", disable_coordinates=disabled)
        one.hear(Ping(5, "n1", N2, 7946, "n2"))
        assert one.take(Ack) == [("n2", Ack(5, payload))]


def test_an_acknowledged_probe_is_measured_and_a_reaped_member_forgotten() -> None:
    one = OneNode("n2", disable_coordinates=False, tombstone_timeout=20.0)
    one.run_until(1.0)
    ((_, ping),) = one.take(Ping)
    one.now += 0.02
    one.hear(Ack(ping.seq, encode(ORIGIN)))
    assert one.node.coordinate("n2") == ORIGIN
    assert one.node.coordinate("n1") != ORIGIN
    one.hear(Dead(1, "n2", "n2"))
    one.run_until(46.0)
    assert one.node.member("n2") is None
    assert one.node.coordinate("n2") is None

"""Packets on their way out."""

import pytest

from serfd.protocol.effects import SendPacket
from serfd.protocol.gossip import sender
from serfd.protocol.wire.swim_messages import HAS_CRC
from tests.one_node import OneNode, address


def test_a_packet_longer_than_any_datagram_is_counted_and_logged_instead_of_sent(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode("n2")
    one.sent.clear()
    for size in (sender.DATAGRAM_MAX - 1, sender.DATAGRAM_MAX, 150_000):
        one.node.memberlist.sender.send_user(bytes(size), address("n2"))
    assert [len(e.data) for e in one.node.take_effects() if isinstance(e, SendPacket)] == [
        sender.DATAGRAM_MAX
    ]
    assert one.node.stats()["oversized_packets"] == "2"
    assert "A packet of 65508 bytes for 10.0.0.2:7946 was not sent" in caplog.text
    assert "150001" not in caplog.text  # at most one line a second


@pytest.mark.parametrize(("protocol_max", "has_checksum"), [(5, True), (4, False)])
def test_gossip_to_a_member_that_understands_checksums_has_one(
    protocol_max: int, *, has_checksum: bool
) -> None:
    one = OneNode()
    versions = bytes((1, protocol_max, 2, 2, 5, 5))
    one.hear(OneNode.alive("n2", vsn=versions))
    one.effects.clear()
    one.run_until(0.5)
    packets = [effect.data for effect in one.take_effects(SendPacket)]
    assert packets
    assert all((data[0] == HAS_CRC) is has_checksum for data in packets)

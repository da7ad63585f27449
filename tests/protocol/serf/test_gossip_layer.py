"""How the gossip layer of a node follows from its configuration."""

import pytest

from serfd.protocol.effects import SendPacket
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.swim_messages import Ping, encode
from tests.one_node import PLAIN, OneNode, address
from tests.protocol.serf.messages import N2


@pytest.mark.parametrize("protocol", [2, 5])
def test_the_announced_versions_contain_the_configured_protocol_of_serf(protocol: int) -> None:
    one = OneNode(protocol=protocol)
    assert one.node.memberlist.local.versions == bytes((1, 5, 2, 2, 5, protocol))


@pytest.mark.parametrize(
    ("networks", "warned"), [([], False), (["10.0.0.0/24"], False), (["10.0.0.2/31"], True)]
)
def test_a_node_outside_of_its_own_allow_list_logs_a_warning(
    networks: list[str], warned: bool, caplog: pytest.LogCaptureFixture
) -> None:
    OneNode(cidrs_allowed=networks)
    line = "This node's own address 10.0.0.1 is not in cidrs_allowed; peers with the same list"
    assert (line in caplog.text) is warned


@pytest.mark.parametrize(("verify", "accepted"), [(True, False), (False, True)])
def test_plain_packets_are_accepted_only_if_the_configuration_allows_it(
    verify: bool, accepted: bool
) -> None:
    one = OneNode(keys=[bytes(16)], encrypt_verify_incoming=verify)
    rumour = encode(OneNode.alive("n2"))
    one.hear_bytes(PacketCodec(PLAIN).seal([rumour], crc=False, nonce=lambda: bytes(12)))
    assert ("n2" in one.statuses()) is accepted


@pytest.mark.parametrize(("verify", "is_plain"), [(True, False), (False, True)])
def test_packets_are_sealed_unless_the_configuration_says_otherwise(
    verify: bool, is_plain: bool
) -> None:
    one = OneNode("n2", keys=[bytes(16)], encrypt_verify_outgoing=verify)
    ping = one.codec.seal(
        [encode(Ping(1, "n1", N2, 7946, "n2"))], crc=False, nonce=lambda: bytes(12)
    )
    one.node.packet_received(0.0, ping, address("n2"))
    (packet,) = [e for e in one.node.take_effects() if isinstance(e, SendPacket)]
    assert (b"SeqNo" in packet.data) is is_plain


@pytest.mark.parametrize(("label", "accepted"), [("blue", True), ("green", False), ("", False)])
def test_packets_need_the_configured_label(label: str, accepted: bool) -> None:
    one = OneNode(cluster_label="blue")
    codec = PacketCodec(Envelope(compress=False, label=label.encode()))
    rumour = encode(OneNode.alive("n2"))
    one.hear_bytes(codec.seal([rumour], crc=False, nonce=lambda: bytes(12)))
    assert ("n2" in one.statuses()) is accepted


def test_packets_are_never_compressed() -> None:
    one = OneNode("n2", compress=True)
    one.hear(*[OneNode.alive("n9", node=f"member-{n}", port=n + 1) for n in range(10)])
    one.effects.clear()
    one.run_until(1.0)
    data = max((effect.data for effect in one.take_effects(SendPacket)), key=len)
    assert b"member-1" in data

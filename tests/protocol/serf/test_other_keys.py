"""Streams with members that share no key with this node are counted and logged."""

from socket import inet_aton

import pytest

from serfd.protocol.effects import Address
from serfd.protocol.serf.other_keys import LOOKS_PER_SECOND
from serfd.protocol.wire.swim_messages import Dead
from tests.one_node import OneNode


def counted(one: OneNode) -> int:
    return int(one.stat("undecryptable_streams"))


@pytest.mark.parametrize(
    ("at", "name"),
    [
        (Address("10.0.0.2", 7946), "n2"),
        (Address("10.0.0.2", 40001), "n2"),
        (Address("10.0.0.3", 40001), "n3"),
        (Address("10.0.0.1", 40001), None),
        (Address("10.0.0.9", 7946), None),
    ],
)
def test_a_stream_counts_if_another_member_has_the_address(
    at: Address, name: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode("n2", "n3")
    one.hear(Dead(1, "n3", "n2"))
    one.node.layer.stream_undecryptable(at)
    assert counted(one) == (0 if name is None else 1)
    assert ("no key in common" in caplog.text) is (name is not None)
    if name is not None:
        assert f"{name} at {at.host} and this node have no key in common" in caplog.text


def test_during_a_flood_few_addresses_are_looked_up(caplog: pytest.LogCaptureFixture) -> None:
    one = OneNode("n2")
    for _ in range(1000):
        one.node.layer.stream_undecryptable(Address("10.0.0.2", 40001))
    assert counted(one) == LOOKS_PER_SECOND
    assert caplog.text.count("no key in common") == 1


def test_of_several_members_at_one_host_the_one_with_the_port_is_named(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode()
    for port in (1, 2, 3):
        one.hear(OneNode.alive("n2", node=f"m{port}", port=port))
    one.node.layer.stream_undecryptable(Address("10.0.0.2", 2))
    assert "m2 at 10.0.0.2 and this node have no key in common" in caplog.text


@pytest.mark.parametrize(("host", "ports"), [("10.0.0.2", (1, 2)), ("127.0.0.1", (1,))])
def test_nobody_is_named_if_the_sender_may_be_another(
    host: str, ports: tuple[int, ...], caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode()
    for port in ports:
        one.hear(OneNode.alive("n2", node=f"m{port}", addr=inet_aton(host), port=port))
    one.node.layer.stream_undecryptable(Address(host, 40001))
    assert f"A node at {host} and this node have no key in common" in caplog.text
    assert (counted(one), one.node.layer.other_keys.recent) == (1, "")

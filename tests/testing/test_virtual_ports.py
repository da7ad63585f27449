"""Ports of plugins in a simulated cluster, and clients that connect to them."""

import pytest
from twisted.internet.protocol import Factory, Protocol

from serfd.base.errors import ConfigError
from serfd.protocol.effects import Address
from serfd.testing.virtual_ports import VirtualOpener

WHERE = "127.0.0.1:80"


class Polite(Protocol):
    """Sends a goodbye and hangs up when it receives anything."""

    def dataReceived(self, data: bytes) -> None:
        assert self.transport is not None
        self.transport.write(b"bye")
        self.transport.loseConnection()


class PoliteFactory(Factory):
    protocol = Polite


def settle() -> None:
    """Let no time pass: these plugins have no timers."""


def test_a_client_sees_what_the_plugin_sends_and_when_it_hangs_up() -> None:
    opener = VirtualOpener()
    port = opener.listen("key", WHERE, PoliteFactory(), mode=0, group="")
    client = opener.connect(WHERE, "10.0.0.9", settle)
    assert not client.is_closed
    client.send(b"hello")
    assert (client.received, client.is_closed) == (b"bye", True)
    client.send(b"ignored after the end")
    assert client.received == b"bye"
    port.close()
    with pytest.raises(ConnectionRefusedError):
        opener.connect(WHERE, "10.0.0.9", settle)


def test_a_datagram_returns_the_answers_to_its_sender_only() -> None:
    opener = VirtualOpener()

    def received(data: bytes, source: Address) -> None:
        port.send(data * 2, source)
        port.send(b"news", Address("10.0.0.1", 1))

    port = opener.listen_udp("key", WHERE, received)
    assert opener.exchange(WHERE, b"a", "10.0.0.9", settle) == [b"aa"]
    assert opener.exchange(WHERE, b"b", "10.0.0.9", settle) == [b"bb"]


def test_an_address_has_one_port_of_each_kind() -> None:
    opener = VirtualOpener()
    opener.listen("key", WHERE, PoliteFactory(), mode=0, group="")
    opener.listen_udp("key", WHERE, lambda *_: None)
    with pytest.raises(ConfigError, match="Address already in use"):
        opener.listen("key", WHERE, PoliteFactory(), mode=0, group="")

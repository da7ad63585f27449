"""How the sockets read; what the multicast options do is shown by the nodes of test_mdns.py."""

import socket
from collections.abc import Iterator
from typing import Any

import pytest

from serfd.system.discovery.sockets import READ_SIZE, READS_MAX, MulticastSocket
from tests.reactors import HandTurned


class Receiver:
    """An open socket on loopback, and what it has received."""

    def __init__(self, reactor: HandTurned) -> None:
        opened = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        opened.bind(("127.0.0.1", 0))
        self.address = opened.getsockname()
        self.packets: list[bytes] = []
        self.closes_at_first = False
        self.socket = MulticastSocket(reactor, opened, 0, self._received)

    def _received(self, at: MulticastSocket, data: bytes, source: Any) -> None:
        assert at is self.socket
        assert source[0] == "127.0.0.1"
        self.packets.append(data)
        if self.closes_at_first:
            at.close()


@pytest.fixture
def receiver(hand_turned: HandTurned) -> Iterator[Receiver]:
    made = Receiver(hand_turned)
    yield made
    made.socket.close()


@pytest.fixture
def sender(receiver: Receiver) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sending:
        sending.connect(receiver.address)
        yield sending


def test_a_limited_number_of_packets_is_read_in_one_turn(
    receiver: Receiver, sender: socket.socket
) -> None:
    for number in range(READS_MAX + 3):
        sender.send(b"%d" % number)
    receiver.socket.doRead()
    assert len(receiver.packets) == READS_MAX
    receiver.socket.doRead()
    assert receiver.packets == [b"%d" % number for number in range(READS_MAX + 3)]


def test_a_packet_is_read_up_to_a_byte_more_than_is_valid(
    receiver: Receiver, sender: socket.socket
) -> None:
    sender.send(bytes(READ_SIZE + 100))
    receiver.socket.doRead()
    assert receiver.packets == [bytes(READ_SIZE)]


def test_a_socket_that_is_closed_while_it_reads_reads_no_more(
    receiver: Receiver, sender: socket.socket, hand_turned: HandTurned
) -> None:
    receiver.closes_at_first = True
    sender.send(b"one")
    sender.send(b"two")
    receiver.socket.doRead()
    assert receiver.packets == [b"one"]
    assert receiver.socket not in hand_turned.getReaders()

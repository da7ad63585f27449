"""A member's address and versions."""

import pytest

from serfd.protocol.gossip.peer import Peer, State, socket_address, versions_misfit

VSN = bytes((1, 5, 2, 2, 5, 5))


@pytest.mark.parametrize(
    ("addr", "host"),
    [
        (bytes((10, 0, 0, 1)), "10.0.0.1"),
        (bytes(10) + b"\xff\xff" + bytes((10, 0, 0, 1)), "10.0.0.1"),
        (b"\xfd" + bytes(14) + b"\x01", "fd00::1"),
        (bytes(15) + b"\x01", "::1"),
    ],
)
def test_a_socket_address_has_ipv4_in_ipv4_form(addr: bytes, host: str) -> None:
    assert socket_address(addr, 7946) == (host, 7946)
    assert Peer("n", addr, 7946, b"", VSN).address == (host, 7946)


def test_a_member_is_present_while_it_is_alive_or_suspect() -> None:
    peer = Peer("n", bytes(4), 1, b"", VSN)
    present = []
    for state in State:
        peer.state = state
        present.append(peer.is_present)
    assert present == [True, True, False, False]
    assert peer.protocol_max == 5


OURS = bytes((1, 5, 2, 2, 5, 5))


@pytest.mark.parametrize(
    ("theirs", "fault"),
    [
        (OURS, None),
        (bytes((1, 5, 2, 2, 5, 4)), None),
        (bytes((1, 5, 1, 2, 5, 2)), None),
        (bytes((1, 5, 5, 2, 5, 5)), None),
        (bytes((2, 2, 2, 5, 5, 5)), None),
        (b"", "it has 0 version numbers, expected 6"),
        (OURS + b"\0", "it has 7 version numbers, expected 6"),
        (bytes((1, 9, 6, 2, 5, 5)), "protocol version (6)"),
        (bytes((1, 9, 0, 2, 5, 5)), "protocol version (0)"),
        (bytes((3, 5, 3, 2, 5, 5)), "it understands [3, 5], we speak 2"),
        (bytes((1, 1, 1, 2, 5, 5)), "it understands [1, 1], we speak 2"),
        (bytes((0, 5, 2, 2, 5, 5)), "protocol version (2)"),
        (bytes((1, 5, 2, 2, 9, 6)), "delegate protocol version (6)"),
        (bytes((1, 5, 2, 1, 9, 1)), "delegate protocol version (1)"),
        (bytes((1, 5, 2, 2, 4, 4)), "it understands [2, 4], we speak 5"),
        (bytes((1, 5, 2, 0, 5, 5)), "delegate protocol version (5)"),
    ],
)
def test_two_nodes_are_compatible_if_each_understands_what_the_other_speaks(
    theirs: bytes, fault: str | None
) -> None:
    found = versions_misfit(theirs, OURS)
    if fault is None:
        assert found is None
    else:
        assert found is not None
        assert fault in found

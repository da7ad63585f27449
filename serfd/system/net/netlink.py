"""Requests to the kernel about links, addresses and routes: netlink(7), rtnetlink(7)."""

import os
import socket
import struct
import sys
from collections.abc import Iterator, Mapping
from typing import NamedTuple

_MESSAGE = struct.Struct("=LHHLL")
"""struct nlmsghdr: length, type, flags, sequence number and port id."""
_ATTRIBUTE = struct.Struct("=HH")
"""struct rtattr: length and type."""
_ADDRESS = struct.Struct("=BBBBL")
"""struct ifaddrmsg: family, length of the prefix, flags, scope and the interface's index."""
_GET_ADDRESSES = 22
_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_IFA_LABEL = 3
_NETLINK_ROUTE = 0
_ERROR = 2
_DONE = 3
_REQUEST = 0x1
_ACK = 0x4
_DUMP = 0x300
_ANSWER_MAX = 1 << 16
"""Bytes; the kernel sends at most 32 KiB at a time."""


class LinkAddress(NamedTuple):
    """An IP address of this machine, as the kernel lists it."""

    link: int
    """The index of its interface."""
    packed: bytes
    prefix: int
    flags: int
    """IFA_F_ bits."""
    label: bytes
    """With its final NUL; empty if there is none."""


def netlink_request(
    kind: int,
    head: bytes,
    attributes: Mapping[int, bytes] = {},
    *,
    flags: int = _DUMP,
    protocol: int = _NETLINK_ROUTE,
) -> list[tuple[bytes, dict[int, bytes]]]:
    """Send a request of rtnetlink(7); return the head and the attributes of each entry.

    `kind` is an RTM_ number and `head` its structure, such as ifaddrmsg. `flags` are NLM_F_ bits;
    the default asks for all entries. Another `protocol` of netlink(7) has its own numbers and
    structures. Raises OSError.
    """
    body = head + pack_attributes(attributes)
    header = _MESSAGE.pack(_MESSAGE.size + len(body), kind, flags | _REQUEST | _ACK, 0, 0)
    entries: list[tuple[bytes, dict[int, bytes]]] = []
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol) as kernel:
        kernel.send(header + body)
        while True:
            for what, entry in _frames(_MESSAGE, kernel.recv(_ANSWER_MAX)):
                if what in (_DONE, _ERROR):
                    if error := -int.from_bytes(entry[:4], sys.byteorder, signed=True):
                        raise OSError(error, os.strerror(error))
                    return entries
                entries.append((entry[: len(head)], unpack_attributes(entry[len(head) :])))


def link_addresses(family: int = socket.AF_UNSPEC) -> list[LinkAddress]:
    """Return the machine's addresses, by default of all families, in the kernel's order.

    Raises OSError.
    """
    found = []
    for head, values in netlink_request(_GET_ADDRESSES, _ADDRESS.pack(family, 0, 0, 0, 0)):
        _, prefix, flags, _, link = _ADDRESS.unpack(head)
        # On a point-to-point link, IFA_ADDRESS is the address of the other end.
        packed = values.get(_IFA_LOCAL) or values[_IFA_ADDRESS]
        found.append(LinkAddress(link, packed, prefix, flags, values.get(_IFA_LABEL, b"")))
    return found


def pack_attributes(attributes: Mapping[int, bytes]) -> bytes:
    """Encode attributes, given by their types, for a request or to nest them in another."""
    packed = b""
    for number, value in attributes.items():
        size = _ATTRIBUTE.size + len(value)
        packed += _ATTRIBUTE.pack(size, number) + value + bytes(-size % 4)
    return packed


def unpack_attributes(packed: bytes) -> dict[int, bytes]:
    """Return the attributes of an entry, or those that are nested in another, by their types."""
    return dict(_frames(_ATTRIBUTE, packed))


def _frames(header: struct.Struct, rest: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and the content of each message, or of each attribute."""
    while rest:
        size, kind, *_ = header.unpack_from(rest)
        yield kind, rest[header.size : size]
        rest = rest[size + 3 & ~3 :]

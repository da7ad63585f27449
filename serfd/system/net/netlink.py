"""Requests to the kernel about links, addresses and routes: netlink(7), rtnetlink(7)."""

import os
import socket
import struct
import sys
from collections.abc import Iterator, Mapping

_MESSAGE = struct.Struct("=LHHLL")
"""struct nlmsghdr: length, type, flags, sequence number and port id."""
_ATTRIBUTE = struct.Struct("=HH")
"""struct rtattr: length and type."""
_NETLINK_ROUTE = 0
_ERROR = 2
_DONE = 3
_REQUEST = 0x1
_ACK = 0x4
_DUMP = 0x300
_ANSWER_MAX = 1 << 16
"""Bytes; the kernel sends at most 32 KiB at a time."""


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
    body = head
    for number, value in attributes.items():
        size = _ATTRIBUTE.size + len(value)
        body += _ATTRIBUTE.pack(size, number) + value + bytes(-size % 4)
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
                entries.append((entry[: len(head)], dict(_frames(_ATTRIBUTE, entry[len(head) :]))))


def _frames(header: struct.Struct, rest: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and the content of each message, or of each attribute."""
    while rest:
        size, kind, *_ = header.unpack_from(rest)
        yield kind, rest[header.size : size]
        rest = rest[size + 3 & ~3 :]

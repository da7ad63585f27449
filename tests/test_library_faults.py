"""Known faults of older libraries must not reach serfd.

The versions that pyproject.toml allows do not have them.
"""

import gc
import struct
import tracemalloc
from collections.abc import Callable
from contextlib import suppress

import pytest
from twisted.names import dns

from serfd.base.errors import SerfdError
from serfd.protocol.wire.gomsgpack import unpack
from serfd.rpc.request_buffer import RequestBuffer
from serfd.system.discovery.messages import decode

NESTED = b"\x81\xa1a" + (b"\x9f" + b"\x80" * 14) * 2
"""A map with a list in a list, without the very last element."""


def read_packet(data: bytes) -> None:
    unpack(data, "packet")


def read_request(data: bytes) -> None:
    buffer = RequestBuffer()
    buffer.feed(data)
    buffer.take()


@pytest.mark.parametrize(
    ("read", "data"),
    [
        pytest.param(read_packet, NESTED, id="truncated packet"),
        pytest.param(read_packet, NESTED + b"\x81\x90\x00", id="packet with a list as a key"),
        pytest.param(read_request, NESTED + b"\xd4\xff\x00", id="request with an invalid time"),
    ],
)
def test_invalid_msgpack_leaks_no_memory(read: Callable[[bytes], None], data: bytes) -> None:
    tracemalloc.start()
    try:
        for _ in range(500):
            with suppress(SerfdError):
                read(data)
        gc.collect()
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held < 200_000  # with the leak, over 1 MB


def test_long_chains_of_pointers_in_dns_names_are_not_followed() -> None:
    """CVE-2026-42304: each of many names leads through the same long chain."""
    questions, hops = 60, 500
    chain = 12 + 6 * questions
    packet = struct.pack("!6H", 0, 0, questions, 0, 0, 0)
    packet += struct.pack("!3H", 0xC000 | chain, dns.PTR, dns.IN) * questions
    packet += b"".join(struct.pack("!H", 0xC000 | chain + 2 * (n + 1)) for n in range(hops))
    with suppress(ValueError):
        assert len(decode(packet + b"\0").queries) < questions / 2

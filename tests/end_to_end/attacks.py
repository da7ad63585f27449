"""What an attacker may send to an agent's gossip port.

Each attack takes the agent's port and returns its own, by which its log lines can be found.
"""

import random
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from serfd.protocol.wire.envelope import Envelope, compressed
from serfd.protocol.wire.gomsgpack import pack
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.swim_messages import Alive, NodeState, Ping, encode, encode_push_pull
from tests.peer_stream import seal_as_peer

Attack = Callable[[int], int]

HOST = "127.0.0.1"
ALIVE = encode(Alive(7, "forged", b"\x7f\0\0\1", 7946, b"", b"\1\5\2\2\5\5"))
NOT_FOR_US = encode(Ping(1, "nobody"))
PUSH_PULL = encode_push_pull(
    [NodeState("forged", b"\x7f\0\0\1", 7946, b"", 1, 0, b"\1\5\2\2\5\5")], b"", join=True
)
CLOSED_BY_PEER = (BrokenPipeError, ConnectionResetError)


def packets(port: int, *data: bytes) -> int:
    """Send datagrams from one socket."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.bind((HOST, 0))
        for datagram in data:
            udp.sendto(datagram, (HOST, port))
        return int(udp.getsockname()[1])


@contextmanager
def connection(port: int, *, patience: float = 30.0) -> Iterator[socket.socket]:
    """Open a TCP connection; within the block the other side may hang up without an error."""
    with socket.create_connection((HOST, port), timeout=patience) as tcp, suppress(*CLOSED_BY_PEER):
        yield tcp


def stream(port: int, data: bytes) -> int:
    """Send bytes over TCP, then read until the other side hangs up, which it must do."""
    with connection(port) as tcp:
        own_port = int(tcp.getsockname()[1])
        tcp.sendall(data)
        while tcp.recv(1 << 16):
            pass
    return own_port


def bomb(size: int) -> bytes:
    """Return at least `size` zero bytes compressed with LZW (spec/gossip 3.2), built directly."""
    bits, width, count = 0, 9, 0
    output = bytearray()

    def write(code: int) -> None:
        nonlocal bits, count
        bits |= code << count
        count += width
        while count >= 8:
            output.append(bits & 0xFF)
            bits >>= 8
            count -= 8

    total = 0
    while total < size:
        write(256)
        width, newest = 9, 257
        # 0, then each code as soon as it exists: runs of 1, 2, 3 … zeros.
        for run in range(1, 3838):
            write(0 if run == 1 else newest)
            total += run
            newest += 1
            if newest == 1 << width:
                width += 1
        # The next clear is written while the table has one free place.
    write(257)
    output.append(bits & 0xFF)
    return bytes(output)


def compress_message(lzw: bytes) -> bytes:
    """Return the message for a body that is already compressed."""
    return b"\x09" + pack({"Algo": 0, "Buf": lzw})


def compound(*parts: bytes) -> bytes:
    lengths = struct.pack(f">{len(parts)}H", *map(len, parts))
    return bytes((7, len(parts))) + lengths + b"".join(parts)


def nested(depth: int, wrap: Callable[[bytes], bytes], inner: bytes = ALIVE) -> bytes:
    for _ in range(depth):
        inner = wrap(inner)
    return inner


def sealed_packet(key: bytes, message: bytes) -> bytes:
    codec = PacketCodec(Envelope(keyring=Keyring([key])))
    return codec.seal([message], crc=False, nonce=lambda: bytes(12))


def sealed_stream(key: bytes, body: bytes) -> bytes:
    envelope = Envelope(keyring=Keyring([key]))
    return seal_as_peer(body, envelope, calling=True, nonce=lambda: bytes(12))


def garbage(count: int, size: int) -> list[bytes]:
    rng = random.Random(count)
    return [rng.randbytes(rng.randrange(size)) for _ in range(count)]


ON_PACKETS: dict[str, list[bytes]] = {
    "garbage": garbage(2000, 1500),
    "large garbage": [random.Random(1).randbytes(65_507)] * 20,
    "nothing": [b""] * 100,
    "every type alone": [bytes((kind,)) for kind in range(256)],
    "a message cut short anywhere": [ALIVE[:end] for end in range(1, len(ALIVE))],
    "fields of wrong types": [
        b"\x04" + pack({"Node": 1, "Incarnation": "x", "Addr": [], "Vsn": {}}),
        b"\x00" + pack({"SeqNo": -1, "Node": "x"}),
        b"\x03" + pack({"Incarnation": 2**40, "Node": "x", "From": "x"}),
        b"\x05" + b"\x91" * 60_000,
    ],
    "lengths of 4 GiB": [
        bytes((kind,)) + head + b"\xff\xff\xff\xff"
        for kind in (0, 1, 2, 3, 4, 5, 8, 9, 11)
        for head in (b"\xdb", b"\xdd", b"\xdf", b"\xc6", b"\x81\xa4Node\xdb")
    ],
    "a compound that is shorter than its lengths": [
        b"\x07\xff" + b"\xff" * 100,
        b"\x07\xff" + b"\xff" * 510,
        compound(NOT_FOR_US, ALIVE)[:-1],
    ],
    "compounds in compounds": [nested(1000, lambda inner: compound(inner))],
    "compressions in compressions": [nested(12, compressed)],
    "a bomb": [compress_message(bomb(20 << 20))],
    "packets of bombs": [compound(*[compress_message(bomb(1)[:880])] * 70)] * 20,
    "a wrong checksum": [b"\x0c\0\0\0\0" + ALIVE],
    "a label": [b"\xf4\x01x" + ALIVE],
    "a foreign key": [sealed_packet(bytes(16), ALIVE)],
}
"""None of these is a valid message for the agent."""

ON_STREAMS: dict[str, bytes] = {
    "garbage": b"\xff" + random.Random(2).randbytes(100_000),
    "a type that belongs in a packet": b"\x04" + ALIVE,
    "encrypted bytes of 4 GiB": b"\x0a\xff\xff\xff\xff" + bytes(1000),
    "encrypted with a foreign key": sealed_stream(bytes(16), PUSH_PULL),
    "a string of 4 GiB": b"\x06\x81\xa5Nodes\xdb\xff\xff\xff\xff" + bytes(100_000),
    "a list of 4 billion": b"\x06\xdd\xff\xff\xff\xff" + b"\x01" * 3_000_000,
    "a map of 4 billion": b"\x06\xdf\xff\xff\xff\xff" + b"\x01" * 3_000_000,
    "two million announced nodes": b"\x06" + pack({"Join": True, "Nodes": 2_000_000}),
    "a negative number of nodes": b"\x06" + pack({"Join": True, "Nodes": -1}),
    "a state of 4 GiB": b"\x06" + pack({"Nodes": 0, "UserStateLen": 2**32}),
    "a message of 4 GiB": b"\x08" + pack({"UserMsgLen": 2**32}),
    "lists in lists": b"\x06" + b"\x91" * 200_000,
    "a compression in a compression": compressed(compressed(PUSH_PULL)),
    "a compression that is invalid": compress_message(b"\xff" * 1000),
    "an unknown compression": b"\x09" + pack({"Algo": 7, "Buf": b"x"}),
    "a bomb": compress_message(bomb(60 << 20)),
    "a label": b"\xf4\x01x" + PUSH_PULL,
}
"""After each of these the agent hangs up immediately."""

TRICKLES: dict[str, bytes] = {
    "nothing": b"",
    "a request cut short": PUSH_PULL[:-5],
    "a million announced nodes": b"\x06" + pack({"Join": True, "Nodes": 1_000_000}),
    "20 MB announced": b"\x06" + pack({"Nodes": 0, "UserStateLen": 20 << 20}) + bytes(1000),
}
"""Followed by nothing: the agent hangs up when the time for an exchange is over."""

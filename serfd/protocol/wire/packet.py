"""A datagram's envelope: label, encryption, CRC, compression, compound (spec/gossip 3)."""

import struct
from collections.abc import Sequence
from itertools import accumulate, pairwise
from zlib import crc32

from serfd.base.errors import WireError
from serfd.protocol.effects import NonceSource
from serfd.protocol.wire.envelope import LABEL_OVERHEAD, Envelope, decompressed
from serfd.protocol.wire.swim_messages import (
    COMPOUND,
    COMPRESS,
    HAS_CRC,
    HAS_LABEL,
    Message,
    decode,
)

PARTS_MAX = 127
"""Parts of a compound that this node sends; old peers misread more (spec/gossip 3.1)."""

MESSAGES_MAX = 1024
"""Messages taken from one packet; honest peers send at most 255."""

DEPTH_MAX = 8
"""Compounds and compressions around one message; real agents use one of each."""

UNPACKED_MAX = 64 * 1024
"""Bytes that all compressed parts of one packet may have together after decompression: as many as a
packet could contain without compression."""
UNPACK_COST = UNPACKED_MAX // 32
"""Bytes that each decompression uses up of this at least, so that there are at most 32 of them."""

_ENVELOPES = (COMPOUND, COMPRESS)
_LABEL_START = bytes((HAS_LABEL,))
_CRC_START = bytes((HAS_CRC,))
_CRC_HEADER_SIZE = 5
"""Bytes of the type byte and the checksum."""
_COMPOUND_HEADER_SIZE = 2
"""Bytes of the type byte and the number of parts."""
_LENGTH_SIZE = 2
"""Bytes of the length of each part."""


class PacketCodec:
    """Opens the packets of other nodes and seals this node's."""

    __slots__ = ("_envelope",)

    def __init__(self, envelope: Envelope) -> None:
        self._envelope = envelope

    def open(self, data: bytes) -> tuple[list[Message], list[WireError]]:
        """Return the messages in a packet, in order, and the faults of its other parts.

        Raises WireError if nothing in the packet can be used: another label, not encrypted, wrong
        checksum, ... A fault in one part of a compound loses only that part, unless the lengths are
        wrong.
        """
        envelope = self._envelope
        label = b""
        if (envelope.label and envelope.verify_label) or (data and data[0] == HAS_LABEL):
            label, data = self._split_label(data)
        if envelope.keyring.has_keys:
            try:
                data = envelope.keyring.open(data, associated=label)
            except WireError:
                if envelope.verify_incoming:
                    raise
        if len(data) >= _CRC_HEADER_SIZE and data[0] == HAS_CRC:
            data = _checked(data)
        kind = data[0] if data else None
        if kind not in _ENVELOPES:
            return [decode(data)], []
        contents = _Contents()
        contents.take(data, depth=0)
        if contents.faults and not contents.messages:
            raise contents.faults[0]
        return contents.messages, contents.faults

    def seal(self, messages: Sequence[bytes], *, crc: bool, nonce: NonceSource) -> bytes:
        """Return one packet with all `messages`: 1 to `PARTS_MAX` encoded ones, none of them empty.

        `crc` adds a checksum, for targets that are known to understand it (spec/gossip 3.3). The
        packet is never compressed: it would not hold more messages, and compressing it takes ten
        times longer than all the rest.
        """
        envelope = self._envelope
        data = messages[0] if len(messages) == 1 else _compound(messages)
        assert data, "an empty message crashes an old peer (spec/gossip 3.1)"
        if crc:
            data = _CRC_START + crc32(data).to_bytes(4, "big") + data
        if envelope.seals:
            data = envelope.keyring.seal(data, associated=envelope.label, nonce=nonce())
        return envelope.label_header + data if envelope.label else data

    def _split_label(self, data: bytes) -> tuple[bytes, bytes]:
        label = self._envelope.label
        start = LABEL_OVERHEAD
        is_labelled = data[:1] == _LABEL_START and len(data) >= start
        found = data[start : start + data[1]] if is_labelled else b""
        if not found or len(found) < data[1]:
            raise WireError(f"a packet without a complete label, expected {label!r}")
        if found != label and self._envelope.verify_label:
            raise WireError(f"a packet with the label {found!r}, expected {label!r}")
        return found, data[start + len(found) :]


class _Contents:
    """What has been found in a packet of many messages, and how much more it may contain."""

    __slots__ = ("_left", "faults", "messages")

    def __init__(self) -> None:
        self.messages: list[Message] = []
        self.faults: list[WireError] = []
        self._left = UNPACKED_MAX

    def take(self, data: bytes, *, depth: int) -> None:
        """Take all messages out of `data`. Raises WireError if `data` itself is invalid."""
        if depth > DEPTH_MAX:
            raise WireError(f"envelopes nested more than {DEPTH_MAX} deep")
        kind = data[0] if data else None
        if kind == COMPOUND:
            self._take_parts(data, depth)
        elif kind == COMPRESS:
            if self._left <= 0:
                raise WireError(f"more than {UNPACKED_MAX} bytes after decompression")
            # Charged before the result is known, so that invalid data is not free.
            limit = self._left
            self._left -= UNPACK_COST
            inner = decompressed(data, limit=limit)
            self._left = limit - max(UNPACK_COST, len(inner))
            self.take(inner, depth=depth + 1)
        else:
            self.messages.append(decode(data))

    def _take_parts(self, data: bytes, depth: int) -> None:
        head = _COMPOUND_HEADER_SIZE
        if len(data) < head or len(data) < head + _LENGTH_SIZE * data[1]:
            raise WireError("a compound cut short in its lengths")
        count = data[1]
        start = head + _LENGTH_SIZE * count
        lengths = struct.unpack(f">{count}H", data[head:start])
        if depth < DEPTH_MAX and self._take_at_once(data, start, lengths):
            return
        for number, length in enumerate(lengths, 1):
            if len(self.messages) + len(self.faults) >= MESSAGES_MAX:
                self.faults.append(WireError(f"more than {MESSAGES_MAX} messages in a packet"))
                return
            part = data[start : start + length]
            start += length
            if len(part) < length:
                self.faults.append(WireError(f"a compound cut short in part {number} of {count}"))
                return
            try:
                self.take(part, depth=depth + 1)
            except WireError as fault:
                # Without its traceback, which would keep the decompressed bytes in memory.
                self.faults.append(fault.with_traceback(None))

    def _take_at_once(self, data: bytes, start: int, lengths: tuple[int, ...]) -> bool:
        """Take all parts if each is a valid message, as is usual. Return whether they were."""
        bounds = list(accumulate(lengths, initial=start))
        room = MESSAGES_MAX - len(self.messages) - len(self.faults)
        if bounds[-1] > len(data) or len(lengths) > room:
            return False
        try:
            self.messages += [decode(data[begin:end]) for begin, end in pairwise(bounds)]
        except WireError:
            return False
        return True


def _checked(data: bytes) -> bytes:
    """Return what follows a checksum. Raises WireError if the checksum is wrong."""
    claimed = int.from_bytes(data[1:_CRC_HEADER_SIZE], "big")
    message = data[_CRC_HEADER_SIZE:]
    if crc32(message) != claimed:
        raise WireError(f"wrong checksum {claimed:08x}, expected {crc32(message):08x}")
    return message


def _compound(messages: Sequence[bytes]) -> bytes:
    """Join several messages into one (spec/gossip 3.1)."""
    count = len(messages)
    assert 1 < count <= PARTS_MAX
    assert all(messages), "an empty part crashes an old peer (spec/gossip 3.1)"
    lengths = struct.pack(f">{count}H", *map(len, messages))
    return b"".join((bytes((COMPOUND, count)), lengths, *messages))

"""The envelope and the content of a TCP stream, fed piece by piece (spec/gossip 3 and 4).

A stream carries one request and at most one answer, and only the content shows where it ends. It is
read by three nested generators: `_opened` removes label and encryption, `_decompressed` undoes
compression, and `_contents` yields the decoded values. The first two yield pieces of bytes; an
empty piece means that no more has arrived yet.
"""

from collections.abc import Generator, Iterator
from contextlib import contextmanager
from itertools import chain
from typing import NamedTuple, TypeAlias

from serfd.base.errors import WireError
from serfd.protocol.effects import NonceSource
from serfd.protocol.wire.envelope import LABEL_OVERHEAD, Envelope, check_algorithm
from serfd.protocol.wire.gomsgpack import ValueCutter, find_raw, u8
from serfd.protocol.wire.lzw import Decompressor
from serfd.protocol.wire.sealing import SEALING_OVERHEAD
from serfd.protocol.wire.swim_messages import (
    ACK,
    COMPRESS,
    ENCRYPT,
    ERR,
    HAS_LABEL,
    PING,
    PUSH_PULL,
    USER,
    Ack,
    NodeState,
    Ping,
    PushPullHead,
    StreamError,
    decode_ack,
    decode_node_state,
    decode_ping,
    decode_push_pull_head,
    decode_stream_error,
    decode_user_length,
)

STREAM_COMPRESS_MAX = 128 * 1024
"""Bytes of a body up to which it is compressed; for a longer one, compression in Python would stop
everything else for too long."""

SEALED_MAX = 20 << 20
"""Bytes of an encrypted message on a stream (spec/gossip 3.4)."""

UNPACKED_MAX = 40 << 20
"""Bytes of a compressed stream after decompression (spec/gossip 4.3)."""

READ_MAX = 64 * 1024
"""Bytes of content that one `read` works on, approximately."""

_STATE_WORK = 128
"""Bytes of work that one node state counts as; one `read` returns about 500 of them."""

_COMPRESSED_STEP = 512
"""Compressed bytes that are decompressed at a time; even a bomb makes at most 700 kB of them."""

_SEALED_LENGTH_SIZE = 4
_SEALED_HEADER_SIZE = 1 + _SEALED_LENGTH_SIZE
"""Bytes in front of an encrypted message: the type byte and the length."""


class EnvelopeError(WireError):
    """A request could not be opened. The message is sent to the peer in an err answer.

    Other faults close a stream without an answer (spec/gossip 4.1).
    """


class UserStream(NamedTuple):
    """A message of the layer above that arrived on a stream."""

    payload: bytes


class UserState(NamedTuple):
    """The layer above's part of a push/pull. It ends the push/pull, even if it is empty."""

    payload: bytes


StreamItem: TypeAlias = Ping | Ack | StreamError | UserStream | PushPullHead | NodeState | UserState
"""What a stream can carry. A push/pull is a head, its node states, and a user state."""

_Slice: TypeAlias = tuple[list[StreamItem], int]
"""Items, and the work that they took, in bytes; 0 if there is nothing to do until more arrives."""


class StreamReader:
    """Reads what one side of a stream sends, in pieces of any size."""

    __slots__ = ("_arrived", "_fed", "_label", "_slices", "_taken", "pending")

    def __init__(self, envelope: Envelope, *, accepting: bool) -> None:
        """`accepting`: whether the peer opened the stream, so that it starts with the label."""
        self.pending = False
        """Whether `read` may find more in what has been fed."""
        self._fed = 0
        # Bytes read so far, after decompression.
        self._taken = 0
        self._arrived = bytearray()
        self._label = bytearray(envelope.label)
        # The generators have no reference to this reader: a cycle would keep the bytes of a closed
        # stream in memory until the next garbage collection.
        pieces = _decompressed(_opened(self._arrived, self._label, envelope, accepting=accepting))
        self._slices = _contents(pieces)

    def feed(self, data: bytes) -> None:
        """Add bytes that arrived; call `read` until the reader is no longer `pending`."""
        self._arrived += data
        self._fed += len(data)
        self.pending = True

    @property
    def size(self) -> int:
        """Bytes that the reader may hold: those that arrived, or those after decompression."""
        return max(self._fed, self._taken)

    @property
    def label(self) -> bytes:
        """The label of the side that has opened the stream, with which both sides encrypt."""
        return bytes(self._label)

    def read(self) -> list[StreamItem]:
        """Work on about `READ_MAX` bytes and return the items in them, in order.

        Raises EnvelopeError if the peer should be informed, WireError for any other fault. After
        that, and after the last item, everything that is fed is ignored.
        """
        self.pending = False
        items: list[StreamItem] = []
        room = READ_MAX
        for found, work in self._slices:
            items += found
            self._taken += work
            room -= work
            if not work or room <= 0:
                self.pending = work > 0
                return items
        self._arrived.clear()
        return items


def _opened(
    arrived: bytearray, label: bytearray, envelope: Envelope, *, accepting: bool
) -> Iterator[bytes]:
    """Remove label and encryption (spec/gossip 3.4, 3.5). An accepted label is put into `label`."""
    yield from _until(arrived, 1)
    if accepting:
        found = b""
        if arrived[0] == HAS_LABEL:
            start = LABEL_OVERHEAD
            yield from _until(arrived, start)
            yield from _until(arrived, start + arrived[1])
            found = bytes(arrived[start : start + arrived[1]])
            if not found:
                raise WireError("a stream with an empty label")
            del arrived[: start + len(found)]
        if found != envelope.label and envelope.verify_label:
            raise WireError(f"a stream with the label {found!r}, expected {envelope.label!r}")
        label[:] = found
        yield from _until(arrived, 1)

    keyring = envelope.keyring
    if arrived[0] != ENCRYPT:
        if keyring and envelope.verify_incoming:
            raise EnvelopeError("encryption is configured but remote state is not encrypted")
        while True:
            piece = bytes(arrived[:READ_MAX])
            del arrived[:READ_MAX]
            yield piece

    if not keyring:
        raise EnvelopeError("remote state is encrypted and encryption is not configured")
    yield from _until(arrived, _SEALED_HEADER_SIZE)
    header = bytes(arrived[:_SEALED_HEADER_SIZE])
    size = int.from_bytes(header[1:], "big")
    if size > SEALED_MAX:
        raise EnvelopeError(
            f"remote node state of {size} bytes is larger than limit ({SEALED_MAX})"
        )
    end = _SEALED_HEADER_SIZE + size
    yield from _until(arrived, end)
    with _reported_to_peer():
        try:
            opened = keyring.open(
                bytes(arrived[_SEALED_HEADER_SIZE:end]), associated=header + label
            )
        except WireError:
            if accepting or not label:
                raise
            # Agents from before labels answer without one, which looks like a wrong key.
            keyring.open(bytes(arrived[_SEALED_HEADER_SIZE:end]), associated=header)
            raise WireError(f"an answer without a label, expected {envelope.label!r}") from None
    arrived.clear()
    for start in range(0, len(opened), READ_MAX):
        yield opened[start : start + READ_MAX]


def _until(arrived: bytearray, size: int) -> Iterator[bytes]:
    while len(arrived) < size:
        yield b""


def _decompressed(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """Undo one compression, if there is one (spec/gossip 3.2)."""
    head = b""
    found = None
    while found is None:
        piece = next(pieces, None)
        if piece is None:
            raise EnvelopeError("a message that ends too early")
        head += piece
        if head and head[0] != COMPRESS:
            yield head
            yield from pieces
            return
        if piece:
            with _reported_to_peer():
                found = find_raw(head[1:], b"Buf", "compress")
        else:
            yield b""

    fields, start, left = found
    with _reported_to_peer():
        check_algorithm(u8(fields, "compress", b"Algo"))
    decompressor = Decompressor(UNPACKED_MAX)
    for arrived in chain([head[1 + start :]], pieces):
        data = arrived[:left]
        left -= len(data)
        result = bytearray()
        for step in range(0, len(data), _COMPRESSED_STEP):
            with _reported_to_peer():
                result += decompressor.feed(data[step : step + _COMPRESSED_STEP])
            if len(result) >= READ_MAX:
                yield bytes(result)
                result.clear()
        if result:
            yield bytes(result)
        if decompressor.finished:
            return
        if not left:
            break
        if not data:
            yield b""
    raise EnvelopeError("compressed data without an end code")


@contextmanager
def _reported_to_peer() -> Iterator[None]:
    """Turn faults into errors that are sent to the peer."""
    try:
        yield
    except WireError as error:
        raise EnvelopeError(str(error)) from error


def _contents(pieces: Iterator[bytes]) -> Iterator[_Slice]:
    """Read the only message on the stream (spec/gossip 4.2)."""
    first = yield from _next_piece(pieces)
    kind = first[0]
    if kind not in (PING, ACK, ERR, USER, PUSH_PULL):
        raise WireError(f"message type {kind} has no place on a stream")
    values = ValueCutter("stream")
    values.feed(first[1:])
    (head,) = yield from _next_values(values, pieces, 1)
    if kind == PING:
        yield [decode_ping(head)], 0
    elif kind == ACK:
        yield [decode_ack(head)], 0
    elif kind == ERR:
        yield [decode_stream_error(head)], 0
    elif kind == USER:
        message = yield from _next_bytes(values.rest(), pieces, decode_user_length(head))
        yield [UserStream(message)], 0
    else:
        push_pull = decode_push_pull_head(head)
        yield [push_pull], 1
        left = push_pull.nodes
        while left:
            states = yield from _next_values(values, pieces, min(left, READ_MAX // _STATE_WORK))
            left -= len(states)
            yield [decode_node_state(state) for state in states], len(states) * _STATE_WORK
        user_state = yield from _next_bytes(values.rest(), pieces, push_pull.user_state_len)
        yield [UserState(user_state)], 0


def _next_piece(pieces: Iterator[bytes]) -> Generator[_Slice, None, bytes]:
    """The next piece that is not empty."""
    for piece in pieces:
        yield [], len(piece)
        if piece:
            return piece
    raise WireError("a message that ends too early")


def _next_values(
    values: ValueCutter, pieces: Iterator[bytes], count: int
) -> Generator[_Slice, None, list[bytes]]:
    """The next values: at least one, at most `count`."""
    while not (cut := values.take(count)):
        values.feed((yield from _next_piece(pieces)))
    return cut


def _next_bytes(start: bytes, pieces: Iterator[bytes], size: int) -> Generator[_Slice, None, bytes]:
    """The next `size` bytes, of which `start` has arrived already."""
    held = bytearray(start[:size])
    while len(held) < size:
        held += yield from _next_piece(pieces)
    return bytes(held[:size])


def seal_stream(
    body: bytes,
    envelope: Envelope,
    *,
    calling: bool,
    nonce: NonceSource,
    key: bytes | None = None,
    label: bytes | None = None,
) -> bytes:
    """Wrap a message for a stream: encrypted and labelled, as `envelope` requires.

    Only the `calling` side writes the label, but both encrypt with it (spec/gossip 3.5). `key`: the
    key of the keyring that encrypts, instead of the primary. `label`: the caller's, if it may
    differ from this node's. Only a long state gains from compression, and `OwnState` sees to that.
    """
    data = body
    if envelope.seals:
        length = (len(data) + SEALING_OVERHEAD).to_bytes(_SEALED_LENGTH_SIZE, "big")
        header = bytes((ENCRYPT,)) + length
        associated = header + (envelope.label if label is None else label)
        data = header + envelope.keyring.seal(data, associated=associated, nonce=nonce(), key=key)
    return envelope.label_header + data if calling else data

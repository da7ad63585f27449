"""What wraps both packets and streams: label, encryption, compression (spec/gossip 3)."""

from msgspec import Struct, field

from serfd.base.errors import WireError
from serfd.config.value_checks import LABEL_SIZE_MAX
from serfd.protocol.wire import lzw
from serfd.protocol.wire.gomsgpack import pack, raw, u8, unpack
from serfd.protocol.wire.sealing import SEALING_OVERHEAD, Keyring
from serfd.protocol.wire.swim_messages import COMPRESS, HAS_LABEL

LABEL_OVERHEAD = 2
"""Bytes in front of a label: the type byte and the length."""

_LZW = 0
"""The number of the only compression algorithm."""
_COMPRESS_HEAD = bytes((COMPRESS,))


class Envelope(Struct, frozen=True, kw_only=True):
    """How this node wraps what it sends, and what it expects of others."""

    label: bytes = b""
    """At most `LABEL_SIZE_MAX` bytes. Input with another label is dropped. Serf itself sets no
    label."""
    verify_label: bool = True
    """False accepts input with any label, or none. A key still authenticates the sender's label."""
    keyring: Keyring = field(default_factory=Keyring)
    """Keys may be added and removed at any time. Encryption is on while there are any."""
    compress: bool = True
    """Whether to compress what is sent. What is received may be compressed in any case."""
    verify_incoming: bool = True
    """False accepts messages that are not encrypted although there are keys."""
    verify_outgoing: bool = True
    """False sends messages without encryption although there are keys."""

    def __post_init__(self) -> None:
        """Check the length of the label."""
        assert len(self.label) <= LABEL_SIZE_MAX

    @property
    def label_header(self) -> bytes:
        """What precedes packets and requests; nothing if there is no label (spec/gossip 3.5)."""
        return bytes((HAS_LABEL, len(self.label))) + self.label if self.label else b""

    @property
    def seals(self) -> bool:
        """Whether what is sent now is encrypted."""
        return self.verify_outgoing and self.keyring.has_keys

    @property
    def overhead(self) -> int:
        """Bytes to keep free in each packet for label and encryption (spec/gossip 8.1, 8.3)."""
        label = LABEL_OVERHEAD + len(self.label) if self.label else 0
        return label + (SEALING_OVERHEAD if self.seals else 0)


def compressed(message: bytes) -> bytes:
    """A compress message that contains `message`; it can be longer (spec/gossip 3.2)."""
    return _COMPRESS_HEAD + pack({"Algo": _LZW, "Buf": lzw.compress(message)})


def decompressed(message: bytes, *, limit: int) -> bytes:
    """The content of a compress message. Raises WireError, also if it has over `limit` bytes."""
    assert message[0] == COMPRESS
    fields = unpack(message[1:], "compress")
    check_algorithm(u8(fields, "compress", b"Algo"))
    return lzw.decompress(raw(fields, "compress", b"Buf"), limit=limit)


def check_algorithm(number: int) -> None:
    """Raise WireError for any compression but LZW."""
    if number != _LZW:
        raise WireError(f"compress: unknown algorithm {number}")

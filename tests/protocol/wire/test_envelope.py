"""What packets and streams share: label, overhead, compression."""

import pytest

from serfd.base.errors import WireError
from serfd.protocol.wire import lzw
from serfd.protocol.wire.envelope import Envelope, compressed, decompressed
from serfd.protocol.wire.gomsgpack import pack
from serfd.protocol.wire.sealing import Keyring

KEY = b"k" * 16


@pytest.mark.parametrize(
    ("envelope", "overhead"),
    [
        (Envelope(), 0),
        (Envelope(label=b"blue"), 6),
        (Envelope(keyring=Keyring([KEY])), 29),
        (Envelope(label=b"blue", keyring=Keyring([KEY])), 35),
        (Envelope(keyring=Keyring([KEY]), verify_outgoing=False), 0),
    ],
)
def test_the_overhead_is_the_bytes_of_label_and_encryption(
    envelope: Envelope, overhead: int
) -> None:
    assert envelope.overhead == overhead


def test_a_key_that_is_added_later_turns_encryption_on() -> None:
    envelope = Envelope()
    before = envelope.seals
    envelope.keyring.add(KEY)
    assert (before, envelope.seals) == (False, True)
    assert envelope.overhead == 29


def test_each_envelope_has_its_own_keyring() -> None:
    assert Envelope().keyring is not Envelope().keyring


def test_the_label_header_contains_the_length() -> None:
    assert Envelope().label_header == b""
    assert Envelope(label=b"blue").label_header == b"\xf4\x04blue"
    with pytest.raises(AssertionError):
        Envelope(label=b"x" * 256)


def test_a_compress_message_is_a_map_with_the_compressed_bytes() -> None:
    message = compressed(b"aaaaaaaaaa")
    assert message == b"\x09" + pack({"Algo": 0, "Buf": lzw.compress(b"aaaaaaaaaa")})
    assert decompressed(message, limit=10) == b"aaaaaaaaaa"


@pytest.mark.parametrize(
    ("fields", "fault"),
    [
        ({"Algo": 1, "Buf": lzw.compress(b"a")}, "compress: unknown algorithm 1"),
        ({"Algo": "lzw"}, "compress: Algo is 'lzw', expected an unsigned 8 bit number"),
        ({"Buf": 5}, "compress: Buf is 5, expected bytes"),
        ({}, "compressed data without an end code"),
        ({"Buf": lzw.compress(b"a" * 11)}, "compressed data of more than 10 bytes"),
    ],
)
def test_an_invalid_compress_message_raises_a_wire_error(
    fields: dict[str, object], fault: str
) -> None:
    with pytest.raises(WireError) as caught:
        decompressed(b"\x09" + pack(fields), limit=10)
    assert str(caught.value) == fault

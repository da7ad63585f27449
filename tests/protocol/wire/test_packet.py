"""The envelope of a packet. test_golden.py compares packets with those of real agents."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from zlib import crc32

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from serfd.base.errors import WireError
from serfd.protocol.wire.envelope import Envelope, compressed
from serfd.protocol.wire.packet import MESSAGES_MAX, UNPACKED_MAX, PacketCodec
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.swim_messages import Ack, Alive, Message, Nack, Ping, Suspect, User, encode

Peak = Callable[[int], AbstractContextManager[None]]

KEY = b"k" * 16
OTHER_KEY = b"o" * 32
PLAIN = Envelope(compress=False)


def nonce() -> bytes:
    return b"n" * 12


def alive(number: int) -> Alive:
    return Alive(1, f"node-{number}", b"\x0a\0\0\1", 7946, b"\xff\x80", b"\1\5\2\2\5\5")


def compound(*parts: bytes) -> bytes:
    lengths = b"".join(len(part).to_bytes(2, "big") for part in parts)
    return bytes((7, len(parts))) + lengths + b"".join(parts)


ENVELOPES = {
    "plain": PLAIN,
    "compressing": Envelope(),
    "labelled": Envelope(label=b"blue", compress=False),
    "sealing": Envelope(keyring=Keyring([KEY, OTHER_KEY]), compress=False),
    "everything": Envelope(label=b"blue", keyring=Keyring([KEY])),
}


@pytest.mark.parametrize("envelope", ENVELOPES.values(), ids=ENVELOPES.keys())
@pytest.mark.parametrize("crc", [True, False], ids=["crc", "no crc"])
@pytest.mark.parametrize("count", [1, 2, 127])
def test_a_sealed_packet_opens_to_its_messages(
    envelope: Envelope, count: int, *, crc: bool
) -> None:
    messages: list[Message] = [alive(number) for number in range(count)]
    codec = PacketCodec(envelope)
    data = codec.seal([encode(message) for message in messages], crc=crc, nonce=nonce)
    assert codec.open(data) == (messages, [])


def test_a_single_message_has_no_compound_around_it() -> None:
    ping = encode(Ping(1, "a"))
    assert PacketCodec(Envelope()).seal([ping], crc=False, nonce=nonce) == ping
    assert PacketCodec(PLAIN).open(ping) == ([Ping(1, "a")], [])


def test_the_layers_are_label_encryption_checksum_compound() -> None:
    parts = [encode(alive(number)) for number in range(10)]
    envelope = Envelope(label=b"blue", keyring=Keyring([KEY]))
    data = PacketCodec(envelope).seal(parts, crc=True, nonce=nonce)
    assert data.startswith(b"\xf4\x04blue")
    inner = envelope.keyring.open(data[6:], associated=b"blue")
    assert inner[0] == 12
    assert inner[1:5] == crc32(inner[5:]).to_bytes(4, "big")
    assert inner[5:] == compound(*parts)


def test_a_key_authenticates_a_label_that_is_not_verified() -> None:
    keyring = Keyring([KEY])
    sender = PacketCodec(Envelope(label=b"blue", keyring=keyring))
    data = sender.seal([encode(alive(1))], crc=False, nonce=nonce)
    receiver = PacketCodec(Envelope(verify_label=False, keyring=keyring))
    assert receiver.open(data) == ([alive(1)], [])
    for altered in data.replace(b"blue", b"pink"), data[6:]:
        with pytest.raises(WireError):
            receiver.open(altered)


def test_messages_that_crash_old_peers_are_never_sent() -> None:
    codec = PacketCodec(PLAIN)
    for messages in ([], [b""], [b"\x08", b""], [b"\x08"] * 128):
        with pytest.raises(AssertionError):
            codec.seal(messages, crc=False, nonce=nonce)


def test_packets_are_encrypted_as_soon_as_the_keyring_has_a_key() -> None:
    keyring = Keyring()
    codec = PacketCodec(Envelope(keyring=keyring))
    ping = encode(Ping(1, "a"))
    assert codec.seal([ping], crc=False, nonce=nonce) == ping
    keyring.add(KEY)
    sealed = codec.seal([ping], crc=False, nonce=nonce)
    assert sealed == keyring.seal(ping, associated=b"", nonce=nonce())
    assert codec.open(sealed) == ([Ping(1, "a")], [])
    with pytest.raises(WireError):
        codec.open(ping)


def test_without_verify_incoming_plain_and_encrypted_packets_are_accepted() -> None:
    codec = PacketCodec(Envelope(keyring=Keyring([KEY]), verify_incoming=False))
    ping = encode(Ping(1, "a"))
    assert codec.open(ping) == ([Ping(1, "a")], [])
    assert codec.open(codec.seal([ping], crc=False, nonce=nonce)) == ([Ping(1, "a")], [])


def test_without_verify_outgoing_packets_are_not_encrypted() -> None:
    codec = PacketCodec(Envelope(keyring=Keyring([KEY]), verify_outgoing=False))
    ping = encode(Ping(1, "a"))
    assert codec.seal([ping], crc=False, nonce=nonce) == ping


SEALED = Keyring([OTHER_KEY]).seal(encode(Ping(1, "a")), associated=b"", nonce=nonce())
NACK = encode(Nack(1))


@pytest.mark.parametrize(
    ("envelope", "data", "fault"),
    [
        (PLAIN, b"", "an empty message"),
        (PLAIN, b"\x0d\x80", "message type 13 has no place in a packet"),
        (PLAIN, b"\x00\xc1", "ping: not msgpack"),
        (PLAIN, SEALED, "ping: not msgpack|indirect ping: "),
        (PLAIN, b"\x0c\x00\x00\x00\x00\x0b\x80", "wrong checksum 00000000, expected [0-9a-f]{8}"),
        (PLAIN, b"\x0c\x00\x00\x00\x00", "an empty message"),
        (PLAIN, b"\x0c\x00\x00\x00", "message type 12 has no place in a packet"),
        (PLAIN, b"\x07", "a compound cut short in its lengths"),
        (PLAIN, b"\x07\x02\x00\x01\x00", "a compound cut short in its lengths"),
        (PLAIN, b"\x07\x01\x00\x03\x0b\x80", "a compound cut short in part 1 of 1"),
        (PLAIN, compound(b"\x0c\x00\x00\x00\x00\x0b\x80"), "message type 12 has no place"),
        (PLAIN, compound(b""), "an empty message"),
        (PLAIN, b"\x09\x80", "compressed data without an end code"),
        (PLAIN, compressed(b""), "an empty message"),
        (PLAIN, b"\xf4\x04blue" + NACK, "a packet with the label b'blue', expected b''"),
        (PLAIN, b"\xf4", "a packet without a complete label, expected b''"),
        (ENVELOPES["labelled"], NACK, "a packet without a complete label, expected b'blue'"),
        (ENVELOPES["labelled"], b"", "a packet without a complete label, expected b'blue'"),
        (ENVELOPES["labelled"], b"\xf4\x00" + NACK, "without a complete label"),
        (ENVELOPES["labelled"], b"\xf4\x04bl", "without a complete label"),
        (ENVELOPES["labelled"], b"\xf4\x03red" + NACK, "label b'red', expected b'blue'"),
        (
            ENVELOPES["everything"],
            b"\xf4\x04blue" + NACK,
            "not an encrypted message of version 0 or 1",
        ),
        (ENVELOPES["everything"], b"\xf4\x04blue" + SEALED, "no installed keys could decrypt"),
    ],
    ids=lambda value: repr(value)[:24] if isinstance(value, bytes) else "",
)
def test_an_unusable_packet_raises_a_wire_error(
    envelope: Envelope, data: bytes, fault: str
) -> None:
    with pytest.raises(WireError, match=fault):
        PacketCodec(envelope).open(data)


def test_a_compound_without_parts_has_no_messages() -> None:
    assert PacketCodec(PLAIN).open(b"\x07\x00") == ([], [])


def test_a_fault_in_one_part_loses_only_that_part() -> None:
    data = compound(NACK, b"\x00\xc1", b"", b"\x0c\x00", encode(Nack(2)))
    messages, faults = PacketCodec(PLAIN).open(data)
    assert messages == [Nack(1), Nack(2)]
    assert [str(fault) for fault in faults] == [
        "ping: not msgpack, or not a map",
        "an empty message",
        "message type 12 has no place in a packet",
    ]


def test_a_part_that_is_too_long_loses_the_later_parts_too() -> None:
    size = len(NACK).to_bytes(2, "big")
    data = b"\x07\x03" + size + b"\x00\xff" + size + NACK + NACK + NACK
    messages, faults = PacketCodec(PLAIN).open(data)
    assert messages == [Nack(1)]
    assert [str(fault) for fault in faults] == ["a compound cut short in part 2 of 3"]


def test_compounds_and_compressions_nest() -> None:
    inner = compound(encode(Ack(1)), compressed(compound(encode(Ack(2)), encode(Ack(3)))))
    data = compound(compressed(inner), encode(User(b"x")))
    assert PacketCodec(PLAIN).open(data) == ([Ack(1), Ack(2), Ack(3), User(b"x")], [])


def test_a_packet_may_contain_255_parts_as_from_old_senders() -> None:
    messages, faults = PacketCodec(PLAIN).open(compound(*[NACK] * 255))
    assert len(messages) == 255
    assert faults == []


messages = st.lists(
    st.integers(0, 2**32 - 1).map(lambda seq: Ping(seq, "node"))
    | st.builds(Suspect, st.integers(0, 9), st.text(max_size=9), st.text(max_size=9))
    | st.builds(User, st.binary(max_size=40)),
    min_size=1,
    max_size=6,
)


@given(messages, st.sampled_from(sorted(ENVELOPES)), st.booleans())
def test_a_packet_of_any_messages_opens_to_the_same_messages(
    messages: list[Message], name: str, crc: bool
) -> None:
    codec = PacketCodec(ENVELOPES[name])
    data = codec.seal([encode(message) for message in messages], crc=crc, nonce=nonce)
    assert codec.open(data) == (messages, [])


@given(
    st.binary(max_size=100),
    messages,
    st.sampled_from(sorted(ENVELOPES)),
    st.integers(0, 200),
    st.binary(max_size=3),
)
def test_opening_arbitrary_or_damaged_packets_raises_only_wire_errors(
    noise: bytes, messages: list[Message], name: str, place: int, change: bytes
) -> None:
    envelope = ENVELOPES[name]
    codec = PacketCodec(envelope)
    parts = [encode(message) for message in messages]
    data = codec.seal(parts, crc=False, nonce=nonce)
    broken = data[:place] + change + data[place + 1 :]
    # From a hostile peer that has the key, with arbitrary content.
    inside = compound(*parts)
    hostile = inside[:place] + change + inside[place + 1 :]
    packets = [broken]
    for one in (noise, b"\x07" + noise, b"\x09" + noise, hostile, compressed(hostile)):
        if envelope.keyring and one:
            one = envelope.keyring.seal(one, associated=envelope.label, nonce=nonce())
        packets.append(envelope.label_header + one)
    for one in packets:
        try:
            codec.open(one)
        except WireError:
            continue


@pytest.mark.slow
def test_a_damaged_message_does_not_affect_others_in_its_packet() -> None:
    accepted = 0

    @settings(max_examples=150, deadline=None)
    @given(messages, st.sampled_from(sorted(ENVELOPES)), st.integers(1, 60), st.integers(0, 255))
    def check(others: list[Message], name: str, place: int, byte: int) -> None:
        nonlocal accepted
        codec = PacketCodec(ENVELOPES[name])
        valid = encode(alive(1))
        damaged = valid[:place] + bytes((byte,)) + valid[place + 1 :]
        parts = [damaged, NACK, *map(encode, others)]
        opened, faults = codec.open(codec.seal(parts, crc=False, nonce=nonce))
        assert opened[1 - len(faults) :] == [Nack(1), *others]
        assert len(faults) <= 1
        accepted += not faults

    check()
    assert accepted > 30


def nested(depth: int, inside: bytes) -> bytes:
    for _ in range(depth):
        inside = compound(inside)
    return inside


def test_envelopes_nested_too_deep_are_rejected(peak_below: Peak) -> None:
    assert PacketCodec(PLAIN).open(nested(8, NACK)) == ([Nack(1)], [])
    with peak_below(1 << 20), pytest.raises(WireError, match="nested more than 8 deep"):
        PacketCodec(PLAIN).open(nested(1000, NACK))


@pytest.mark.slow
def test_a_compression_bomb_is_rejected(peak_below: Peak) -> None:
    bomb = compressed(bytes(4 << 20))
    assert len(bomb) < 6000
    with (
        peak_below(3 << 20),
        pytest.raises(WireError, match="compressed data of more than 65536 bytes"),
    ):
        PacketCodec(PLAIN).open(bomb)


def test_several_compressed_parts_share_one_limit(peak_below: Peak) -> None:
    part = compressed(encode(User(bytes(UNPACKED_MAX // 3))))
    with peak_below(3 << 20):
        messages, faults = PacketCodec(PLAIN).open(compound(*[part] * 10))
    assert len(messages) == 2
    assert len(faults) == 8


def test_a_packet_of_very_many_messages_is_cut_off(peak_below: Peak) -> None:
    inner = compound(*[NACK] * 255)
    data = compound(*[inner] * 20)
    with peak_below(1 << 20):
        messages, faults = PacketCodec(PLAIN).open(data)
    assert len(messages) == MESSAGES_MAX
    assert {str(fault) for fault in faults} == {"more than 1024 messages in a packet"}


def test_a_packet_of_very_many_faults_is_cut_off_too() -> None:
    data = compound(*[compound(*[b"\x0d"] * 255)] * 20, NACK)
    with pytest.raises(WireError, match="message type 13"):
        PacketCodec(PLAIN).open(data)


@pytest.mark.parametrize(
    "body",
    [b"\xdd\xff\xff\xff\xff", b"\x91" * 60_000, b"\x81\xa1A" * 20_000, b"\xdf\xff\xff\xff\xff"],
    ids=lambda body: body[:4].hex(),
)
@pytest.mark.parametrize("kind", [0, 2, 4, 9])
def test_msgpack_bombs_use_little_memory(kind: int, body: bytes, peak_below: Peak) -> None:
    with peak_below(1 << 20), pytest.raises(WireError):
        PacketCodec(PLAIN).open(bytes((kind,)) + body)

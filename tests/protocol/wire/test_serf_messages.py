"""Messages of the Serf layer. test_golden.py compares them with those of real agents."""

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from serfd.base.errors import WireError
from serfd.protocol.wire.gomsgpack import LTIME_MAX, pack
from serfd.protocol.wire.push_pull_state import PushPullState
from serfd.protocol.wire.serf_messages import (
    ConflictMember,
    ConflictResponse,
    JoinIntent,
    KeyRequest,
    KeyResponse,
    LeaveIntent,
    QueryMessage,
    QueryResponse,
    Relay,
    SerfMessage,
    UserEventMessage,
    decode,
    decode_tags,
    encode,
    encode_tags,
)

names = st.binary(max_size=40).map(lambda name: name.decode("utf-8", "surrogateescape"))
raws = st.binary(max_size=40)
u8 = st.integers(0, 2**8 - 1)
u16 = st.integers(0, 2**16 - 1)
u32 = st.integers(0, 2**32 - 1)
ltimes = st.integers(0, LTIME_MAX)
tags = st.dictionaries(names, names, max_size=4)

# Each event has its own slot: of two in one slot, only the second would be written.
events = st.dictionaries(
    st.integers(0, 511), st.lists(st.tuples(names, raws), max_size=2), max_size=4
).map(lambda slots: sorted(slots.items()))

messages = st.one_of(
    st.builds(LeaveIntent, ltimes, names, st.booleans()),
    st.builds(JoinIntent, ltimes, names),
    st.builds(
        PushPullState,
        ltimes,
        st.dictionaries(names, ltimes, max_size=4),
        st.lists(names, max_size=3),
        ltimes,
        events,
        ltimes,
    ),
    st.builds(UserEventMessage, ltimes, names, raws, st.booleans()),
    st.builds(
        QueryMessage,
        ltimes,
        u32,
        raws,
        u16,
        names,
        st.lists(raws, max_size=3).map(tuple),
        u32,
        u8,
        st.integers(-(2**63), 2**63 - 1),
        names,
        raws,
    ),
    st.builds(QueryResponse, ltimes, u32, names, u32, raws),
    st.builds(
        ConflictResponse,
        st.none()
        | st.builds(
            ConflictMember,
            names,
            raws,
            u16,
            tags,
            st.integers(0, 4),
            st.binary(min_size=6, max_size=6),
        ),
    ),
    st.builds(KeyRequest, raws),
    st.builds(KeyResponse, st.booleans(), names, st.lists(names, max_size=3), names),
    st.builds(Relay, raws, u16, names, raws),
)


@given(messages)
def test_an_encoded_message_decodes_to_the_same_message(message: SerfMessage) -> None:
    again = decode(encode(message))
    assert again == message
    assert type(again) is type(message)


@given(messages)
def test_fields_are_encoded_in_the_order_of_their_names(message: SerfMessage) -> None:
    unpacker = msgpack.Unpacker(raw=True)
    unpacker.feed(encode(message)[1:])
    keys = list(unpacker.unpack() or ())
    assert keys == sorted(keys)


@pytest.mark.parametrize(
    ("number", "message"),
    [
        (0, LeaveIntent(0, "", prune=False)),
        (1, JoinIntent(0, "")),
        (2, PushPullState(0, {}, [], 0, [], 0)),
        (3, UserEventMessage(0, "", b"", coalesce=False)),
        (4, QueryMessage(0, 0, b"", 0, "", (), 0, 0, 0, "", b"")),
        (5, QueryResponse(0, 0, "", 0, b"")),
        (6, ConflictResponse(ConflictMember("", b"", 0, {}, 0, bytes(6)))),
        (7, KeyRequest(b"")),
        (8, KeyResponse(False, "", [], "")),
        (9, Relay(b"", 0, "", b"")),
    ],
)
def test_missing_fields_are_zero(number: int, message: SerfMessage) -> None:
    assert decode(bytes((number, 0x80))) == message


@pytest.mark.parametrize(
    ("data", "fault"),
    [
        (b"", "an empty Serf message"),
        (b"\x0a\x80", "unknown Serf message type 10"),
        (b"\xff\x80", "unknown Serf message type 255"),
        (b"\x00", "leave intent: not msgpack, or not a map"),
        (b"\x00" + pack({"Prune": 1}), "leave intent: Prune is 1, expected true or false"),
        (b"\x01" + pack({"Node": 1}), "join intent: Node is 1, expected a string"),
        (b"\x03" + pack({"Name": 1}), "user event: Name is 1, expected a string"),
        (
            b"\x04" + pack({"RelayFactor": 256}),
            "query: RelayFactor is 256, expected an unsigned 8 bit number",
        ),
        (b"\x04" + pack({"Filters": b"x"}), "query: Filters is 'x', expected a list"),
        (
            b"\x05" + pack({"ID": -1}),
            "query response: ID is -1, expected an unsigned 32 bit number",
        ),
        (b"\x06" + pack({"Tags": 1}), "conflict response: Tags is not a map"),
        (b"\x06" + pack({"Tags": {"a": 1}}), "conflict response: a is 1, expected a string"),
        (b"\x07" + pack({"Key": 1}), "key request: Key is 1, expected bytes"),
        (b"\x08" + pack({"Keys": [1]}), "key response: Keys is 1, expected raws only"),
        (b"\x09" + pack({"DestAddr": 1}), "relay: DestAddr is not a map"),
        (
            b"\x09" + pack({"DestAddr": {"Port": -1}}),
            "relay: Port is -1, expected an unsigned 16 bit number",
        ),
    ],
    ids=lambda value: repr(value)[:40],
)
def test_an_invalid_message_raises_a_wire_error_that_names_the_fault(
    data: bytes, fault: str
) -> None:
    with pytest.raises(WireError) as caught:
        decode(data)
    assert str(caught.value) == fault


@pytest.mark.parametrize("number", [0, 1, 2, 3, 4, 5])
def test_a_lamport_time_that_would_wrap_a_clock_is_rejected(number: int) -> None:
    head = bytes((number,))
    highest = decode(head + pack({"LTime": LTIME_MAX}))
    assert highest[0] == LTIME_MAX
    with pytest.raises(WireError, match="LTime is 18446744073709551615, expected at most"):
        decode(head + pack({"LTime": LTIME_MAX + 1}))


def test_a_leave_does_not_prune_unless_it_says_so() -> None:
    assert decode(encode(LeaveIntent(5, "n2"))) == LeaveIntent(5, "n2", prune=False)


def test_a_relayed_message_is_passed_on_unchanged() -> None:
    relay = Relay(b"1234", 7946, "a", b"\x05\x80 whatever")
    assert encode(relay).endswith(b"\x05\x80 whatever")
    assert decode(encode(relay)) == relay


@pytest.mark.parametrize(
    ("tags", "protocol", "meta"),
    [
        ({}, 5, b"\xff\x80"),
        ({"role": "web", "dc": "é"}, 5, b"\xff\x82\xa2dc\xa2\xc3\xa9\xa4role\xa3web"),
        ({"role": "web", "dc": "east"}, 3, b"\xff\x82\xa2dc\xa4east\xa4role\xa3web"),
        ({"role": "web", "dc": "east"}, 2, b"web"),
        ({"role": "\udcfe"}, 2, b"\xfe"),
        ({}, 2, b""),
    ],
)
def test_tags_are_encoded_as_the_protocol_version_requires(
    tags: dict[str, str], protocol: int, meta: bytes
) -> None:
    assert encode_tags(tags, protocol=protocol) == meta


@given(tags)
def test_encoded_tags_decode_to_the_same_tags(tags: dict[str, str]) -> None:
    assert decode_tags(encode_tags(tags, protocol=5)) == tags


@pytest.mark.parametrize(
    ("meta", "tags"),
    [
        (b"", {"role": ""}),
        (b"web\xfe", {"role": "web\udcfe"}),
        (b"\xff", {}),
        (b"\xff\x81\xa1a", {}),
        (b"\xff\x81\xa1a\x01", {}),
        (b"\xff\x81\xa1a\xc0", {"a": ""}),
        (b"\xff\x91\x01", {}),
    ],
)
def test_any_metadata_decodes_to_tags(meta: bytes, tags: dict[str, str]) -> None:
    assert decode_tags(meta) == tags


def test_the_repr_of_a_message_shows_no_keys() -> None:
    secret = "c2VjcmV0IHNlY3JldCEhIQ=="
    assert repr(KeyRequest(b"secret secret!!!")) == "KeyRequest(<16 bytes>)"
    shown = repr(KeyResponse(True, "fine", [secret, secret], secret))
    assert shown == "KeyResponse(True, 'fine', <2 keys>)"


@given(messages.map(encode) | st.binary(max_size=80), st.integers(0, 80), st.binary(max_size=3))
def test_decoding_arbitrary_or_damaged_bytes_raises_only_wire_errors(
    data: bytes, place: int, noise: bytes
) -> None:
    for one in (data, data[:place] + noise + data[place + 1 :]):
        decode_tags(one)
        for number in range(10):
            try:
                decode(bytes((number,)) + one[1:])
            except WireError:
                continue


@pytest.mark.slow
def test_a_damaged_message_is_rejected_or_decodes_to_a_valid_one() -> None:
    accepted = 0

    @settings(max_examples=200, deadline=None)
    @given(messages.map(encode), st.integers(1, 80), st.integers(0, 255))
    def check(data: bytes, place: int, byte: int) -> None:
        nonlocal accepted
        try:
            message = decode(data[:place] + bytes((byte,)) + data[place + 1 :])
        except WireError:
            return
        assert decode(encode(message)) == message
        accepted += 1

    check()
    assert accepted > 50

from types import MappingProxyType

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from serfd.events import MemberEvent, MemberEventKind, Status, UserEvent
from serfd.rpc import messages
from serfd.rpc.messages import (
    I32,
    U64,
    BadRequest,
    Header,
    boolean,
    octets,
    read_body,
    read_header,
    string,
    string_map,
    strings,
)
from tests.rpc.cluster import member


@pytest.mark.parametrize(
    ("read", "given", "value"),
    [
        (string, "a", "a"),
        (string, b"a\xff", "a\udcff"),
        (string, None, ""),
        (octets, b"\0", b"\0"),
        (octets, "a\udcff", b"a\xff"),
        (octets, None, b""),
        (boolean, True, True),
        (boolean, None, False),
        (I32, -(2**31), -(2**31)),
        (I32, None, 0),
        (U64, 2**64 - 1, 2**64 - 1),
        (strings, ["a", b"b", None], ["a", "b", ""]),
        (strings, None, []),
        (string_map, {"a": "b", b"c": None}, {"a": "b", "c": ""}),
        (string_map, None, {}),
    ],
)
def test_a_value_is_read_as_the_type_of_its_field(read, given, value):
    assert read(given) == value
    assert type(read(given)) is type(value)


@pytest.mark.parametrize(
    ("read", "given", "error"),
    [
        (string, 5, "expected a string, found int"),
        (octets, [1], "expected bytes, found list"),
        (boolean, 1, "expected a bool, found int"),
        (I32, True, "expected an integer from -2147483648 to 2147483647, found bool"),
        (I32, 2**31, "expected an integer from -2147483648 to 2147483647, found int"),
        (I32, 1.0, "expected an integer from -2147483648 to 2147483647, found float"),
        (U64, -1, "expected an integer from 0 to 18446744073709551615, found int"),
        (strings, "a", "expected a list of strings, found str"),
        (strings, [["a"]], "expected a string, found list"),
        (string_map, ["a"], "expected a map of strings, found list"),
        (string_map, {1: "a"}, "expected a string, found int"),
        (string_map, {"a": {}}, "expected a string, found dict"),
    ],
)
def test_a_value_of_another_type_is_refused(read, given, error):
    with pytest.raises(BadRequest, match=f"^{error}$"):
        read(given)


FIELDS = (("Name", string), ("Coalesce", boolean), ("Seq", U64))


@pytest.mark.parametrize(
    ("body", "values"),
    [
        ({"Seq": 1, "Name": "a", "Coalesce": True}, ["a", True, 1]),
        ({"Name": "a", "Unknown": [1], "name": "b"}, ["a", False, 0]),
        ({}, ["", False, 0]),
        ({"Name": None}, ["", False, 0]),
        (["a", True, 1], ["a", True, 1]),
        (["a"], ["a", False, 0]),
        (["a", True, 1, "more"], ["a", True, 1]),
        ([], ["", False, 0]),
        (None, ["", False, 0]),
    ],
)
def test_a_body_is_a_map_or_the_list_of_its_fields(body, values):
    assert read_body(FIELDS, body) == values


@pytest.mark.parametrize(
    ("body", "error"),
    [
        ("text", "expected a map, found str"),
        (7, "expected a map, found int"),
        ({"Coalesce": 1}, "Coalesce: expected a bool, found int"),
        (["a", True, "b"], "Seq: expected an integer from 0 to 18446744073709551615, found str"),
    ],
)
def test_an_invalid_body_is_refused_with_the_name_of_the_field(body, error):
    with pytest.raises(BadRequest, match=f"^{error}$"):
        read_body(FIELDS, body)


@pytest.mark.parametrize(
    ("value", "header"),
    [
        ({"Command": "join", "Seq": 2}, Header("join", 2)),
        ({"Seq": 2}, Header("stats", 2)),
        ({"Command": "join"}, Header("join", 1)),
        ({"command": "join", "seq": 2}, Header("stats", 1)),
        ({"Command": None, "Seq": None}, Header("", 0)),
        (["join", 2], Header("join", 2)),
        (["join"], Header("join", 1)),
        ([], Header("stats", 1)),
        (["join", 2, "more"], Header("join", 2)),
    ],
)
def test_missing_fields_of_a_header_are_as_in_the_previous_one(value, header):
    assert read_header(value, Header("stats", 1)) == header


@pytest.mark.parametrize(
    "value", ["join", 1, None, {"Command": 1}, {"Seq": "1"}, {"Seq": -1}, {"Seq": True}]
)
def test_an_invalid_header_is_refused(value):
    with pytest.raises(BadRequest, match=r"^expected "):
        read_header(value, Header("stats", 1))


@pytest.mark.slow
@given(
    st.recursive(
        st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.text() | st.binary(),
        lambda inner: st.lists(inner) | st.dictionaries(st.text() | st.integers(0, 300), inner),
    )
)
def test_every_object_is_read_or_refused(value):
    for read in (lambda v: read_header(v, Header("", 0)), lambda v: read_body(FIELDS, v)):
        try:
            read(value)
        except BadRequest:
            continue


@given(st.text(), st.integers(0, 2**64 - 1))
def test_every_valid_header_and_body_is_read(text, number):
    for value in ({"Command": text, "Seq": number}, [text.encode(), number]):
        assert read_header(value, Header("", 0)) == Header(text, number)
        assert read_body((("Command", string), ("Seq", U64)), value) == [text, number]


def test_a_member_is_encoded_with_what_its_node_announced():
    strange = member("n\udcff", port=65535, status=Status.LEFT, addr=bytes(range(16)), tag="\udc80")
    packed = messages.PackedMembers([strange]).body
    assert msgpack.unpackb(packed, raw=True) == {
        b"Members": [
            {
                b"Addr": bytes(range(16)),
                b"DelegateCur": 5,
                b"DelegateMax": 5,
                b"DelegateMin": 2,
                b"Name": b"n\xff",
                b"Port": 65535,
                b"ProtocolCur": 2,
                b"ProtocolMax": 5,
                b"ProtocolMin": 1,
                b"Status": b"left",
                b"Tags": {b"tag": b"\x80"},
            }
        ]
    }
    assert messages.header(5).hex() == "82a54572726f72a0a353657105"


def test_tags_may_be_any_mapping():
    tags = MappingProxyType({"role": "web"})
    body = messages.PackedMembers([replace(member("n1"), tags=tags)]).body
    assert msgpack.unpackb(body)["Members"][0]["Tags"] == {"role": "web"}


@pytest.mark.parametrize(
    ("payload", "packed"), [(b"", "c0"), (b"\0", "c40100"), (b"ab", "c4026162")]
)
def test_an_empty_payload_is_encoded_as_nil(payload, packed):
    body = messages.event_body(UserEvent(200, "e", payload, coalesce=True))
    assert body.hex() == (
        "85a8436f616c65736365c3a54576656e74a475736572a54c54696d65ccc8a44e616d65a165a75061796c6f6164"
        + packed
    )


def test_an_event_of_members_lists_them_all():
    event = MemberEvent(MemberEventKind.REAP, (member("a"), member("b")))
    body = msgpack.unpackb(messages.event_body(event))
    assert body["Event"] == "member-reap"
    assert [m["Name"] for m in body["Members"]] == ["a", "b"]


@pytest.mark.parametrize("size", [31, 32, 255, 256])
def test_strings_are_encoded_in_the_shortest_form(size):
    prefix = {31: "bf", 32: "d920", 255: "d9ff", 256: "da0100"}[size]
    assert messages.log_body("x" * size).hex() == "81a34c6f67" + prefix + "78" * size

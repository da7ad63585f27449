"""Forms of messages. test_swim_messages.py and test_serf_messages.py test those in use."""

from typing import NamedTuple

import pytest

from serfd.base.errors import WireError
from serfd.protocol.wire.gomsgpack import pack, raw, string, u8
from serfd.protocol.wire.message_form import Field, Form, IfEmpty


class Note(NamedTuple):
    number: int
    name: str
    first: bytes
    last: bytes


FORM = Form(
    7,
    "note",
    Note,
    Field("Number", u8),
    Field("Name", string),
    Field("First", raw, IfEmpty.NIL),
    Field("Last", raw, IfEmpty.OMITTED),
)


@pytest.mark.parametrize(
    ("note", "fields"),
    [
        (Note(1, "a", b"b", b"c"), {"First": b"b", "Last": b"c", "Name": "a", "Number": 1}),
        (Note(0, "", b"", b""), {"First": None, "Name": "", "Number": 0}),
        (Note(0, "", b"", b"c"), {"First": None, "Last": b"c", "Name": "", "Number": 0}),
    ],
)
def test_fields_are_sorted_and_empty_ones_written_or_omitted(
    note: Note, fields: dict[str, object]
) -> None:
    assert FORM.encode(note) == b"\x07" + pack(fields)
    assert FORM.decode(pack(fields)) == note


def test_a_form_without_a_number_has_no_type_byte() -> None:
    class One(NamedTuple):
        name: str

    form = Form(None, "one", One, Field("Name", string))
    assert form.encode(One("a")) == pack({"Name": "a"})
    decoded = form.decode(pack({"Name": "a"}))
    assert (type(decoded), decoded.name) == (One, "a")


def test_missing_fields_are_empty_and_unknown_ones_and_later_bytes_are_ignored() -> None:
    assert FORM.decode(pack({"New": 5}) + b"rest") == Note(0, "", b"", b"")


def test_an_invalid_field_is_named_with_the_message() -> None:
    with pytest.raises(
        WireError, match=r"^note: Number is 256, expected an unsigned 8 bit number$"
    ):
        FORM.decode(pack({"Number": 256}))


def test_a_value_that_cannot_be_encoded_leaves_nothing_behind_for_the_next_message() -> None:
    with pytest.raises(UnicodeEncodeError):
        FORM.encode(Note(1, "\ud800", b"", b""))
    assert FORM.encode(Note(1, "a", b"", b"")) == b"\x07" + pack(
        {"First": None, "Name": "a", "Number": 1}
    )

"""The buffer decodes objects from any pieces, and takes about as much memory as it was sent."""

import tracemalloc

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from serfd.rpc.request_buffer import (
    ITEMS_MAX,
    NESTING_MAX,
    UNREAD_BEFORE_AUTH_MAX,
    UNREAD_MAX,
    VALUES_MAX,
    IncompleteObject,
    RequestBuffer,
    Undecodable,
)


def objects_in(buffer):
    while True:
        try:
            yield buffer.take()
        except IncompleteObject:
            return


SCALARS = (
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats(allow_nan=False)
    | st.text(max_size=300)
    | st.binary(max_size=300)
    | st.builds(msgpack.ExtType, st.integers(0, 127), st.binary(max_size=20))
)
LISTS = st.lists(SCALARS, max_size=20) | st.dictionaries(st.text(max_size=9), SCALARS, max_size=20)
OBJECTS = SCALARS | LISTS | st.dictionaries(st.text(max_size=9), SCALARS | LISTS, max_size=5)


@given(st.lists(OBJECTS, max_size=5), st.integers(1, 50))
def test_every_object_is_decoded_from_pieces_of_any_size(objects, cut):
    buffer = RequestBuffer()
    buffer.unread_max = UNREAD_MAX
    data = b"".join(map(msgpack.packb, objects))
    taken = []
    for start in range(0, len(data), cut):
        buffer.feed(data[start : start + cut])
        taken += objects_in(buffer)
    assert taken == objects


@pytest.mark.parametrize(
    "value",
    ["x" * 255, "x" * 256, "x" * 65535, b"x" * 255, b"x" * 256, b"x" * 65535, [1] * 16, [1] * 1024]
    + [dict.fromkeys(range(16)), dict.fromkeys(range(1024)), 2**32, -(2**31), -1, 1.5]
    + [msgpack.ExtType(5, b"x" * size) for size in (1, 2, 3, 4, 8, 16, 17, 256)],
    ids=lambda value: f"{type(value).__name__}",
)
def test_every_format_of_a_value_is_measured_exactly(value):
    buffer = RequestBuffer()
    buffer.unread_max = UNREAD_MAX
    data = msgpack.packb(value)
    buffer.feed(data[:-1])
    with pytest.raises(IncompleteObject):
        buffer.take()
    buffer.feed(data[-1:] + b"\x07")
    assert list(objects_in(buffer)) == [value, 7]


@given(st.binary(max_size=200))
def test_all_bytes_are_decoded_or_undecodable(data):
    buffer = RequestBuffer()
    buffer.feed(data)
    try:
        list(objects_in(buffer))
    except Undecodable:
        assert data


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"\xc1", "no value starts with the byte 0xc1"),
        (b"\x91" * (NESTING_MAX + 1), "nested more than 4 deep"),
        (b"\x81\x01" * (NESTING_MAX + 1), "nested more than 4 deep"),
        (b"\xdc" + (ITEMS_MAX + 1).to_bytes(2), "a list or map of 1025 entries: the limit is 1024"),
        (b"\xdd\xff\xff\xff\xff", "a list or map of 4294967295 entries"),
        (b"\xdf\xff\xff\xff\xff", "a list or map of 4294967295 entries"),
        (b"\xdb\xff\xff\xff\xff", "a request of more than 65536 bytes"),
        (b"\xc6\xff\xff\xff\xff", "a request of more than 65536 bytes"),
        (b"\x95" + (b"\xdc\x04\0" + bytes(1024)) * 4, "more than 4096 values"),
        (b"\x81\x90\x01", "a list or map as the key of a map"),
        (b"\x81\x01\x81\x80\x01", "a list or map as the key of a map"),
        (b"\xd7\xff" + b"\xff" * 8, "not MessagePack: "),
    ],
)
def test_bytes_that_announce_too_much_are_undecodable_immediately(data, why):
    buffer = RequestBuffer()
    buffer.feed(data)
    with pytest.raises(Undecodable, match=why):
        buffer.take()


def test_the_size_limit_is_lower_before_the_client_is_trusted():
    buffer = RequestBuffer()
    buffer.feed(b"\xc6" + (UNREAD_BEFORE_AUTH_MAX - 5).to_bytes(4))
    with pytest.raises(IncompleteObject):
        buffer.take()
    buffer.feed(bytes(UNREAD_BEFORE_AUTH_MAX - 5))
    with pytest.raises(Undecodable, match="more than 65536 bytes"):
        buffer.feed(b"x")
    buffer = RequestBuffer()
    buffer.unread_max = UNREAD_MAX
    buffer.feed(bytes(UNREAD_MAX))
    with pytest.raises(Undecodable, match="more than 1048576 bytes"):
        buffer.feed(b"x")


def test_an_object_that_never_ends_costs_only_its_bytes():
    lists = b"\xdc\x04\0" + b"\x90" * 1023
    tracemalloc.start()
    buffer = RequestBuffer()
    buffer.unread_max = UNREAD_MAX
    try:
        for piece in (b"\x93" + b"\xc6\0\x0f\0\0", bytes(0xF0000), lists):
            buffer.feed(piece)
            with pytest.raises(IncompleteObject):
                buffer.take()
        current, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert current < 1.3 * UNREAD_MAX
    assert peak < 2.5 * UNREAD_MAX


def test_the_maximum_number_of_values_costs_little_more_than_its_bytes():
    """Nested lists once took 45 bytes of memory for each byte sent."""
    lists = b"\xdc\x03\xff" + b"\x90" * 1023
    data = b"\x94" + 3 * lists + b"\xdc\x03\xf0" + b"\x90" * 1008
    assert VALUES_MAX + 20 > 4 * 1024
    buffer = RequestBuffer()
    buffer.feed(data)
    tracemalloc.start()
    try:
        found = buffer.take()
        assert tracemalloc.get_traced_memory()[1] < 512 << 10
    finally:
        tracemalloc.stop()
    assert isinstance(found, list)
    assert len(found) == 4

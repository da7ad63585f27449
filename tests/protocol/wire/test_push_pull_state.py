"""Serf's part of a push/pull. test_golden.py compares it with that of real agents."""

from collections.abc import Callable
from contextlib import AbstractContextManager

import msgpack
import pytest

from serfd.base.errors import WireError
from serfd.protocol.wire.gomsgpack import LTIME_MAX, pack
from serfd.protocol.wire.push_pull_state import (
    EVENT_SLOTS,
    STEP_EVENTS,
    STEP_MEMBERS,
    PushPullState,
    decode_state,
    decode_state_in_steps,
    encode_state,
)

Peak = Callable[[int], AbstractContextManager[None]]


@pytest.mark.parametrize(
    ("data", "fault"),
    [
        (
            pack({"StatusLTimes": {"a": "x"}}),
            "push/pull state: StatusLTimes is 'x', expected an unsigned 64 bit number",
        ),
        (
            pack({"StatusLTimes": {5: 5}}),
            "push/pull state: StatusLTimes is 5, expected raws only",
        ),
        (
            pack({"LeftMembers": [5]}),
            "push/pull state: LeftMembers is 5, expected raws only",
        ),
        (pack({"Events": [5]}), "push/pull event: not msgpack, or not a map"),
        (
            pack({"Events": [{"Events": [5]}]}),
            "push/pull event: is 5, expected a map",
        ),
        (
            pack({"Events": [None] * 65537}),
            "push/pull state: 65537 entries, at most 65536 expected",
        ),
    ],
    ids=lambda value: repr(value)[:40],
)
def test_an_invalid_state_raises_a_wire_error_that_names_the_fault(data: bytes, fault: str) -> None:
    with pytest.raises(WireError) as caught:
        decode_state(data)
    assert str(caught.value) == fault


@pytest.mark.parametrize(
    "fields",
    [
        {"LTime": LTIME_MAX + 1},
        {"EventLTime": LTIME_MAX + 1},
        {"QueryLTime": LTIME_MAX + 1},
        {"StatusLTimes": {"\udcff": LTIME_MAX + 1}},
        {"Events": [{"LTime": LTIME_MAX + 1}]},
    ],
    ids=str,
)
def test_a_lamport_time_that_would_wrap_a_clock_is_rejected_anywhere(
    fields: dict[str, object],
) -> None:
    with pytest.raises(WireError, match="is 18446744073709551615, expected at most"):
        decode_state(pack(fields))


def test_events_are_put_in_the_slot_of_their_time_and_only_used_slots_are_read() -> None:
    state = PushPullState(9, {}, [], 600, [(600, [("new", b"1")]), (100, [("old", b"")])], 3)
    encoded = encode_state(state)
    slots = msgpack.unpackb(encoded[1:])["Events"]
    assert len(slots) == EVENT_SLOTS
    assert slots[600 % 512] == {"Events": [{"Name": "new", "Payload": "1"}], "LTime": 600}
    assert slots[100] == {"Events": [{"Name": "old", "Payload": None}], "LTime": 100}
    again = decode_state(encoded[1:])
    assert again.events == [(600, [("new", b"1")]), (100, [("old", b"")])]


def test_many_large_events_with_the_same_time_are_read() -> None:
    events = [(7, [(f"event-{number}", b"x" * 9000) for number in range(40)])]
    state = PushPullState(9, {}, [], 8, events, 3)
    assert decode_state(encode_state(state)[1:]) == state


def steps_of(state: PushPullState) -> int:
    """The number of steps in which a state is read."""
    return 1 + sum(1 for _ in decode_state_in_steps(encode_state(state)))


@pytest.mark.parametrize(
    ("members", "left", "events", "steps"),
    [
        (0, 0, 0, 1),
        (STEP_MEMBERS - 1, STEP_MEMBERS - 1, STEP_EVENTS - 2, 1),  # a slot counts, too
        (STEP_MEMBERS, 0, 0, 2),
        (3 * STEP_MEMBERS, 0, 0, 4),
        (0, 2 * STEP_MEMBERS, 0, 3),
        (0, 0, 2 * STEP_EVENTS, 3),
    ],
)
def test_a_state_is_read_in_steps_of_bounded_size(
    members: int, left: int, events: int, steps: int
) -> None:
    names = [f"n{number}" for number in range(max(members, left))]
    slots = [(7, [("deploy", b"v1")] * events)] if events else []
    state = PushPullState(1, dict.fromkeys(names[:members], 1), names[:left], 2, slots, 3)
    assert steps_of(state) == steps


def test_slots_without_events_are_read_in_steps_too() -> None:
    slots = [{"LTime": 1, "Events": []}] * (3 * STEP_EVENTS)
    assert len(list(decode_state_in_steps(b"\x02" + pack({"Events": slots})))) == 3


@pytest.mark.parametrize(
    ("data", "found"), [(b"", "none"), (b"\x01\x80", "01"), (b"\x03\x80", "03")]
)
def test_another_message_is_not_a_state(data: bytes, found: str) -> None:
    with pytest.raises(WireError, match=f"a Serf message of type {found} instead of a state"):
        next(decode_state_in_steps(data))


@pytest.mark.slow
@pytest.mark.parametrize("key", ["StatusLTimes", "LeftMembers"])
def test_a_state_names_a_limited_number_of_members(key: str) -> None:
    def state(count: int) -> bytes:
        names = [f"n{number}" for number in range(count)]
        return pack({key: dict.fromkeys(names, 1) if key == "StatusLTimes" else names})

    read = decode_state(state(1 << 17))
    assert len(read.status_ltimes) + len(read.left_members) == 1 << 17
    with pytest.raises(WireError, match="131073 entries, at most 131072 expected"):
        decode_state(state((1 << 17) + 1))


@pytest.mark.slow
@pytest.mark.parametrize(
    "fields",
    [
        b"\x81\xa6Events\xdd\xff\xff\xff\xff",
        b"\x81\xabLeftMembers\xdd\x00\x98\x96\x80" + b"\xa0" * 10_000_000,
        b"\x81\xacStatusLTimes\xdf\x00\x4c\x4b\x40" + b"\xa0\x00" * 5_000_000,
        b"\x81\xacStatusLTimes\x81\xa1a" + b"\x81\xa1a" * 3_000_000 + b"\xc0",
        b"\x81\xa5LTime\xdd\x00\x98\x96\x80" + b"\x80" * 10_000_000,
        b"\x81\xa5LTime\x81\xa1a\xdd\x00\x98\x96\x80" + b"\x80" * 10_000_000,
        b"\x81\xa6Events\x91\x81\xa6Events\xdd\x00\x98\x96\x80" + b"\x80" * 10_000_000,
        b"\x81\xa6Events\xdc\x01\x00" + (b"\x81\xa6Events\xdc\xea\x60" + b"\x80" * 60_000) * 256,
        b"\xdf\x00\x4c\x4b\x40" + b"\xa0\x00" * 5_000_000,
    ],
    ids=lambda bomb: bomb[:16].hex(),
)
def test_a_state_that_announces_too_much_uses_little_memory(
    fields: bytes, peak_below: Peak
) -> None:
    # A reader copies what it looks into, six times in the deepest case; the rest are the events
    # that are allowed.
    with peak_below(7 * len(fields) + (16 << 20)), pytest.raises(WireError):
        decode_state(fields)

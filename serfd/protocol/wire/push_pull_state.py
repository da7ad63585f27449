"""Serf's part of a push/pull: Lamport times, members that left, and recent events (spec/serf 2).

Reading the state of a large cluster takes tens of milliseconds, so it is done in steps.
"""

from collections.abc import Generator
from typing import NamedTuple

from serfd.base.errors import WireError
from serfd.protocol.wire.gomsgpack import (
    NIL,
    as_string,
    elements,
    lamport_time,
    pack,
    raw,
    scalar_pairs,
    scalars,
    singles,
    split,
    string,
    unpack,
)

PUSH_PULL = 2
"""The type byte."""
_HEAD = bytes((PUSH_PULL,))

EVENT_SLOTS = 512
"""Slots of the ring of events in a push/pull; an event's slot is its Lamport time modulo this."""

_EVENTS_MAX = 65536
"""Slots, and events in all of them together, that a push/pull may have; real agents have 512."""

_MEMBERS_MAX = 1 << 17
"""Members that a push/pull may name; more than a node keeps."""

STEP_MEMBERS = 1000
"""Members of a peer's state that are read or merged at a time: about 3 ms."""
STEP_EVENTS = 200
"""Events of a peer's state that are read or merged at a time: about 3 ms."""


class PushPullState(NamedTuple):
    """Serf's part of a push/pull."""

    ltime: int
    status_ltimes: dict[str, int]
    """The Lamport time of the last intent about each member."""
    left_members: list[str]
    event_ltime: int
    events: list[tuple[int, list[tuple[str, bytes]]]]
    """Recent events: a Lamport time, and name and payload of each event that has it."""
    query_ltime: int
    handled_events: bytes = b""
    handled_queries: bytes = b""
    """Digests of the recent events and queries that the sender has handled
    (`serfd.protocol.serf.handled`), in fields that real agents lack and skip."""
    missing: bytes = b""
    """The members that have failed or are rebooting (`serfd.protocol.wire.missing_messages`), in
    another such field."""
    takes_past_events: bool = False
    """Whether the sender has met nobody yet, and will deliver the events in the receiver's state.
    It is such a field too."""


def encode_state(state: PushPullState) -> bytes:
    """The bytes of a state, type byte included, as a real agent writes them."""
    slots: list[object] = [None] * EVENT_SLOTS
    for ltime, events in state.events:
        slots[ltime % EVENT_SLOTS] = {
            "Events": [{"Name": name, "Payload": payload or None} for name, payload in events],
            "LTime": ltime,
        }
    digests = {"HandledEvents1": state.handled_events, "HandledQueries1": state.handled_queries}
    return _HEAD + pack(
        {
            "EventLTime": state.event_ltime,
            "Events": slots,
            **{key: value for key, value in digests.items() if value},
            "LTime": state.ltime,
            "LeftMembers": state.left_members,
            **({"Missing1": state.missing} if state.missing else {}),
            "QueryLTime": state.query_ltime,
            "StatusLTimes": state.status_ltimes,
            **({"TakesPastEvents1": b"\x01"} if state.takes_past_events else {}),
        }
    )


def decode_state_in_steps(data: bytes) -> Generator[None, None, PushPullState]:
    """Read a peer's state, type byte included, in steps of a few milliseconds.

    Raises WireError if it is invalid, or a message of another type.
    """
    if not data.startswith(_HEAD):
        raise WireError(f"a Serf message of type {data[:1].hex() or 'none'} instead of a state")
    return (yield from _decode_in_steps(data[1:]))


def decode_state(body: bytes) -> PushPullState:
    """Read a state without its type byte. Raises WireError."""
    steps = _decode_in_steps(body)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            state: PushPullState = end.value
            return state


def _decode_in_steps(body: bytes) -> Generator[None, None, PushPullState]:
    what = "push/pull state"
    # The lists can be long, so they are read element by element, each with a limit.
    parts = split(body, what)
    clocks = singles(parts, (b"LTime", b"EventLTime", b"QueryLTime"), what)
    extra_keys = (b"HandledEvents1", b"HandledQueries1", b"Missing1", b"TakesPastEvents1")
    extras = singles(parts, extra_keys, what)
    statuses: dict[str, int] = {}
    key = b"StatusLTimes"
    for name, ltime in scalar_pairs(parts.get(key, b""), what, limit=_MEMBERS_MAX):
        statuses[as_string(name, what, key)] = lamport_time({key: ltime}, what, key)
        if not len(statuses) % STEP_MEMBERS:
            yield
    left: list[str] = []
    key = b"LeftMembers"
    for name in scalars(parts.get(key, b""), what, limit=_MEMBERS_MAX):
        left.append(as_string(name, what, key))
        if not len(left) % STEP_MEMBERS:
            yield
    events = yield from _events_in_steps(parts.get(b"Events", b""))
    return PushPullState(
        lamport_time(clocks, what, b"LTime"),
        statuses,
        left,
        lamport_time(clocks, what, b"EventLTime"),
        events,
        lamport_time(clocks, what, b"QueryLTime"),
        raw(extras, what, b"HandledEvents1"),
        raw(extras, what, b"HandledQueries1"),
        raw(extras, what, b"Missing1"),
        bool(raw(extras, what, b"TakesPastEvents1")),
    )


def _events_in_steps(
    data: bytes,
) -> Generator[None, None, list[tuple[int, list[tuple[str, bytes]]]]]:
    """Read the encoded ring of events: a list of slots, most of them nil."""
    what = "push/pull event"
    events: list[tuple[int, list[tuple[str, bytes]]]] = []
    read = 0
    # Until the ring has been full, it ends with hundreds of empty slots.
    unread = len(data.rstrip(NIL))
    for slot in elements(data, "push/pull state", limit=_EVENTS_MAX):
        if unread <= 0:
            break
        unread -= len(slot)
        if slot == NIL:
            continue
        parts = split(slot, what)
        ltime = lamport_time(singles(parts, (b"LTime",), what), what, b"LTime")
        found: list[tuple[str, bytes]] = []
        events.append((ltime, found))
        for event in elements(parts.get(b"Events", b""), what, limit=_EVENTS_MAX - read):
            fields = unpack(event, what)
            found.append((string(fields, what, b"Name"), raw(fields, what, b"Payload")))
            read += 1
            if not read % STEP_EVENTS:
                yield
        # A slot counts as an event: 65,536 slots without events take most of a second.
        read += 1
        if not read % STEP_EVENTS:
            yield
    return events

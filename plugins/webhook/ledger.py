"""`Ledger`: the events that this node knows, and how far each has got."""

import math
from enum import Enum, auto
from hashlib import sha256
from typing import Any

from serfd.hooks import BoundedMap, Member, ServiceChange, Struct, UserEvent

from .reports import Round, Subject, name_of

ENTRIES_MAX = 8192
"""A ledger remembers this many joins, and this many other events. It forgets the oldest first."""
DIGEST_SIZE = 12


class Stage(Enum):
    """What this node knows about the post of an event."""

    WAITING = auto()
    """Another member may post it, and is asked until it has."""
    CLAIMING = auto()
    """No member before this node will post it, so this node asks whether a later one has."""
    OWN = auto()
    """This node will post it, or is posting it."""
    DONE = auto()
    """It was posted, or its reporter has given it up."""
    IGNORED = auto()
    """It is no news, or not this node's business. Other members are told nothing of it."""


class Entry(Struct, eq=False, kw_only=True):
    """A user event, or the change of one member or instance. Times are those of the reactor."""

    event: str
    subject: Subject
    date: float
    """When it arrived, in seconds since 1970."""
    arrived: float
    place: tuple[int, int]
    """Sorts the entries in the order of the mailbox."""
    stage: Stage = Stage.WAITING
    not_before: float = -math.inf
    """If a reporter got an event with this digest before this time, that was an earlier event."""
    posted: float = -math.inf
    """When the post of this event ended, on this node or on its reporter."""
    overtaken: float = -math.inf
    """When this node finished posting an older change of the same member.

    If this entry was posted before that time, the receiver has the outdated change as its last
    word, so this entry is posted again.
    """
    is_replayed: bool = False
    """Whether this node did not see the event arrive, as with one stored before a restart."""
    is_doubtful: bool = False
    """Whether it is a failure that may only mean that this node was cut off."""
    has_yielded: bool = False
    """Whether this node has left the event to another member, because it could not connect."""

    @property
    def about(self) -> str:
        """The name of the member or instance that has changed; empty for a user event."""
        return name_of(self.subject)

    @property
    def is_open(self) -> bool:
        """Whether it may still have to be posted."""
        return self.stage not in (Stage.DONE, Stage.IGNORED)

    def plain(self) -> dict[str, Any]:
        """Return the fields as values that `agent.hand_over` accepts."""
        fields = {name: getattr(self, name) for name in self.__struct_fields__}
        return fields | {"stage": self.stage.name}

    @classmethod
    def from_plain(cls, fields: dict[str, Any]) -> "Entry":
        """Undo `plain`."""
        return cls(**fields | {"stage": Stage[fields["stage"]]})


def key_of(event: str, subject: Subject) -> bytes:
    """Return the key that ranks the members for an event; all releases must agree on it."""
    if isinstance(subject, UserEvent):
        return _bytes(f"user\0{subject.ltime}\0{subject.name}\0") + subject.payload
    if isinstance(subject, ServiceChange | Round):
        return _bytes(event)  # one reporter for all, so that a dead rack is one post
    return _bytes(f"{event}\0{subject.name}")


def digest_of(event: str, subject: Subject) -> bytes:
    """Return the name by which all members know an event."""
    text = key_of(event, subject)
    if isinstance(subject, Member) and event == "member-update":
        text += ascii((subject.address, sorted(subject.tags.items()))).encode()
    elif isinstance(subject, ServiceChange):
        # Not `before`, which differs on a node that has missed a change.
        text += ascii((subject.instance.key, subject.after and subject.after.health)).encode()
    return sha256(text).digest()[:DIGEST_SIZE]


class Ledger:
    """Finds the latest entry of a digest, and of a member."""

    def __init__(self) -> None:
        # Joins are kept apart: a node that starts asks about those of all members, however old.
        self._joins: BoundedMap[bytes, Entry] = BoundedMap(ENTRIES_MAX)
        self._others: BoundedMap[bytes, Entry] = BoundedMap(ENTRIES_MAX)
        self._by_member: BoundedMap[str, Entry] = BoundedMap(ENTRIES_MAX)

    def entries(self) -> list[Entry]:
        """Return all entries."""
        return [*self._joins.values(), *self._others.values()]

    def get(self, digest: bytes) -> Entry | None:
        """Return the latest entry with this digest."""
        return self._joins.get(digest) or self._others.get(digest)

    def latest_about(self, member: str) -> Entry | None:
        """Return the latest change of a member."""
        return self._by_member.get(member)

    def add(self, entry: Entry) -> None:
        """Remember an entry."""
        table = self._joins if entry.event == "member-join" else self._others
        table.renew(digest_of(entry.event, entry.subject), entry)
        latest = self.latest_about(entry.about)
        if entry.about and (latest is None or latest.place < entry.place):
            self._by_member.renew(entry.about, entry)


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")

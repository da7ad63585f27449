"""`Ledger`: the events that this node has seen, and whether some member has posted each."""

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
    """Who is to post an event to the webhook, and whether that is done, as this node sees it."""

    WAITING = auto()
    """Another member may post the event, and this node keeps asking that member until it has."""
    CLAIMING = auto()
    """No member ranked before this node will post the event. Before this node posts, it asks
    whether a member ranked after it is already doing so."""
    OWN = auto()
    """This node will post the event, or is posting it."""
    DONE = auto()
    """The event was posted, or the member that had to post it has given up."""
    IGNORED = auto()
    """This node will not post the event, which is no news or for others to post. Members that ask
    are told that this node does not know the event."""


class Entry(Struct, eq=False, kw_only=True):
    """An event to be posted: a user event, or the change of one member or service instance.

    Times are seconds on the reactor's clock, except `date`.
    """

    event: str
    subject: Subject
    date: float
    """When the event arrived at this node, in seconds since 1970."""
    arrived: float
    place: tuple[int, int]
    """A sort key that puts the entries in the order of their events in the plugin's mailbox."""
    stage: Stage = Stage.WAITING
    not_before: float = -math.inf
    """Tells this event from an earlier one that looks the same, such as a member's previous
    failure: if another member has posted one that it got before this time, this event is still to
    be posted."""
    posted: float = -math.inf
    """When the post of this event ended, whether this node or another member made it."""
    overtaken: float = -math.inf
    """When this node finished posting an older change of the same member.

    If this entry was posted before that time, the receiver has the outdated change as its last
    word, so this entry is posted again.
    """
    is_replayed: bool = False
    """Whether this node did not see the event arrive, as with one stored before a restart."""
    is_doubtful: bool = False
    """Whether the event is a member's failure that may only mean that this node was cut off."""
    has_yielded: bool = False
    """Whether this node has left the event to another member, as it cannot reach the receiver."""

    @property
    def about(self) -> str:
        """The name of the member or instance that has changed; empty for a user event."""
        return name_of(self.subject)

    @property
    def is_open(self) -> bool:
        """Whether the event may still have to be posted."""
        return self.stage not in (Stage.DONE, Stage.IGNORED)

    def plain(self) -> dict[str, Any]:
        """Return the fields as values that `agent.hand_over` accepts."""
        fields = {name: getattr(self, name) for name in self.__struct_fields__}
        return fields | {"stage": self.stage.name}

    @classmethod
    def from_plain(cls, fields: dict[str, Any]) -> "Entry":
        """Return the entry whose fields `plain` has turned into these simple values."""
        return cls(**fields | {"stage": Stage[fields["stage"]]})


def key_of(event: str, subject: Subject) -> bytes:
    """Return the hash key that decides in which order members are responsible for posting an event.

    All releases must compute the same key.
    """
    if isinstance(subject, UserEvent):
        return _bytes(f"user\0{subject.ltime}\0{subject.name}\0") + subject.payload
    if isinstance(subject, ServiceChange | Round):
        return _bytes(event)  # one reporter for all, so that a dead rack is one post
    return _bytes(f"{event}\0{subject.name}")


def digest_of(event: str, subject: Subject) -> bytes:
    """Return a short hash that identifies an event, and is the same on all members."""
    text = key_of(event, subject)
    if isinstance(subject, Member) and event == "member-update":
        text += ascii((subject.address, sorted(subject.tags.items()))).encode()
    elif isinstance(subject, ServiceChange):
        # Not `before`, which differs on a node that has missed a change.
        text += ascii((subject.instance.key, subject.after and subject.after.health)).encode()
    return sha256(text).digest()[:DIGEST_SIZE]


class Ledger:
    """Holds recent events, and finds the latest one with a given hash or about a given member."""

    def __init__(self) -> None:
        # Joins are kept apart: a node that starts asks about those of all members, however old.
        self._joins: BoundedMap[bytes, Entry] = BoundedMap(ENTRIES_MAX)
        self._others: BoundedMap[bytes, Entry] = BoundedMap(ENTRIES_MAX)
        self._by_member: BoundedMap[str, Entry] = BoundedMap(ENTRIES_MAX)

    def entries(self) -> list[Entry]:
        """Return the entries of all events that the ledger remembers."""
        return [*self._joins.values(), *self._others.values()]

    def get(self, digest: bytes) -> Entry | None:
        """Return the entry of the latest event with this digest (see `digest_of`), or None."""
        return self._joins.get(digest) or self._others.get(digest)

    def latest_about(self, member: str) -> Entry | None:
        """Return the entry of the latest event about this member, or None."""
        return self._by_member.get(member)

    def add(self, entry: Entry) -> None:
        """Remember an event's entry, in place of any earlier one with the same digest."""
        table = self._joins if entry.event == "member-join" else self._others
        table.renew(digest_of(entry.event, entry.subject), entry)
        latest = self.latest_about(entry.about)
        if entry.about and (latest is None or latest.place < entry.place):
            self._by_member.renew(entry.about, entry)


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")

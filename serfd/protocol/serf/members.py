"""The members and their statuses, which follow from gossip and intents (spec/serf 6).

`Members` only decides; `Membership` acts on the results.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sized
from dataclasses import KW_ONLY, dataclass
from functools import lru_cache
from typing import NamedTuple
from weakref import WeakValueDictionary

from serfd.base.bounded import BoundedMap
from serfd.base.limits import MEMBERS_MAX
from serfd.events import (
    LIVING,
    Member,
    MemberEventKind,
    Service,
    Status,
    Tags,
    Unattended,
    health_in,
)
from serfd.protocol.effects import Address
from serfd.protocol.gossip.peer import Peer, State
from serfd.protocol.wire.gomsgpack import as_bytes
from serfd.protocol.wire.maintenance_marks import mark_in
from serfd.protocol.wire.serf_messages import decode_tags
from serfd.protocol.wire.swim_messages import name_fault

INTENT_TIMEOUT = 300.0
"""Seconds that an intent about an unknown member is remembered."""
LEAVING_MAX = 60.0
"""Seconds after which a leaving member that is not even suspected counts as alive again."""
NAMES_SIZE_MAX = 2 << 20
"""Bytes of the names of all members, with `NAME_COST` for each. A state exchange carries them with
their status times, and the names of those that left once more."""
NAME_COST = 12
INTENTS_MAX = 8192
"""Intents about unknown members that are remembered; more are ignored."""

SIGNS_TAG = "alerts~"
"""The tag that `ProblemSigns` reads. It is hidden from everything else."""

_tags_in_use: WeakValueDictionary[bytes, Tags] = WeakValueDictionary()
"""By metadata. An entry lasts for as long as a `MemberRecord` or a `Member` has those tags."""


@lru_cache(maxsize=16)  # New metadata is read several times before a record keeps its tags.
def tags_of(meta: bytes) -> Mapping[str, str]:
    """Return the tags in a member's metadata; equal metadata shares one read-only mapping."""
    if (tags := _tags_in_use.get(meta)) is None:
        decoded = decode_tags(meta)
        decoded.pop(SIGNS_TAG, None)
        tags = _tags_in_use[meta] = Tags(decoded)
    return tags


def unattended_of(tags: Mapping[str, str], meta: bytes) -> Unattended:
    """Return whether a member's maintenance should end by itself: `Member.unattended`.

    `tags` are the tags that the member's metadata, `meta`, encodes.
    """
    return mark_in(meta) if health_in(tags) == "maint" else ""


class MemberRecord:
    """One member, as `Members` keeps it; `snapshot` is for everyone else."""

    __slots__ = (
        "_meta", "_tags", "joined_at", "left_at", "peer", "services", "since", "status",
        "status_ltime",
    )  # fmt: skip

    def __init__(self, peer: Peer, since: float | None) -> None:
        self.peer = peer
        self._meta = peer.meta
        self._tags = tags_of(peer.meta)
        """The tags in `_meta`, which is the peer's metadata at the latest snapshot."""
        self.services: tuple[Service, ...] = ()
        self.since = since
        """The date of the last change of status; see `Member`."""
        self.status = Status.ALIVE
        self.status_ltime = 0
        """The Lamport time of the last intent about the member."""
        self.joined_at = 0.0
        """When this node last saw the member join or come back; monotonic seconds."""
        self.left_at = 0.0
        """When the member left or failed; monotonic seconds, 0 while it is there."""

    def snapshot(self, old: Peer | None = None) -> Member:
        """Return the member as it is now, or as it was when `old` was its peer."""
        peer = old or self.peer
        if self._meta is not peer.meta:
            self._tags = tags_of(peer.meta)
            self._meta = peer.meta
        return Member(
            peer.name,
            peer.addr,
            peer.port,
            self._tags,
            self.status,
            peer.versions,
            self.since,
            self.services,
            unattended_of(self._tags, peer.meta),
        )


class Intent(NamedTuple):
    """An intent about a member that is not known yet."""

    ltime: int
    at: float
    """When it arrived; monotonic seconds."""


class IntentDecision(NamedTuple):
    """What to do about an intent."""

    spread: bool
    """Whether it is new, so that it must be passed on."""
    event: MemberEventKind | None = None
    refute: bool = False
    """Whether it falsely claims that this node leaves."""


_OLD = IntentDecision(spread=False)


@dataclass(eq=False, repr=False)
class Members:
    """All members by name, in any status. It decides what rumours and intents mean."""

    own_name: str
    _: KW_ONLY
    members_max: int = MEMBERS_MAX
    names_size_max: int = NAMES_SIZE_MAX
    """Beyond this limit or `members_max`, `surplus` names a member to forget."""
    date: Callable[[], float] = lambda: 0.0
    """Returns the wall-clock time of the present input, for `MemberRecord.since`."""

    def __post_init__(self) -> None:
        self._records: dict[str, MemberRecord] = {}
        self.failed: dict[str, MemberRecord] = {}
        self.left: dict[str, MemberRecord] = {}
        self._leave_intent_at: dict[str, float] = {}
        self.early_intents: BoundedMap[str, Intent] = BoundedMap(INTENTS_MAX)
        """Intents about members that are not known yet."""
        self._names_size = 0
        self.version = 0
        """Grows with every change of what `MemberRecord.snapshot` returns, for any member."""
        self.changed: dict[str, None] | None = None
        """The names of the members with such a change; None while nobody collects them."""

    def __len__(self) -> int:
        """Return the number of members in any status."""
        return len(self._records)

    def __iter__(self) -> Iterator[MemberRecord]:
        """Iterate over all members, in the order in which they joined."""
        return iter(self._records.values())

    def get(self, name: str) -> MemberRecord | None:
        return self._records.get(name)

    def is_failed_at(self, address: Address) -> bool:
        """Return whether a failed member has this address, and no living one has taken it over."""
        if all(record.peer.address != address for record in self.failed.values()):
            return False
        living = (record for record in self if record.status in LIVING)
        return all(record.peer.address != address for record in living)

    def status_counts(self) -> Counter[Status]:
        """Return the number of members in each status."""
        kinds: dict[Status, Sized] = {
            Status.LEAVING: self._leave_intent_at,
            Status.LEFT: self.left,
            Status.FAILED: self.failed,
        }
        counts = Counter({status: len(records) for status, records in kinds.items()})
        return Counter({Status.ALIVE: len(self) - counts.total()}) + counts

    # What gossip reports.

    def joined(self, peer: Peer, *, is_news: bool = True) -> MemberRecord:
        """A member is alive. Return its record.

        Without `is_news`, the member was alive before this node met the cluster.
        """
        record = self._records.get(peer.name)
        self.updated(peer.name)
        if record is None:
            record = self._records[peer.name] = MemberRecord(peer, self.date() if is_news else None)
            self._names_size += _cost(peer.name)
            # Intents and rumours travel separately, so an intent may have come first. A leave
            # does not make the member LEAVING: it is mostly the echo of a prune, or from an earlier
            # life. A member that does leave says so in its farewell.
            intent = self.early_intents.get(peer.name)
            if intent is not None:
                record.status_ltime = intent.ltime
        else:
            record.peer = peer
            self._enter(record, Status.ALIVE)
            record.left_at = 0.0
        return record

    def gone(self, peer: Peer, now: float) -> tuple[MemberRecord, MemberEventKind] | None:
        """A member is dead: it left if it announced that, in an intent or a farewell, else failed.

        Return its record and the event to emit, or None if its status does not change. A real agent
        considers the intent alone; if that was lost, the member has failed.
        """
        record = self._records.get(peer.name)
        if record is None:
            return None
        announced = record.status is Status.LEAVING or peer.state is State.LEFT
        if announced and record.status in LIVING:
            self._enter(record, Status.LEFT)
            record.left_at = now
            return record, MemberEventKind.LEAVE
        if record.status is Status.ALIVE:
            self._enter(record, Status.FAILED)
            record.left_at = now
            return record, MemberEventKind.FAILED
        return None

    def updated(self, name: str) -> None:
        """Note that what `MemberRecord.snapshot` returns for a member has changed."""
        self.version += 1
        if self.changed is not None:
            self.changed[name] = None

    def set_services(self, name: str, services: tuple[Service, ...]) -> None:
        """A known member has these services now."""
        self._records[name].services = services
        self.updated(name)

    # Intents.

    def leave_intent(self, name: str, ltime: int, now: float, *, own_leave: bool) -> IntentDecision:
        """An intent claims that a member leaves. `own_leave`: this node itself is leaving."""
        record = self._records.get(name)
        if record is None:
            return self._keep_early_intent(name, Intent(ltime=ltime, at=now))
        if ltime <= record.status_ltime:
            return _OLD
        if name == self.own_name and record.status is Status.ALIVE and not own_leave:
            # Somebody forces this node to leave, or the intent is from its earlier life.
            return IntentDecision(spread=False, refute=True)
        record.status_ltime = ltime
        if record.status is Status.ALIVE:
            # It has left only when gossip reports it as gone; until then it may refute.
            self._enter(record, Status.LEAVING)
            self._leave_intent_at[name] = now
        elif record.status is Status.FAILED:
            # A `force-leave`, or the member's own intent, which the death notice has overtaken.
            self._enter(record, Status.LEFT)
            return IntentDecision(spread=True, event=MemberEventKind.LEAVE)
        return IntentDecision(spread=True)

    def join_intent(self, name: str, ltime: int, now: float) -> IntentDecision:
        """An intent claims that a member joins."""
        record = self._records.get(name)
        if record is None:
            return self._keep_early_intent(name, Intent(ltime=ltime, at=now))
        if ltime <= record.status_ltime:
            return _OLD
        record.status_ltime = ltime
        # This is how a member refutes a leave. Only gossip revives one that has failed or left.
        if record.status is Status.LEAVING:
            self._enter(record, Status.ALIVE)
        return IntentDecision(spread=True)

    def expire_leave_intents(self, now: float) -> None:
        """List members as alive again if they should long have left, but still answer.

        Such an intent is from an earlier life. If the member came back through a node that had not
        heard of it, its join intent is no later, and a real agent shows it as leaving forever.
        """
        for name, since in list(self._leave_intent_at.items()):
            record = self._records[name]
            is_there = record.peer.state is State.ALIVE and name != self.own_name
            if is_there and now - since > LEAVING_MAX:
                self._enter(record, Status.ALIVE)

    # Forgetting.

    def reap(self, now: float, *, failed_after: float, left_after: float) -> list[MemberRecord]:
        """Erase and return the other members that failed or left more than these seconds ago."""
        old = [r for r in self.failed.values() if now - r.left_at > failed_after]
        old += [r for r in self._others(self.left) if now - r.left_at > left_after]
        for record in old:
            self.erase(record)
        for name, intent in list(self.early_intents.items()):
            if now - intent.at > INTENT_TIMEOUT:
                del self.early_intents[name]
        return old

    def surplus(self) -> MemberRecord | None:
        """Return a member to erase because there are too many: the one gone for longest.

        Return None if there are not too many, or if all of them are alive.
        """
        is_count_fine = len(self._records) <= self.members_max
        if is_count_fine and self._names_size <= self.names_size_max:
            return None
        # Both dictionaries are in the order in which their members got that status.
        oldest = (next(self._others(gone), None) for gone in (self.failed, self.left))
        return min(filter(None, oldest), key=lambda record: record.left_at, default=None)

    def erase(self, record: MemberRecord) -> None:
        name = record.peer.name
        self._names_size -= _cost(name)
        self._clear_status(name)
        del self._records[name]

    def _others(self, gone: Mapping[str, MemberRecord]) -> Iterator[MemberRecord]:
        """Leave out this node's own record, which it needs after its leave until it has stopped."""
        return (record for name, record in gone.items() if name != self.own_name)

    def _keep_early_intent(self, name: str, intent: Intent) -> IntentDecision:
        if name_fault(name) is not None:
            return _OLD
        held = self.early_intents.get(name)
        if held is not None and intent.ltime <= held.ltime:
            return _OLD
        # An intent that is not remembered must not be passed on: each copy would look new.
        if held is None and self.early_intents.is_full:
            return _OLD
        self.early_intents[name] = intent
        return IntentDecision(spread=True)

    def _enter(self, record: MemberRecord, status: Status) -> None:
        name = record.peer.name
        self._clear_status(name)
        if status is not record.status:
            record.since = self.date()
        record.status = status
        if status is Status.FAILED:
            self.failed[name] = record
        elif status is Status.LEFT:
            self.left[name] = record

    def _clear_status(self, name: str) -> None:
        """Take a member off the list of its status, which is about to change."""
        self.updated(name)
        self.failed.pop(name, None)
        self.left.pop(name, None)
        self._leave_intent_at.pop(name, None)


def _cost(name: str) -> int:
    return len(name if name.isascii() else as_bytes(name)) + NAME_COST

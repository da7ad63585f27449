"""`Record`: the members and addresses that one plugin may hold, in a file if there may be one."""

from collections.abc import Collection, Iterable
from itertools import chain
from pathlib import Path
from typing import TypeAlias

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from serfd.agent.agent import Agent
from serfd.agent.outages.members_file import MEMBERS_PER_DELAY, WRITE_DELAY
from serfd.events import Member, Status
from serfd.net.timer import Timer
from serfd.serf.members import tags_of
from serfd.storage.state_file import StateFile
from serfd.wire.gomsgpack import as_bytes
from serfd.wire.serf_messages import encode_tags

FOLDER = "resync.d"
"""In `state_dir`; it has a file for each plugin. No plugin can have this name."""
_PROTOCOL = 4
"""A version of Serf's protocol whose metadata has all tags."""
_MAPPED = bytes(10) + b"\xff\xff"
"""Begins an IPv4 address in 16 bytes. A member may use either form, which is no move."""

Address: TypeAlias = tuple[bytes, int]
Place: TypeAlias = tuple[str, Address]
"""A member's name, and one gossip address at which the member is or was."""


def place_of(member: Member) -> Place:
    """Return a member's name and gossip address."""
    return member.name, (member.addr.removeprefix(_MAPPED), member.port)


class Row(Struct, frozen=True, gc=False, cache_hash=True):  # each write hashes all rows
    """A member at one address, with the tags that it had there.

    The name and the tags are bytes, as on the wire, because they need not be valid UTF-8.
    """

    name: bytes
    addr: bytes
    port: int
    meta: bytes


class Stored(Struct, frozen=True):
    """The content of the file.

    A name has several rows while a change is incomplete. The first is what the plugin last handled.
    Any other that a later row with its address replaces is a state in which the plugin has it too.
    """

    members: list[Row] = []


class Record:
    """Writes a new place at once, and all other changes after a delay that grows with the cluster.

    A crash within that delay only makes the plugin hear of an end again. In return, a member that
    restarts is usually still in the file when it is back, so a rolling restart costs few writes.
    """

    def __init__(self, agent: Agent, plugin: str, state_dir: Path | None) -> None:
        """Read what an earlier daemon has stored. Without `state_dir`, nothing is stored."""
        path = None if state_dir is None else state_dir / FOLDER / f"{plugin}.json"
        self._file = StateFile(path, self._stored, agent.in_thread, agent.reactor)
        self._file.problem.connect(agent.report_problem)
        self._timer = Timer(agent.reactor, self._write_changes)
        self._rows: dict[str, dict[Place, Row]] = {}
        """By name, the places that the plugin may hold, the oldest first."""
        self._by_address: dict[Address, tuple[Place, ...]] = {}
        self._handled: dict[str, Row] = {}
        """By name, the address and tags from which the plugin's next `member_update` starts."""
        self._forgotten: dict[Place, Row] = {}
        """The rows that stay in the file only until the next delayed write."""
        self._unwritten: set[Place] = set()
        self._held: dict[str, list[Row]] = {}
        """By name, the states in which updates have left a member, while there are several."""
        for row in (self._file.read(Stored) or Stored()).members:
            member = _member_in(row)
            first = self._handled.setdefault(member.name, row)
            if (replaced := self._put(place_of(member), row)) and replaced is not first:
                self._held.setdefault(member.name, []).append(replaced)

    # The places that the plugin may hold.

    def __contains__(self, name: str) -> bool:
        return name in self._rows

    @property
    def names(self) -> Collection[str]:
        """The names of the recorded members."""
        return self._rows.keys()

    def places(self, name: str) -> Collection[Place]:
        """Return the recorded places of a member, the oldest first."""
        return self._rows.get(name, ())

    def places_at(self, address: Address) -> Collection[Place]:
        """Return the recorded places of all members that have this address."""
        return self._by_address.get(address, ())

    def member(self, name: str) -> Member:
        """Return a recorded member as it was last seen, without its services."""
        return _member_in(next(reversed(self._rows[name].values())))

    def as_at(self, place: Place, member: Member) -> Member:
        """Return `member` with the address and the tags that it had at a recorded place."""
        return _as_in(self._rows[member.name][place], member)

    def add(self, members: Iterable[Member]) -> bool:
        """Record these members at their addresses, with their tags, to be written after a delay.

        Returns whether the file lacks any of their places.
        """
        is_lacking = False
        for each in members:
            place = place_of(each)
            row = _row_of(each)
            if (old := self._put(place, row)) is None:
                old = self._forgotten.pop(place, None)
            if old is None:
                self._unwritten.add(place)
            if old != row:
                self._write_later()
            is_lacking |= place in self._unwritten
        return is_lacking

    def forget(self, place: Place) -> None:
        """Remove a place, if it is recorded."""
        name, address = place
        if place in (rows := self._rows.get(name, {})):
            self._forgotten[place] = rows.pop(place)
            if not rows:
                del self._rows[name]
            if len(places := self._by_address.pop(address)) > 1:
                self._by_address[address] = tuple(each for each in places if each != place)
            self._write_later()

    # What the plugin has handled; only for a plugin that gets updates.

    def note_handled(self, place: Place, *, is_update: bool) -> None:
        """Note that a join or an update has succeeded. A repeated join stands for no update."""
        name = place[0]
        row = self._rows.get(name, {}).get(place)
        if row is not None and self._handled.setdefault(name, row) != row and is_update:
            self._handled[name] = row
            self._write_later()

    def as_handled(self, member: Member) -> Member:
        """Return `member` with the address and the tags that the plugin has last handled."""
        return (
            _as_in(self._handled[member.name], member) if member.name in self._handled else member
        )

    def note_held(self, name: str, states: Collection[Member]) -> None:
        """Note the states in which updates have left a member; none if there is just one."""
        if self._held.pop(name, None) or states:
            self._write_later()
        if states:
            self._held[name] = list(map(_row_of, states))

    def as_held(self, member: Member) -> list[Member]:
        """Return `member` with the address and the tags of each state from `note_held`."""
        return [_as_in(row, member) for row in self._held.get(member.name, ())]

    def is_unhandled(self, place: Place) -> bool:
        """Return whether the plugin has last handled this member with another address or tags."""
        if place[0] in self._held:
            return True
        handled, row = self._handled.get(place[0]), self._rows.get(place[0], {}).get(place)
        if handled is None or row is None or handled == row:
            return False
        old, new = _member_in(handled), _member_in(row)  # the bytes depend on the tags' order
        return place_of(old) != place or old.tags != new.tags

    def forget_handled(self, name: str) -> None:
        """Note that the plugin's next update of this member has nothing to make up for."""
        self.note_held(name, ())
        if self._handled.pop(name, None) is not None:
            self._write_later()

    # The file.

    def write(self) -> Deferred[str]:
        """Write the file now; fires when that is done, has failed, or has taken 5 s."""
        self._unwritten.clear()
        return self._file.save_in_time()

    def stop(self) -> Deferred[str]:
        """Write the remaining changes; fires when that is done."""
        if self._timer.is_set:
            self._timer.cancel()
            self._write_changes()
        return self._file.stop()

    def _put(self, place: Place, row: Row) -> Row | None:
        """Store a row in memory, and return the row that it replaces."""
        name, address = place
        rows = self._rows.setdefault(name, {})
        old, rows[place] = rows.get(place), row
        if old is None:
            self._by_address[address] = (*self._by_address.get(address, ()), place)
        return old

    def _write_later(self) -> None:
        if not self._timer.is_set:
            self._timer.set(WRITE_DELAY * max(1.0, len(self._rows) / MEMBERS_PER_DELAY))

    def _write_changes(self) -> None:
        self._forgotten.clear()
        self._unwritten.clear()
        self._file.save_soon()

    def _stored(self) -> Stored:
        plain = (rows.values() for name, rows in self._rows.items() if name not in self._held)
        rows = [*self._forgotten.values(), *chain.from_iterable(plain)]
        if self._handled or self._held:
            rows = list(dict.fromkeys(chain(self._handled.values(), *self._held.values(), rows)))
            rows += (row for name in self._held for row in self._rows.get(name, {}).values())
        return Stored(rows)


def _row_of(member: Member) -> Row:
    meta = encode_tags(member.tags, protocol=_PROTOCOL)
    return Row(as_bytes(member.name), member.addr, member.port, meta)


def _member_in(row: Row) -> Member:
    name = row.name.decode("utf-8", "surrogateescape")
    return Member(name, row.addr, row.port, tags_of(row.meta), Status.FAILED, bytes(6))


def _as_in(row: Row, member: Member) -> Member:
    return replace(member, addr=row.addr, port=row.port, tags=tags_of(row.meta))

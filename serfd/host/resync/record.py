"""`ResyncRecord`: every state of the members that one plugin may hold, in a file if possible.

A plugin on n1 adds n2 to a load balancer. Then n1 is down for an hour, and n2 leaves meanwhile. No
event will ever tell n1 of that. But its record still has n2, so the plugin gets an end for it.
Without the file, n2 would stay in the load balancer for ever.
"""

from collections.abc import Collection, Iterable
from math import inf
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
STATES_MAX = 16
"""The most states of one member at one address that are recorded; then the middle one is dropped.
The plugin most likely holds the oldest, which it has handled, or one of the newest."""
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


class Row(Struct, frozen=True, gc=False):
    """A member at one address, with the tags that it had there.

    The name and the tags are bytes, as on the wire, because they need not be valid UTF-8.
    """

    name: bytes
    addr: bytes
    port: int
    meta: bytes


class Stored(Struct, frozen=True):
    """The content of the file: a row for each state, a member's oldest first."""

    members: list[Row] = []


class HeldState(Struct, eq=False, gc=False):
    """One way in which a plugin may hold a member at a place."""

    member: Member
    row: Row
    has_services: bool = False
    """Whether `services` and `unattended` count. The file does not have them, and a plugin without
    `member_update` does not follow them."""
    crashes: int = 0
    """How often the plugin's process has crashed during an update from this state."""
    addition: int = 0
    """`ResyncRecord.additions` when the state was last added."""
    failed_at: float = -inf
    """When a call last failed to take this state away, in the reactor's seconds."""

    def fits(self, member: Member) -> bool:
        """Return whether a member at this state's place is in this state."""
        # If services do not count, the member is compared with itself, so only the tags decide.
        own = self.member if self.has_services else member
        is_alike = own.services == member.services and own.unattended == member.unattended
        return is_alike and self.member.tags == member.tags

    def applied_to(self, member: Member) -> Member:
        """Return `member` as it was in this state, but with its present status."""
        if self.has_services:
            return replace(self.member, status=member.status, since=member.since)
        return replace(member, addr=self.row.addr, port=self.row.port, tags=self.member.tags)


class ResyncRecord:
    """Writes a new place at once, and all other changes after a delay that grows with the cluster.

    After a crash within that delay, the plugin gets an end or an update again, and the file lacks
    the newest tags. In return, no change of tags waits for the disk. A member that restarts is
    usually still in the file when it is back, so a rolling restart costs few writes.
    """

    def __init__(self, agent: Agent, plugin: str, state_dir: Path | None) -> None:
        """Read what an earlier daemon has stored. Without `state_dir`, nothing is stored."""
        path = None if state_dir is None else state_dir / FOLDER / f"{plugin}.json"
        self._file = StateFile(path, self._stored, agent.in_thread, agent.reactor)
        self._file.problem.connect(agent.report_problem)
        self._timer = Timer(agent.reactor, self._write_changes)
        self.follows_updates = False
        """Whether the plugin gets updates. Otherwise a place has one state, with the last tags."""
        self.additions = 0
        """How often `add` has been called."""
        self._states: dict[str, dict[Place, list[HeldState]]] = {}
        """By name and place, the states that the plugin may hold; the oldest of both come first."""
        self._by_address: dict[Address, tuple[Place, ...]] = {}
        self._forgotten: dict[Place, Row] = {}
        """The rows that stay in the file only until the next delayed write."""
        self._places_not_in_file: set[Place] = set()
        for row in (self._file.read(Stored) or Stored()).members:
            member = _member_in(row)
            if self.find(member) is None:
                self._list_at(place_of(member)).append(HeldState(member, row))

    # The states that the plugin may hold.

    @property
    def names(self) -> Collection[str]:
        """The names of the recorded members."""
        return self._states.keys()

    def places(self, name: str) -> Collection[Place]:
        """Return the recorded places of a member, the oldest first."""
        return self._states.get(name, ())

    def places_at(self, address: Address) -> Collection[Place]:
        """Return the recorded places of all members that have this address."""
        return self._by_address.get(address, ())

    def states(self, place: Place) -> list[HeldState]:
        """Return the recorded states at a place, the oldest first."""
        return self._states.get(place[0], {}).get(place, [])

    def find(self, member: Member) -> HeldState | None:
        """Return the recorded state in which a member is, or None."""
        return next((state for state in self.states(place_of(member)) if state.fits(member)), None)

    def member(self, name: str) -> Member:
        """Return a recorded member as it was last seen."""
        return next(reversed(self._states[name].values()))[-1].member

    def as_at(self, place: Place, member: Member) -> Member:
        """Return `member` in its newest state at a recorded place."""
        return self.states(place)[-1].applied_to(member)

    def add(self, members: Iterable[Member]) -> bool:
        """Record the states of these members as their newest, to be written after a delay.

        Returns whether the file lacks any of their places.
        """
        is_lacking = False
        self.additions += 1
        for member in members:
            place = place_of(member)
            states = self._list_at(place)
            # A place that was forgotten only just now is still in the file, and needs no write.
            if not states and self._forgotten.pop(place, None) is None:
                self._places_not_in_file.add(place)
            if state := next((known for known in states if known.fits(member)), None):
                if state is not states[-1]:  # the file has the order of the states too
                    self._write_later()
                states.remove(state)
            else:
                state = HeldState(member, _row_of(member))
                self._write_later()
            state.member = member
            state.has_services = self.follows_updates
            state.addition = self.additions
            if not self.follows_updates:
                states.clear()
            elif len(states) >= STATES_MAX:
                del states[STATES_MAX // 2]
            states.append(state)
            is_lacking |= place in self._places_not_in_file
        return is_lacking

    def remove(self, state: HeldState) -> bool:
        """Remove a state unless it is the last at its place; return whether it was removed."""
        states = self.states(place_of(state.member))
        has_others = len(states) > 1
        if has_others:
            states.remove(state)
            self._write_later()
        return has_others

    def remove_unless_added(self, member: Member, *, since: int) -> None:
        """`remove` a member's state, unless it was added again after `additions` was `since`."""
        state = self.find(member)
        if state and state.addition <= since:
            self.remove(state)

    def forget(self, place: Place) -> None:
        """Remove a place with all its states, if it is recorded."""
        name, address = place
        by_place = self._states.get(name, {})
        if place in by_place:
            self._forgotten[place] = by_place.pop(place)[-1].row
            if not by_place:
                del self._states[name]
            places = self._by_address.pop(address)
            if len(places) > 1:
                self._by_address[address] = tuple(other for other in places if other != place)
            self._write_later()

    # The file.

    def write(self) -> Deferred[str]:
        """Write the file now; fires when that is done, has failed, or has taken 5 s."""
        self._places_not_in_file.clear()
        return self._file.save_in_time()

    def stop(self) -> Deferred[str]:
        """Write the remaining changes; fires when that is done."""
        if self._timer.is_set:
            self._timer.cancel()
            self._write_changes()
        return self._file.stop()

    def _list_at(self, place: Place) -> list[HeldState]:
        """Return the list of the states at a place. The caller must fill it if it is new."""
        name, address = place
        by_place = self._states.setdefault(name, {})
        if place not in by_place:
            by_place[place] = []
            self._by_address[address] = (*self._by_address.get(address, ()), place)
        return by_place[place]

    def _write_later(self) -> None:
        if not self._timer.is_set:
            self._timer.set(WRITE_DELAY * max(1.0, len(self._states) / MEMBERS_PER_DELAY))

    def _write_changes(self) -> None:
        self._forgotten.clear()
        self._places_not_in_file.clear()
        self._file.save_soon()

    def _stored(self) -> Stored:
        lists = (states for by_place in self._states.values() for states in by_place.values())
        rows = [state.row for states in lists for state in states]
        return Stored([*self._forgotten.values(), *rows])


def _row_of(member: Member) -> Row:
    meta = encode_tags(member.tags, protocol=_PROTOCOL)
    return Row(as_bytes(member.name), member.addr, member.port, meta)


def _member_in(row: Row) -> Member:
    name = row.name.decode("utf-8", "surrogateescape")
    # The file has neither the status nor the six protocol versions, so those are placeholders.
    return Member(name, row.addr, row.port, tags_of(row.meta), Status.FAILED, bytes(6))

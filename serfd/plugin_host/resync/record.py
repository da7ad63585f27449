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
from serfd.base.address import unmap_ipv4
from serfd.events import Member, MemberEvent, MemberEventKind, Status
from serfd.plugin_host.resync.record_file import Gone, MemberEntry, RecordFile, StateRow
from serfd.protocol.serf.members import tags_of
from serfd.protocol.wire.gomsgpack import as_bytes
from serfd.protocol.wire.serf_messages import encode_tags
from serfd.system.timer import Timer

WRITE_DELAY = 1.0
"""Seconds from a change for which no call waits to its write."""
STATES_MAX = 16
"""The most states of one member at one address that are recorded; then the middle one is dropped.
The plugin most likely holds the oldest, which it has handled, or one of the newest."""
_PROTOCOL = 4
"""A version of Serf's protocol whose metadata has all tags."""

Address: TypeAlias = tuple[bytes, int]
Place: TypeAlias = tuple[str, Address]
"""A member's name, and one gossip address at which the member is or was."""


def place_of(member: Member) -> Place:
    """Return a member's name and gossip address. An IPv4 address in either form is one place."""
    return member.name, (unmap_ipv4(member.addr), member.port)


class HeldState(Struct, eq=False, gc=False):
    """One way in which a plugin may hold a member at a place."""

    member: Member
    row: StateRow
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
    """Remembers every state of a member that a plugin may hold.

    It writes a new place at once, and other changes of states after `WRITE_DELAY`.
    """

    def __init__(self, agent: Agent, plugin: str, state_dir: Path | None) -> None:
        """Read what an earlier daemon has stored. Without `state_dir`, nothing is stored."""
        self._file = RecordFile(agent, plugin, state_dir, self._entry_of)
        self._timer = Timer(agent.reactor, self._file.write_soon)
        self.follows_updates = False
        """Whether the plugin gets updates. Otherwise a place has one state, with the last tags."""
        self.additions = 0
        """How often `add` has been called."""
        self._states: dict[str, dict[Place, list[HeldState]]] = {}
        """By name and place, the states that the plugin may hold; the oldest of both come first."""
        self._by_address: dict[Address, tuple[Place, ...]] = {}
        self._places_not_in_file: set[Place] = set()
        self._spent: set[Place] = set()
        """The places that are left out of the file, because the call for their end has begun."""
        self._ending: dict[str, Member] = {}
        self._reaping: dict[str, Member] = {}
        """By name, the members of the call that `begin_call` has noted."""
        self._follows_reaps = False
        self.unreaped: dict[str, Member] = {}
        """By name, the members whose end the plugin has had, but not yet their reap."""
        self._interrupted: dict[bytes, MemberEntry] = {}
        """By name, the calls that an earlier daemon has begun, until they are listed."""
        for entry in self._file.entries.values():
            self._restore(entry)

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
            if not states:
                self._places_not_in_file.add(place)
            if state := next((known for known in states if known.fits(member)), None):
                if state is not states[-1]:  # the file has the order of the states too
                    self._write_later(member.name)
                states.remove(state)
            else:
                state = HeldState(member, _row_of(member))
                self._write_later(member.name)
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
            self._write_later(state.member.name)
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
            del by_place[place]
            self._spent.discard(place)
            self._places_not_in_file.discard(place)
            if not by_place:
                del self._states[name]
            places = self._by_address.pop(address)
            if len(places) > 1:
                self._by_address[address] = tuple(other for other in places if other != place)
            self._write_later(name)

    # Calls that no later daemon repeats, and reaps.

    def follow_reaps(self, *, has_hook: bool) -> None:
        """Note whether the plugin has `member_reap`; without it, none is owed."""
        self._follows_reaps = has_hook
        for name in () if has_hook else list(self.unreaped):
            del self.unreaped[name]
            self._write_later(name)

    def owe_reap(self, member: Member) -> None:
        """Note that the plugin gets the end of a member."""
        if self._follows_reaps:
            self.unreaped[member.name] = member
            self._write_later(member.name)

    def begin_call(self, event: MemberEvent) -> bool:
        """Note that the call for an end or a reap begins. Returns whether the file lacks that."""
        is_reap = event.kind is MemberEventKind.REAP
        begun = self._reaping if is_reap else self._ending
        new = [member for member in event.members if member.name not in begun]
        for member in new:
            begun[member.name] = member
            if not is_reap:
                self._spent.add(place_of(member))
            self._file.changed(member.name)
        return bool(new)

    def call_ended(self, *, is_repeated: bool) -> None:
        """Note that no noted call is under way; if it `is_repeated`, it is still owed."""
        if not (self._ending or self._reaping):
            return
        for name, member in self._ending.items():
            if is_repeated or not self.states(place_of(member)):
                self._spent.discard(place_of(member))
            self._file.changed(name)
        for name in self._reaping:
            if not is_repeated:
                self.unreaped.pop(name, None)
            self._file.changed(name)
        self._ending.clear()
        self._reaping.clear()
        self._file.write_soon()

    def revive(self, members: Iterable[Member]) -> None:
        """Note that these members are back, so they are owed an end again, and no reap."""
        for member in members:
            place = place_of(member)
            if place in self._spent:
                self._spent.remove(place)
                self._places_not_in_file.add(place)
                self._file.changed(member.name)
            if self.unreaped.pop(member.name, None) is not None:
                self._write_later(member.name)

    def interrupted_calls(self) -> list[MemberEvent]:
        """Return the calls that an earlier daemon has begun, and has not finished."""
        members: dict[MemberEventKind, list[Member]] = {}
        for entry in self._interrupted.values():
            if entry.ending is not None:
                kind = MemberEventKind.LEAVE if entry.ending.has_left else MemberEventKind.FAILED
                members.setdefault(kind, []).append(_member_of(entry.ending))
            if entry.reaping is not None:
                members.setdefault(MemberEventKind.REAP, []).append(_member_of(entry.reaping))
        return [MemberEvent(kind, tuple(gone)) for kind, gone in members.items()]

    def forget_interrupted(self) -> None:
        """Note that the `interrupted_calls` are stored elsewhere."""
        for name in self._interrupted:
            self._file.changed(_text(name))
        self._interrupted.clear()
        self._file.write_soon()

    # The file.

    def write(self) -> Deferred[str]:
        """Write the file now; fires when that is done, has failed, or has taken 5 s."""
        self._places_not_in_file.clear()
        return self._file.write()

    def stop(self) -> Deferred[str]:
        """Write the remaining changes; fires when that is done."""
        self._timer.cancel()
        return Deferred.fromCoroutine(self._file.stop())

    def _restore(self, entry: MemberEntry) -> None:
        for row in entry.states:
            member = _member_in(row)
            if self.find(member) is None:
                self._list_at(place_of(member)).append(HeldState(member, row))
        if entry.ending or entry.reaping:
            self._interrupted[entry.name] = entry
        gone = entry.ending or entry.unreaped
        if gone is not None and entry.reaping is None:
            self.unreaped[_text(entry.name)] = _member_of(gone)

    def _list_at(self, place: Place) -> list[HeldState]:
        """Return the list of the states at a place. The caller must fill it if it is new."""
        name, address = place
        by_place = self._states.setdefault(name, {})
        if place not in by_place:
            by_place[place] = []
            self._by_address[address] = (*self._by_address.get(address, ()), place)
        return by_place[place]

    def _write_later(self, name: str) -> None:
        self._file.changed(name)
        self._timer.set_within(WRITE_DELAY)

    def _entry_of(self, name: str) -> MemberEntry:
        places = (place for place in self.places(name) if place not in self._spent)
        earlier = self._interrupted.get(as_bytes(name), MemberEntry(b""))
        return MemberEntry(
            as_bytes(name),
            states=[state.row for place in places for state in self.states(place)],
            ending=_gone(self._ending.get(name)) or earlier.ending,
            unreaped=_gone(self.unreaped.get(name)),
            reaping=_gone(self._reaping.get(name)) or earlier.reaping,
        )


def _row_of(member: Member) -> StateRow:
    meta = encode_tags(member.tags, protocol=_PROTOCOL)
    return StateRow(as_bytes(member.name), member.addr, member.port, meta)


def _member_in(row: StateRow) -> Member:
    name = _text(row.name)
    # The file has neither the status nor the six protocol versions, so those are placeholders.
    return Member(name, row.addr, row.port, tags_of(row.meta), Status.FAILED, bytes(6))


def _gone(member: Member | None) -> Gone | None:
    return None if member is None else Gone(_row_of(member), member.status is not Status.FAILED)


def _member_of(gone: Gone) -> Member:
    return replace(_member_in(gone.row), status=Status.LEFT if gone.has_left else Status.FAILED)


def _text(name: bytes) -> str:
    return name.decode("utf-8", "surrogateescape")

"""Coalescing: changes that happen within a short time become one event (spec/serf 9)."""

from collections import Counter, deque

from msgspec import Struct

from serfd.events import Event, Member, MemberEvent, MemberEventKind, UserEvent

REPLACED_MAX = 256
"""A node remembers this many user events that newer ones have replaced."""


class CoalesceWindow(Struct, eq=False):
    """The time during which changes are held back.

    It ends `period` seconds after the first change, or `quiet` seconds after the last one if that
    is earlier.
    """

    period: float
    quiet: float
    latest_end: float | None = None
    due: float | None = None
    """When the window ends; monotonic seconds, None while nothing is held back."""

    def extend(self, now: float) -> None:
        """Hold back a change: open the window, or move its end."""
        if self.latest_end is None:
            self.latest_end = now + self.period
        self.due = min(self.latest_end, now + self.quiet)

    def close(self) -> None:
        """Nothing is held back any more."""
        self.latest_end = self.due = None


class UserCoalescer:
    """Holds back user events that may coalesce; of each name, only the newest is emitted."""

    def __init__(self, period: float, quiet: float) -> None:
        """With a `period` of 0, no event is held back."""
        self._is_enabled = period > 0
        self._newest: dict[str, list[UserEvent]] = {}
        """By name and choice: the events with the latest Lamport time."""
        self.held_from: int | None = None
        """The first Lamport time of the events that are held back; None if none is."""
        self.replaced: deque[UserEvent] = deque(maxlen=REPLACED_MAX)
        """The latest events that were dropped in favour of newer ones. They are kept so that a
        question about an event's outcome can tell them from events that have yet to arrive."""
        self.dropped: Counter[str] = Counter()
        """By name: the events of this window that gave way to one with another payload."""
        self.window = CoalesceWindow(period, quiet)

    def __len__(self) -> int:
        return sum(map(len, self._newest.values()))

    def take(self, event: UserEvent, now: float) -> bool:
        """Hold back an event. Return False if it must be emitted immediately."""
        if not self._is_enabled or not event.coalesce:
            return False
        held = self._newest.get(event.wire_name)
        if held is None or event.ltime > held[0].ltime:
            self._replace(held or [], by=event)
            self._newest[event.wire_name] = [event]
        elif event.ltime == held[0].ltime:
            held.append(event)
        else:
            self._replace([event], by=held[0])
        self.held_from = min(event.ltime, self.held_from or event.ltime)
        self.window.extend(now)
        return True

    def holds_older(self, event: UserEvent) -> bool:
        """Whether an earlier event of the same name is held back, for whichever members."""
        firsts = (events[0] for events in self._newest.values())
        return any(held.name == event.name and held.ltime < event.ltime for held in firsts)

    def flush(self) -> list[Event]:
        """Return the events that were held back in Lamport order, and forget them."""
        by_time = sorted(self._newest.values(), key=lambda events: events[0].ltime)
        flushed: list[Event] = [event for events in by_time for event in events]
        self._newest.clear()
        self.dropped.clear()
        self.held_from = None
        self.window.close()
        return flushed

    def _replace(self, events: list[UserEvent], *, by: UserEvent) -> None:
        self.replaced.extend(events)
        self.dropped.update(event.name for event in events if event.payload != by.payload)


class MemberCoalescer:
    """Holds back changes of members; of each member, only the last change is emitted.

    It is left out if the member is back where it was. Unlike in Serf, an update does not
    hide the join before it, and a member that is back with another address, other tags or other
    services is reported as updated.
    """

    def __init__(self, period: float, quiet: float) -> None:
        """With a `period` of 0, no change is held back."""
        self._is_enabled = period > 0
        self._last_changes: dict[str, tuple[MemberEventKind, Member]] = {}
        self._before_updates: dict[str, Member] = {}
        self._emitted: dict[str, tuple[MemberEventKind, Member]] = {}
        """By name: the last change of status that was emitted, and the member as last emitted."""
        self.window = CoalesceWindow(period, quiet)

    def take(self, event: MemberEvent, now: float) -> bool:
        """Hold back the change of a member. Return False if it must be emitted immediately."""
        if not self._is_enabled:
            return False
        for before in event.before:
            self._before_updates.setdefault(before.name, before)
        for member in event.members:
            self._last_changes[member.name] = _combined(
                self._last_changes.get(member.name), event.kind, member
            )
        self.window.extend(now)
        return True

    def flush(self) -> list[Event]:
        """Return the changes that were held back, one event for each kind, and forget them."""
        grouped: dict[MemberEventKind, list[Member]] = {}
        for name, (kind, member) in self._last_changes.items():
            emitted = self._emitted.pop(name, None)
            if kind is not MemberEventKind.REAP:
                self._emitted[name] = _combined(emitted, kind, member)
            # A change of status that repeats the last emitted one is no news. But a member that was
            # away and has joined again may have changed meanwhile, which makes an update.
            if emitted is None or kind is not emitted[0] or kind is MemberEventKind.UPDATE:
                grouped.setdefault(kind, []).append(member)
            elif kind is MemberEventKind.JOIN and _differ(emitted[1], member):
                self._before_updates[name] = emitted[1]
                grouped.setdefault(MemberEventKind.UPDATE, []).append(member)
        # HashiCorp's Serf does not clear these, and repeats updates forever (spec/serf 9).
        self._last_changes.clear()
        before_updates, self._before_updates = self._before_updates, {}
        self.window.close()
        return [
            MemberEvent.merged(kind, members, before_updates) for kind, members in grouped.items()
        ]


def _combined(
    earlier: tuple[MemberEventKind, Member] | None, kind: MemberEventKind, member: Member
) -> tuple[MemberEventKind, Member]:
    """An update changes the member, but not what happened to its status."""
    return earlier[0] if earlier and kind is MemberEventKind.UPDATE else kind, member


def _differ(one: Member, other: Member) -> bool:
    return any(
        getattr(one, field) != getattr(other, field)
        for field in ("addr", "port", "tags", "services")
    )

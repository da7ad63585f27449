"""`MemberView`: what this node sees of the members for `once`, and whether it may believe that.

The plugin's `Coordinator` learns here whom to ask.

The cable of n1 is pulled, and n1 sees n2 and n3 fail. It has nobody left to ask, so it would report
two healthy members as failed. It therefore waits while it is in doubt. But it may really be the
only one left, so it acts when no member has come or gone for `ALONE_TIME`.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from serfd.agent.agent import Agent
from serfd.agent.outages.rules import MEETING_TIME
from serfd.agent.view import may_act
from serfd.events import LIVING, Member, MemberEvent, MemberEventKind, Status, Trust, UserEvent
from serfd.plugin_host.once.change_history import ChangeHistory, Item
from serfd.plugin_host.once.ledger import PAUSE, Poll


@dataclass(eq=False, repr=False)
class MemberView:
    """Passes the changes of members to the `ChangeHistory`, and finds those that need a call."""

    _agent: Agent
    _history: ChangeHistory
    _has_started: Callable[[], bool]
    """Returns whether the daemon has begun to start its plugins."""

    def __post_init__(self) -> None:
        self._now: Callable[[], float] = self._agent.reactor.seconds
        self._stored: list[MemberEvent | UserEvent] = []
        """The events from before the restart, for as long as they wait for the other members."""
        self._members_changed_at = self._now()
        self._former = {member.name: member.address for member in self._agent.outages.absentees()}
        """The addresses of the members that were alive when the last daemon ended."""
        missing = self._agent.outages.missing_members()
        self._were_away = {member.name for member in missing} - self._former.keys()

    def start(self, stored: Iterable[MemberEvent | UserEvent]) -> None:
        """Note the members that live now, and the events that have waited since before."""
        now = self._now()
        date = self._agent.wall_clock()
        self._stored = list(stored)
        for event in self._stored:
            if not isinstance(event, MemberEvent):
                continue
            for member in event.members:
                age = max(0.0, date - (member.since or 0.0))
                # Date a stored change back to when it happened, since questions give its age.
                self._history.add(event.kind, member, now - age)
        for member in self._agent.members():
            if member.status in LIVING:
                self._history.found(member, now)

    def others(self) -> set[str]:
        """Return the names of the other living members."""
        living = {member.name for member in self._agent.members() if member.status in LIVING}
        return living - {self._agent.name}

    def is_living(self, name: str) -> bool:
        """Return whether a member lives, as far as this node knows."""
        member = self._agent.member(name)
        return member is not None and member.status in LIVING

    def not_left(self) -> list[str]:
        """Return the names of the other members that have not left, the latest change first."""
        members = sorted(
            self._agent.members(), key=lambda member: member.since or 0.0, reverse=True
        )
        names = (member.name for member in members if member.status is not Status.LEFT)
        return [name for name in names if name != self._agent.name]

    def news_in(self, event: MemberEvent) -> MemberEvent:
        """Note a change of members, and return it without the members that need no call."""
        if event.kind is MemberEventKind.REAP:
            return event
        # Only a member that comes or goes restarts the wait of `is_in_doubt`.
        if event.kind is not MemberEventKind.UPDATE:
            self._members_changed_at = self._now()
        elif not self._has_started():
            event = self._without_own_update(event)
        # Once this node has left, its trust is LEFT even if it is isolated, so assume that it is.
        trust = self._agent.trust
        is_cut_off = may_act.may_be_cut_off(trust) or trust is Trust.LEFT
        news = self._history.saw(event, self._now(), may_be_cut_off=is_cut_off)
        for item in news:
            item.is_probably_old = self._is_probably_old(item)
        return _members_of(event, news)

    def is_in_doubt(self, poll: Poll, claims: Callable[[MemberEvent | UserEvent], bool]) -> bool:
        """Return whether this node may be cut off. If that lasts, it may be the only one left.

        `claims` returns whether this node would handle an event.
        """
        has_lasted = self._now() >= self._members_changed_at + may_act.ALONE_TIME
        # Just after a restart, this node has nobody to ask, although others may have handled its
        # stored events. So it waits until it sees a member, unless it would handle none of them.
        if self._stored and (
            has_lasted or not self._awaits_others() or not any(map(claims, self._stored))
        ):
            self._stored = []
        # A node that has left could never take back a false report, so time does not end its doubt.
        if self._agent.trust is Trust.LEFT:
            return any(item.may_be_false_failure for item in poll.open_items)
        if has_lasted:
            return False
        doubt = may_act.doubt_about_outages(self._agent.outages.situation())
        return bool(self._stored or doubt)

    def _awaits_others(self) -> bool:
        """Return whether this node sees no member, but has seeds, or remembers or has left some."""
        if self.others():
            return False
        snapshot = self._agent.event_intake.layer.snapshot
        if snapshot is not None and snapshot.past.has_left_others:
            return True
        return self._agent.trust is not Trust.TRUSTED or bool(self._former or self._were_away)

    def _is_probably_old(self, item: Item) -> bool:
        """Return whether a member probably seems to join only because this node has just started.

        n2 and n3 restart together, and meet each other first. To both, n1 then looks like news.
        """
        member = item.member
        is_met = item.kind is MemberEventKind.JOIN and item.is_first_seen
        if not is_met or member is None or member.name in self._were_away:
            return False
        if member.name in self._former:
            is_soon = item.seen_at < self._agent.started_at + MEETING_TIME
            return is_soon and member.address == self._former[member.name]
        return (member.since or 0.0) < self._agent.seeds_tried_at + PAUSE

    def _without_own_update(self, event: MemberEvent) -> MemberEvent:
        """Return an update without this starting node, whose early tags no other member sees."""
        others = {member.name: member for member in event.members}
        own = others.pop(self._agent.name, None)
        if own is not None:
            self._history.found(own, self._now())
        return _with_members(event, list(others.values()))


def part_of(event: MemberEvent | UserEvent, items: Sequence[Item]) -> MemberEvent | UserEvent:
    """Return an event with only these of its items."""
    return event if isinstance(event, UserEvent) else _members_of(event, items)


def _members_of(event: MemberEvent, items: Sequence[Item]) -> MemberEvent:
    return _with_members(event, [item.member for item in items if item.member is not None])


def _with_members(event: MemberEvent, members: Sequence[Member]) -> MemberEvent:
    return MemberEvent.merged(event.kind, members, {member.name: member for member in event.before})

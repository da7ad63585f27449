"""`Terms`: what a plugin asks of the delivery of its events.

The defaults suit a plugin whose hooks do all the work. A bundled plugin may declare others: first
in its `Traits`, and from its start on through its `WorkLink`. What is stored follows the first.
Any plugin narrows its filters with `@on_event`.

A *filter* names events as in `event_handlers`: `member-join`, `user:deploy`, `*`.
"""

from collections.abc import Set
from math import inf
from typing import NamedTuple

from serfd.events import MemberEvent, ServiceEvent, UserEvent, is_notice


class Queue(NamedTuple):
    """One handler, whose waiting events are limited apart from those of the others."""

    name: str
    label: str
    """The handler, as the log shows it."""
    filters: frozenset[str]


class Terms(NamedTuple):
    """A plugin's rules for its rows and lanes."""

    takes_rows: bool = False
    """Whether its hooks take their rows. It then records itself what has begun and how that has
    ended, so the return of a hook means nothing."""
    filters: frozenset[str] | None = None
    """The events on which it acts; None for all, or if it has yet to tell."""
    has_fixed_filters: bool = False
    """Whether the filters follow from the plugin's code, so that no settings can change them."""
    may_gain_handlers: bool = False
    """Whether a handler for any other event may appear before that event's turn."""
    may_claim: bool = True
    """Whether the option `once` may choose this member. If not, it only follows the others."""
    shares_events: bool = False
    """Whether the plugin agrees with other members on one that acts for all. The option `once` then
    covers only its user events."""
    stores_changes: bool = False
    """Whether changes of members and services outlast a restart, as user events do."""
    lets_changes_pass: bool = False
    """Whether changes overtake a user event that is postponed for long."""
    lanes: int = 1
    """With 2, user events and changes do not wait for each other."""
    keeps_apart: bool = False
    """Whether no events are merged, and `queue_max` limits them instead of the mailbox's size."""
    queues: tuple[Queue, ...] = ()
    queue_max: int = 0
    """The most events that may wait for each of the `queues`."""
    stop_patience: float = inf
    """Seconds that a stop gives the rows to begin. If finite, it leaves running work alone."""
    program_age_max: float = inf
    """Seconds after which its programs have been killed, unless that is impossible."""

    def matches(self, event: object) -> bool:
        """Return whether the plugin acts on an event, as far as its filters say."""
        if self.filters is None:
            return True
        names = filters_for(event)
        return not names or not self.filters.isdisjoint(names)

    def count_handlers(self, event: object) -> int:
        """Return how many handlers match an event. A plugin without `queues` counts as one."""
        if not self.queues:
            return int(self.matches(event))
        names = filters_for(event)
        return sum(not queue.filters.isdisjoint(names) for queue in self.queues)

    @property
    def awaits_filters(self) -> bool:
        """Whether the plugin has yet to name the events on which it acts."""
        return self.takes_rows and self.filters is None

    @property
    def matches_user_events(self) -> bool:
        """Whether the plugin acts on some user event."""
        return self.filters is None or any(item.startswith(("*", "user")) for item in self.filters)


def filters_for(event: object) -> Set[str]:
    """Return the filters that match an event; none if it is not a kind that a filter can name."""
    match event:
        case UserEvent():
            return {f"user:{event.name}", "user", "user:", "*"}
        case MemberEvent() if is_notice(event):  # handlers for `*` were written for Serf's events
            return {event.name}
        case MemberEvent():
            return {event.name, "*"}
        case ServiceEvent():
            return {"service-changed"}
        case _:
            return frozenset()

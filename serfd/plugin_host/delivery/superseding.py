"""Decides which failures a success makes up for. It changes no row.

The deploy v1 fails, and v2 succeeds. Then v1 is *superseded*: it is no warning any more, and its
retry needs `-force`, since that would undo v2. The hard part is to know which of two events is the
later, because no one measure holds:

| measure | misleads when |
|---|---|
| the place in the list | a retry has left the list early, or a replay brings old events |
| the Lamport time | all members restart, and the times begin anew |
| the date | the clock is set back |

So the place decides where it can, and the other two only where it says nothing.
"""

from collections.abc import Callable, Container, Hashable, Iterable
from math import inf

from serfd.agent.event_outcomes import OutcomeState
from serfd.events import Member, MemberEvent, UserEvent, is_notice
from serfd.plugin_host.delivery.failed_list import FailedList
from serfd.plugin_host.delivery.row import (
    HANDLED,
    SUPERSEDED,
    Logged,
    Row,
    id_of,
    identity_of,
    is_newer,
    kind_of,
    members_of,
    why_changed,
)


def superseded_user_events(
    success: Row,
    failed: FailedList,
    queued: Container[Hashable],
    handled_at: Callable[[UserEvent], float],
) -> list[Row]:
    """Return the failures that a user event supersedes. `queued` has the open rows' identities."""
    handled = success.event
    assert type(handled) is UserEvent

    def has_failed_before(identity: Hashable, row: Row) -> bool:
        # A replay has brought both. A restart before the failed one's call would keep the marker.
        is_replayed = row.listing.has_come_again or identity in queued
        if is_replayed and is_newer(row.event, than=handled):
            return False
        # A success after the failure counts too, since Lamport times can begin anew. Its arrival
        # would not do: a replay may bring an event that another member has handled long ago.
        return is_newer(handled, than=row.event) or handled_at(handled) > row.ended_at

    own_identity = identity_of(handled)
    has_left_list = bool(success.ended_at) and own_identity not in failed
    # The place of a replay is from its arrival, and older events of it may have failed since.
    goes_by_lamport_time = has_left_list or success.opening.is_replay
    is_listed_earlier = not has_left_list
    superseded = []
    for identity, row in failed.items():
        if identity == own_identity:
            is_listed_earlier = False
        is_namesake = type(row.event) is UserEvent and row.event.name == handled.name
        if not is_namesake or row.listing.is_superseded:
            continue
        is_older = goes_by_lamport_time and is_newer(handled, than=row.event)
        if is_older or (is_listed_earlier and has_failed_before(identity, row)):
            superseded.append(row)
    return superseded


def superseded_changes(
    handled: Logged,
    failed: FailedList,
    ended_changes: Iterable[Row],
    find_member: Callable[[str], Member | None],
) -> list[Row]:
    """Return the failed changes of this one's kind whose members are covered, or have changed."""
    kind = kind_of(handled)
    alike = (row for row in failed.values() if kind_of(row.event) == kind)
    rows = [row for row in alike if not (row.listing.is_superseded or is_notice(row.event))]
    if not rows:
        return []
    # A start reports the members anew, but in other batches.
    successes: dict[str, tuple[float, float]] = {}  # by member: the place, and the date
    failure_places: dict[str, int] = {}
    for place, ended in enumerate(ended_changes):
        if ended.state is OutcomeState.FAILED:
            failure_places[id_of(ended.event)] = place
        elif ended.state in HANDLED and kind_of(ended.event) == kind:
            successes |= dict.fromkeys(members_of(ended.event), (place, ended.ended_at))
    successes |= dict.fromkeys(members_of(handled), (inf, inf))

    def is_replaced(row: Row) -> bool:
        if type(row.event) is not MemberEvent or why_changed(row.event, find_member):
            return True
        latest = [successes.get(name, (-1, 0.0)) for name in members_of(row.event)]
        own_place = failure_places.get(id_of(row.event))
        if own_place is None:  # it has no result, so only dates can tell
            return all(date > row.ended_at for _, date in latest)
        return all(place > own_place for place, _ in latest)

    return [row for row in rows if is_replaced(row)]


def outdated_at_failure(
    row: Row,
    outdated: str,
    *,
    listed: Row | None,
    latest: Iterable[Row],
    is_past: Callable[[UserEvent], bool],
) -> str:
    """Return `Listing.outdated` for a row that fails now, and for which the caller has `outdated`.

    `listed` is its event's row in the list, and `latest` are the last rows that have ended.
    `is_past` returns whether the node knows an event, which it does not after a cold start.
    """
    event = row.event
    successes = (ended.event for ended in latest if ended.state in HANDLED)
    handled = [other for other in successes if type(other) is UserEvent]
    if listed is not None:
        is_judged_anew = listed.listing.has_come_again and listed.listing.is_superseded
        if not is_judged_anew:
            return outdated or listed.listing.outdated
    # It may have arrived late, as after a partition.
    newer = [other for other in handled if is_newer(other, than=event)]
    if newer and type(event) is UserEvent and is_past(event):
        # The retry of v1 from before a cold start succeeds, and v2 then fails with a lower time.
        newer = [other for other in newer if is_past(other)]
    return SUPERSEDED if newer else outdated

"""Lists the user events that this member knows, each with what has become of it here.

The list has no memory of its own. It is derived from the node's ring, which has the latest events
of the whole cluster, and from the plugins' tables, whose results outlast a restart.
"""

from collections.abc import Collection
from math import isfinite

from msgspec import Struct

from serfd.agent.agent import Agent
from serfd.agent.event_outcomes import EventTrace
from serfd.agent.event_outcomes import OutcomeState as State
from serfd.events import UserEvent
from serfd.features.status.overview.event_search import KnownEvent
from serfd.protocol.serf.choices import chosen_among
from serfd.protocol.serf.user_events import event_digest

_NO_HANDLER = (State.NONE, State.IGNORED)


class ListedEvent(Struct):
    """A user event on this member."""

    known: KnownEvent
    payload: bytes | None = None
    """None if only a result is left of the event."""
    time: float = 0.0
    """The date of its arrival, or with `is_undated` only its place among the others."""
    is_undated: bool = True
    is_late: bool = False
    """Whether it came in another member's state, and so may have been sent long before `time`."""
    is_for_others: bool = False
    states: dict[str, State] = {}
    """By plugin, for those that have a handler for it."""


def latest_events(agent: Agent, most: int, uncounted: Collection[str]) -> list[ListedEvent]:
    """Return the `most` newest events, the newest first.

    Events with an `uncounted` name come on top of that, but only while the ring has them.
    """
    latest = []
    for event in reversed(_listed_events(agent)):
        if not most:
            break
        if event.known.name not in uncounted:
            latest.append(event)
            most -= 1
        elif event.known.is_recent:
            latest.append(event)
    return latest


def events_at(agent: Agent, ltime: int) -> list[ListedEvent]:
    """Return the events with this Lamport time."""
    return _listed_events(agent, ltime)


def _listed_events(agent: Agent, ltime: int | None = None) -> list[ListedEvent]:
    """Return the events, or only those with this Lamport time, the newest last."""
    intake = agent.event_intake
    recent = [event for event in intake.recent() if ltime in (None, event.ltime)]
    in_ring = [_from_ring(agent, event) for event in recent]
    found = {listed.known.digest: listed for listed in in_ring}
    own = [event for event, it in zip(recent, in_ring, strict=True) if not it.is_for_others]
    digests: dict[UserEvent, bytes] = {}  # most events are in several tables
    for trace in agent.plugin_host.event_traces(own):
        event = trace.event
        if ltime is not None and event.ltime != ltime:
            continue
        if type(event) is not UserEvent:
            digest = event.digest
        elif (digest := digests.get(event)) is None:
            digest = digests[event] = event_digest(event)
        if digest not in found:
            found[digest] = ListedEvent(KnownEvent(event.ltime, event.name, event.envelope, digest))
        _take(found[digest], trace)
    for listed in in_ring:
        if intake.receiver.holds(listed.known.digest):
            _explain_unknown(listed, State.WAITING)
    for event in intake.receiver.replaced:
        if replaced := found.get(event_digest(event)):
            _explain_unknown(replaced, State.REPLACED)
    for digest in found.keys() & intake.receiver.late:
        found[digest].is_late = True
    _place_undated(agent, in_ring)
    return sorted(found.values(), key=lambda listed: (listed.time, listed.known.ltime))


def _from_ring(agent: Agent, event: UserEvent) -> ListedEvent:
    intake = agent.event_intake
    digest = event_digest(event)
    known = KnownEvent(event.ltime, event.name, event.envelope, digest, event.payload)
    is_chosen = intake.was_chosen(digest)
    if is_chosen is None:  # as after a restart; `serfctl outcome` then goes by the present tags too
        is_chosen = bool(chosen_among([agent.me], event.envelope))
    listed = ListedEvent(known, event.payload, is_for_others=not is_chosen)
    age = agent.reactor.seconds() - intake.receiver.handled.delivered_at(digest)
    if intake.receiver.holds(digest):
        age = 0.0
    if isfinite(age):
        listed.time = agent.wall_clock() - age
        listed.is_undated = False
    return listed


def _take(listed: ListedEvent, trace: EventTrace) -> None:
    listed.is_for_others = False  # whatever this member's tags have become since
    if type(trace.event) is UserEvent:
        listed.payload = trace.event.payload
    if trace.state in _NO_HANDLER:
        listed.states.pop(trace.plugin, None)
    else:
        listed.states[trace.plugin] = trace.state
    if trace.arrived_at:
        # The latest arrival counts, because an equal event can come again after a cold start.
        listed.time = trace.arrived_at if listed.is_undated else max(listed.time, trace.arrived_at)
        listed.is_undated = False
    elif listed.is_undated and trace.seen_at:
        listed.time = min(listed.time or trace.seen_at, trace.seen_at)


def _explain_unknown(listed: ListedEvent, reason: State) -> None:
    """Give a state to the plugins that lack a record because the node has not emitted the event."""
    for plugin, state in listed.states.items():
        if state is State.UNKNOWN:
            listed.states[plugin] = reason


def _place_undated(agent: Agent, in_ring: list[ListedEvent]) -> None:
    """Put each event without a time before the daemon's start, and before those that follow it."""
    latest = agent.wall_clock() - (agent.reactor.seconds() - agent.started_at)
    for listed in reversed(in_ring):
        listed.time = listed.time or latest
        latest = min(latest, listed.time)

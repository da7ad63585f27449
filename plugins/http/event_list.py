"""`/v1/events/list`: the user events that this member knows, and how each has ended here."""

from dataclasses import dataclass
from typing import Any

from serfd.hooks import Agent, HttpAnswer
from serfd.hooks._bundled import ListedEvent, events_at, latest_events, timestamp

from .access import Caller, Right
from .encoding import answer_json, choice_json, payload_json
from .event_ids import EventIds, ltime_in
from .job_requests import REPORTS, is_report, public_payload
from .models import UserEventJson, UserEvents
from .router import Call, Route

LISTED_DEFAULT = 500

_OPTIONS = {
    "limit": f"the number of events, by default {LISTED_DEFAULT}, at most 9999",
    "id": "only the event with this id",
}


@dataclass(eq=False, repr=False)
class EventList:
    """Reads the events from the daemon at each request."""

    ids: EventIds

    def route(self) -> Route:
        """Return the route."""
        return Route(
            "GET", "/v1/events/list", Right.READ, self._list,
            "The user events that this node knows, and how each has ended on it",
            options=_OPTIONS, returns=UserEvents,
        )  # fmt: skip

    def find(self, agent: Agent, identity: str) -> ListedEvent | None:
        """Return the event with this id, if the member still knows it."""
        ltime = ltime_in(identity)
        events = [] if ltime is None else events_at(agent, ltime)
        return next((it for it in events if self.ids.id_of(it.known.digest) == identity), None)

    def _list(self, call: Call) -> HttpAnswer:
        limit = call.number("limit", LISTED_DEFAULT, digits=4)
        if identity := call.option("id"):
            found = self.find(call.agent, identity)
            events = [found] if found else []
        else:
            latest = latest_events(call.agent, limit, uncounted=REPORTS)
            events = [it for it in latest if not is_report(it.known.name, it.payload)][:limit]
        return answer_json(UserEvents([self._json_of(event, call.caller) for event in events]))

    def _json_of(self, event: ListedEvent, caller: Caller) -> UserEventJson:
        known = event.known
        return UserEventJson(
            self.ids.id_of(known.digest),
            timestamp(event.time),
            known.name,
            known.ltime,
            {plugin: state.value for plugin, state in event.states.items()},
            is_undated=event.is_undated,
            is_late=event.is_late,
            is_for_others=event.is_for_others,
            withheld=not caller.sees_payloads,
            **choice_json(known.envelope),
            **_payload_for(caller, event),
        )


def _payload_for(caller: Caller, event: ListedEvent) -> dict[str, Any]:
    if event.payload is None or not caller.sees_payloads:
        return {}
    if caller.right >= Right.ADMIN:
        return payload_json(event.payload)
    return payload_json(public_payload(event.known.name, event.payload))

"""What `serfctl event -wait` and `serfctl outcome` show, as streams for the dashboard."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from serfd.hooks import HttpAnswer, HttpStream, UserEvent
from serfd.hooks._bundled import (
    EventWait,
    KnownEvent,
    Tasks,
    event_digest,
    event_wait,
    events_stored,
    summary_of,
    table_rows,
    without_handler,
)

from .access import Caller, Right
from .encoding import json_of
from .event_list import EventList
from .events import NDJSON, SSE, EventLog, Format, Streams, format_for
from .router import Call, Refused, Route
from .withheld import outcome_rows_for
from .writes import EventBody

TIMEOUT = 600.0
"""Seconds for which a stream waits for handlers, as serfctl does by default."""


@dataclass(eq=False, repr=False)
class Outcomes:
    """Answers the paths that follow a user event until its handlers have ended."""

    log: EventLog
    event_list: EventList
    streams: Streams

    def routes(self) -> list[Route]:
        """Return the routes, with the right that each needs."""
        return [
            Route(
                "POST", "/v1/events/wait", Right.WRITE, self._send,
                "Send a user event, and return a stream of its outcome on all members",
                body=EventBody, media=(SSE, NDJSON),
            ),
            Route(
                "GET", "/v1/events/{event}/outcome", Right.READ, self._look_up,
                "Return a stream of the outcome of the user event with this id in `/v1/events/list`"
                " or `/v1/events`",
                media=(SSE, NDJSON),
            ),
        ]  # fmt: skip

    async def _send(self, call: Call) -> HttpAnswer:
        self.streams.check_room()
        body = call.body(EventBody)
        wait = event_wait(call.agent, body.wire_name(), is_admin=_is_admin(call.caller))
        event = await wait.send(body.content(), coalesce=body.coalesce)
        await events_stored(call.agent)
        # The event is sent, so a refusal for lack of room would now be a lie.
        return self.streams.admit(*self._stream(call, wait, event))

    async def _look_up(self, call: Call) -> HttpAnswer:
        self.streams.check_room()
        (identity,) = call.values
        listed = self.event_list.find(call.agent, identity)
        event = listed.known if listed else self.log.user_event(identity)
        if event is None:
            hint = "serfctl outcome may still find it"
            raise Refused(404, "this node no longer lists that event", hint=hint)
        wait = event_wait(call.agent, event.envelope or event.name, is_admin=_is_admin(call.caller))
        await wait.recall(event)
        return self.streams.answer(*self._stream(call, wait, event))

    def _stream(
        self, call: Call, wait: EventWait, event: UserEvent | KnownEvent
    ) -> tuple[Format, Callable[[HttpStream], Callable[[], object]]]:
        """Return the format, and what writes a `progress` after each round, and then `done`."""
        form = format_for(call.request)
        digest = event.digest if isinstance(event, KnownEvent) else event_digest(event)
        identity = self.event_list.ids.id_of(digest)

        async def follow(stream: HttpStream) -> None:
            def report(record: Mapping[str, Any]) -> None:
                is_done = record["Type"] == "result"
                kind = "done" if is_done else "progress"
                outcome = record if is_done else wait.result_so_far()
                table = _table_for(call.caller, outcome, is_chosen=bool(event.envelope))
                stream.write(form.record(kind, json_of({kind: {"id": identity, **table}})))

            await call.agent.sleep(0)  # a stream can only be closed after `begin` has returned
            try:
                await wait.follow(event, TIMEOUT, report)
            finally:
                stream.close()

        def begin(stream: HttpStream) -> Callable[[], object]:
            return Tasks(call.agent.logger).start(follow(stream), "the wait for an event").cancel

        return form, begin


def _is_admin(caller: Caller) -> bool:
    return caller.right >= Right.ADMIN


def _table_for(caller: Caller, outcome: Mapping[str, Any], *, is_chosen: bool) -> dict[str, object]:
    result = outcome["Result"]
    rows = outcome_rows_for(caller, outcome["Members"])
    return {
        "result": result,
        "summary": summary_of(result, rows, is_chosen),
        "rows": table_rows(rows),
        "without_handler": without_handler(rows),
        "withheld": rows != outcome["Members"],
    }

"""`/v1/cluster`: what `serfctl status -all` shows, and what `serfctl maint -node` does."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from serfd.hooks import (
    ClusterDeploys,
    ClusterStatus,
    CommandError,
    HttpAnswer,
    HttpStream,
    LastInstance,
    Struct,
)
from serfd.hooks._bundled import Tasks

from .access import Right
from .directory import member_named
from .encoding import answer_json, json_of
from .events import NDJSON, SSE, Streams, format_for
from .router import Call, Route
from .withheld import status_for


class UndrainBody(Struct, kw_only=True, forbid_unknown_fields=True):
    """What is to return."""

    member: str
    instance: str = ""
    """The id of an instance or the name of a service; empty: the whole member."""


class DrainBody(UndrainBody, kw_only=True, forbid_unknown_fields=True):
    """What is to be drained, and why."""

    reason: str = ""
    force: bool = False
    """Drain even the last instance of a service."""


@dataclass(eq=False, repr=False)
class Cluster:
    """Answers the paths under `/v1/cluster`."""

    streams: Streams

    def routes(self) -> list[Route]:
        """Return the routes, with the right that each needs."""
        return [
            Route(
                "GET", "/v1/cluster", Right.READ, self._status,
                "Ask all members for their problems, their maintenance, and deploys under way",
                returns=ClusterStatus,
            ),
            Route(
                "GET", "/v1/cluster/deploys", Right.READ, self._deploys,
                "Ask all members for their version of each service, and for the last deploys",
                returns=ClusterDeploys,
            ),
            Route(
                "POST", "/v1/cluster/drain", Right.ADMIN, self._drain,
                "Drain any member or one of its instances, and return a stream of the progress",
                body=DrainBody, media=(SSE, NDJSON),
            ),
            Route(
                "POST", "/v1/cluster/undrain", Right.ADMIN, self._undrain,
                "End maintenance on any member, and return a stream of the progress",
                body=UndrainBody, media=(SSE, NDJSON),
            ),
        ]  # fmt: skip

    async def _status(self, call: Call) -> HttpAnswer:
        return answer_json(status_for(call.caller, await call.agent.cluster_status()))

    async def _deploys(self, call: Call) -> HttpAnswer:
        return answer_json(await call.agent.cluster_deploys())

    def _drain(self, call: Call) -> HttpAnswer:
        wanted = call.body(DrainBody)
        return self._follow(call, wanted, enable=True, reason=wanted.reason, force=wanted.force)

    def _undrain(self, call: Call) -> HttpAnswer:
        return self._follow(call, call.body(UndrainBody), enable=False)

    def _follow(self, call: Call, target: UndrainBody, **order: Any) -> HttpAnswer:
        """Begin a drain or a return; stream its `progress` records, and then `done` or `error`."""
        member = member_named(call.agent, target.member).name
        form = format_for(call.request)
        act = partial(
            call.agent.change_maintenance, member, target.instance, by=call.caller.user, **order
        )

        async def report(stream: HttpStream) -> None:
            def write(kind: str, value: object, **more: object) -> None:
                stream.write(form.record(kind, json_of({kind: value, **more})))

            await call.agent.sleep(0)  # a stream can only be closed after `begin` has returned
            try:
                write("done", await act(progress=partial(write, "progress")))
            except (CommandError, ValueError) as error:
                write("error", str(error), is_last_instance=isinstance(error, LastInstance))
            finally:
                stream.close()

        def begin(stream: HttpStream) -> Callable[[], object]:
            _ = Tasks(call.agent.logger).start(report(stream), "a drain or a return")
            return lambda: None  # a drain goes on without its client

        return self.streams.answer(form, begin)

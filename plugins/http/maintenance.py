"""The paths that begin and end maintenance, and wait until the readers have applied that."""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any

from serfd.hooks import Agent, DrainIncomplete, DrainState, HttpAnswer, LastInstance, Struct

from .access import Right
from .encoding import answer_json
from .registration import id_of, refusals
from .router import Call, Refused, Route, seconds_of

_PATHS = {"/v1/maintenance/{id}": "an instance or a service", "/v1/maintenance": "the node"}
_WAIT = {
    "wait": "`1`: answer when the readers have applied the change; status 504 after the timeout.",
    "timeout": "With `wait`, how long to wait for them; default `1m`.",
    "delay": "With `wait`, the time for requests in flight; default `2s` for PUT, otherwise none.",
}
_BEGIN = {
    **_WAIT,
    "force": "`1`: with `wait`, drain even the last instance, which otherwise gets status 409.",
    "until_restart": "`1`: end when serfd has next started and the checks pass.",
    "until_gone": "`1`: end when the instance goes or is replaced; needs the id of an instance.",
}


class MaintenanceBody(Struct, forbid_unknown_fields=True):
    """Why an instance is withdrawn."""

    reason: str = ""


class Waited(Struct, omit_defaults=True):
    """Success; the fields are there only with `wait`."""

    confirmed: Sequence[str] | None = None
    """The members whose readers have applied the change."""
    unconfirmed: Mapping[str, str] | None = None
    """The members that may be readers but cannot confirm, each with the reason."""
    kept: Sequence[str] | None = None
    """A sentence for each resource that the node could not hand over."""
    warnings: Sequence[str] | None = None
    """If there are any: a sentence for each resource that has no quorum without the node."""


class Maintenance:
    """Answers the paths under `/v1/maintenance`."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent

    def routes(self) -> list[Route]:
        """Return the paths."""
        routes = []
        for path, what in _PATHS.items():
            routes += [
                Route(
                    "PUT", path, Right.WRITE, self._maintain, f"Withdraw {what}", _BEGIN,
                    body=MaintenanceBody, returns=Waited,
                ),
                Route(
                    "DELETE", path, Right.WRITE, self._maintain, f"End the maintenance of {what}",
                    _WAIT, returns=Waited,
                ),
            ]  # fmt: skip
        return routes

    async def _maintain(self, call: Call) -> HttpAnswer:
        # An empty id stands for the whole node.
        instance = id_of(call) if call.values else ""
        enable = call.request.method == "PUT"
        reason = call.body(MaintenanceBody).reason
        asked: dict[str, Any] = {
            name: _flag(call, name) for name in ("until_restart", "until_gone")
        }
        asked["by"] = call.caller.user and f"{call.caller.user} on {self._agent.name}"
        times = {
            name: seconds_of(call.option(name), inf)
            for name in ("timeout", "delay")
            if name in call.options
        }
        if not _flag(call, "wait"):
            if times:
                raise Refused(400, f"{min(times)} needs wait=1")
            with refusals():
                await self._agent.registry.set_maintenance(
                    instance, enable=enable, reason=reason, **asked
                )
            return answer_json(Waited())
        try:
            with refusals():
                state = await self._wait(call, instance, reason, times, asked)
        except LastInstance as error:
            raise Refused(409, str(error), hint="force=1 drains it anyway") from None
        except DrainIncomplete as error:
            raise Refused(504, str(error)) from None
        return answer_json(
            Waited(state.confirmed, state.unconfirmed, state.kept, state.warnings or None)
        )

    async def _wait(
        self, call: Call, instance: str, reason: str, times: Any, asked: Any
    ) -> DrainState:
        """Drain for PUT, or else undrain; `times` and `asked` are further keyword arguments."""
        if call.request.method != "PUT":
            return await self._agent.undrain(instance, **times)
        force = _flag(call, "force")
        return await self._agent.drain(instance, reason=reason, force=force, **times, **asked)


def _flag(call: Call, name: str) -> bool:
    value = call.option(name, "0")
    if value not in ("", "1", "true", "0", "false"):
        raise Refused(400, f"{name} is {value!r}, expected 1 or 0")
    return value in ("", "1", "true")

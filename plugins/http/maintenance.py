"""The paths that begin and end maintenance, and wait until the readers have applied that."""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any

from serfd.hooks import DrainIncomplete, HttpAnswer, LastInstance, Struct

from .access import Right
from .encoding import answer_json
from .registration import id_of, refusals
from .router import Call, Refused, Route, seconds_of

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


async def _maintain(call: Call) -> HttpAnswer:
    agent = call.agent
    # An empty id stands for the whole node.
    instance = id_of(call) if call.values else ""
    enable = call.request.method == "PUT"
    terms: dict[str, Any] = {
        "reason": call.body(MaintenanceBody).reason,
        "until_restart": _flag(call, "until_restart"),
        "until_gone": _flag(call, "until_gone"),
        "by": call.caller.user and f"{call.caller.user} on {agent.name}",
    }
    times: dict[str, Any] = {
        name: seconds_of(call.option(name), inf)
        for name in ("timeout", "delay")
        if name in call.options
    }
    if not _flag(call, "wait"):
        if times:
            raise Refused(400, f"{min(times)} needs wait=1")
        with refusals():
            await agent.registry.set_maintenance(instance, enable=enable, **terms)
        return answer_json(Waited())
    try:
        with refusals():
            if enable:
                state = await agent.drain(instance, force=_flag(call, "force"), **times, **terms)
            else:
                state = await agent.undrain(instance, **times)
    except LastInstance as error:
        raise Refused(409, str(error), hint="force=1 drains it anyway") from None
    except DrainIncomplete as error:
        raise Refused(504, str(error)) from None
    return answer_json(
        Waited(state.confirmed, state.unconfirmed, state.kept, state.warnings or None)
    )


def _flag(call: Call, name: str) -> bool:
    value = call.option(name, "0")
    if value not in ("", "1", "true", "0", "false"):
        raise Refused(400, f"{name} is {value!r}, expected 1 or 0")
    return value in ("", "1", "true")


def _routes(path: str, what: str) -> list[Route]:
    return [
        Route(
            "PUT", path, Right.WRITE, _maintain, f"Withdraw {what}", _BEGIN,
            body=MaintenanceBody, returns=Waited,
        ),
        Route(
            "DELETE", path, Right.WRITE, _maintain, f"End the maintenance of {what}", _WAIT,
            returns=Waited,
        ),
    ]  # fmt: skip


ROUTES = [
    *_routes("/v1/maintenance/{id}", "an instance or a service"),
    *_routes("/v1/maintenance", "the node"),
]

"""The paths of Consul's agent by which programs register services and checks.

They also report a check's status, switch maintenance on and off, and list this node's checks. The
empty id of an instance stands for the node itself.
"""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from serfd.hooks import CheckStatus, HttpAnswer

from ..access import Right
from ..encoding import answer_json
from ..registration import id_of, refusals
from ..router import Call, Refused, Route
from .definitions import Fields, check_table, service_table
from .filters import FILTER, filter_of

_SHARED = {"token": "the token, instead of a header"} | dict.fromkeys(
    ("dc", "ns", "partition", "pretty", "stale", "consistent", "wait"),
    "ignored: this concerns only the node that answers",
)
_REPLACE = {"replace-existing-checks": "remove the service's checks that the body lacks"}
_OBJECT = Mapping[str, Any]
_NOTE = {"note": "the check's output"}
_SWITCH = {"enable": "true or false", "reason": "for people"}
_BOOLEANS = {"1": True, "t": True, "true": True, "0": False, "f": False, "false": False}
_NO_REASON = (
    "Maintenance mode is enabled for this {}, but no reason was provided. "
    "This is a default message."
)

Change = Callable[[Call], Awaitable[None] | None]


def _register(call: Call) -> Awaitable[None]:
    instance, table = service_table(_fields(call))
    # `?replace-existing-checks` without a value means true.
    replace = call.option("replace-existing-checks", "false").lower()
    keeps_old_checks = replace not in ("", "true")
    return call.agent.registry.register(
        instance, table, keep_checks=keeps_old_checks, take_ids=True
    )


def _register_check(call: Call) -> Awaitable[None]:
    fields = _fields(call)
    instance = fields.take("ServiceID")
    table = check_table(fields)
    if not table["name"]:
        raise Refused(400, "Missing check name")
    table["id"] = table["id"] or table["name"]
    return call.agent.registry.register_check(instance, table, take_ids=True)


def _maintain(call: Call) -> Awaitable[None]:
    enable = _BOOLEANS.get(call.option("enable").lower())
    if enable is None:
        raise Refused(400, f"enable is {call.option('enable')!r}, expected true or false")
    instance = id_of(call) if call.values else ""
    # This raises for anything but an instance's id or the node. `set_maintenance` would also
    # accept a service's name, which Consul does not.
    call.agent.registry.check_exists(instance)
    by = call.caller.user and f"{call.caller.user} on {call.agent.name}"
    return call.agent.registry.set_maintenance(
        instance, enable=enable, reason=call.option("reason"), by=by
    )


def _report(status: str, call: Call) -> None:
    call.agent.registry.report(id_of(call), status, call.option("note"))


def _update(call: Call) -> None:
    fields = _fields(call)
    call.agent.registry.report(id_of(call), fields.take("Status"), fields.take("Output"))


def _checks(call: Call) -> HttpAnswer:
    services = {service.id: (service.name, service.tags) for service in call.agent.me.services}

    def entry(check: CheckStatus) -> dict[str, Any]:
        service, tags = services.get(check.instance, ("", ()))
        return {
            "Node": call.agent.name,
            "CheckID": check.id,
            "Name": check.name or f"Service '{service}' check",
            "Status": check.status,
            "Notes": check.notes,
            "Output": check.output,
            "ServiceID": check.instance,
            "ServiceName": service,
            "ServiceTags": tags,
            "Type": check.kind,
            "Definition": {},
            "CreateIndex": 0,
            "ModifyIndex": 0,
        }

    # The dummy entry only shows the parser of `?filter=` which fields an entry has.
    matches = filter_of(call, entry(_maintenance("", "")))
    withdrawn = [
        _maintenance(*withdrawal) for withdrawal in call.agent.registry.maintenance().items()
    ]
    entries = map(entry, (*withdrawn, *call.agent.registry.checks()))
    return answer_json({check["CheckID"]: check for check in filter(matches, entries)})


def _put(
    path: str, change: Change, summary: str, options: Mapping[str, str] = {}, body: Any = None
) -> Route:
    """Return a PUT route that calls `change`, waits until that is stored, and has no content."""

    async def answer(call: Call) -> HttpAnswer:
        with refusals():
            stored = change(call)
            if stored is not None:
                await stored
        return HttpAnswer(200, "", b"")

    return Route(
        "PUT",
        f"/v1/agent/{path}",
        Right.WRITE,
        answer,
        f"Consul: {summary}",
        options={**_SHARED, **options},
        body=body,
        media=(),
    )


def _fields(call: Call) -> Fields:
    return Fields(call.body(dict[str, Any]))


def _maintenance(instance: str, reason: str) -> CheckStatus:
    """Return maintenance as Consul shows it: as a critical check."""
    kind = "service" if instance else "node"
    return CheckStatus(
        f"_service_maintenance:{instance}" if instance else "_node_maintenance",
        instance,
        "maintenance",
        "critical",
        "",
        f"{kind.title()} Maintenance Mode",
        reason or _NO_REASON.format(kind),
    )


ROUTES = [
    _put("service/register", _register, "add a service", _REPLACE, _OBJECT),
    _put(
        "service/deregister/{id}", lambda call: call.agent.registry.deregister(id_of(call)),
        "remove a service",
    ),
    _put("service/maintenance/{id}", _maintain, "withdraw a service", _SWITCH),
    _put("maintenance", _maintain, "withdraw this node", _SWITCH),
    _put("check/register", _register_check, "add a check", {}, _OBJECT),
    _put(
        "check/deregister/{id}", lambda call: call.agent.registry.deregister_check(id_of(call)),
        "remove a check",
    ),
    _put("check/pass/{id}", partial(_report, "passing"), "report passing", _NOTE),
    _put("check/warn/{id}", partial(_report, "warning"), "report a warning", _NOTE),
    _put("check/fail/{id}", partial(_report, "critical"), "report critical", _NOTE),
    _put("check/update/{id}", _update, "report a status", {}, _OBJECT),
    Route(
        "GET", "/v1/agent/checks", Right.READ, _checks,
        "Consul: the checks of this node", options=_SHARED | FILTER, returns=_OBJECT,
    ),
]  # fmt: skip

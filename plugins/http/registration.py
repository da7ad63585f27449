"""The paths by which programs register instances of services on this node."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Literal

from serfd.hooks import CheckStatus, HttpAnswer, ServiceSettings, Struct

from .access import Right
from .encoding import answer_json
from .models import Done
from .router import Call, Refused, Route


class ReportBody(Struct, forbid_unknown_fields=True):
    """The status of a check with a `ttl`."""

    status: Literal["passing", "warning", "critical"] = "passing"
    note: str = ""


class Checks(Struct):
    """The checks of this node's instances."""

    checks: Sequence[CheckStatus]


@contextmanager
def refusals() -> Iterator[None]:
    """Turn the registry's errors into those of HTTP."""
    try:
        yield
    except ValueError as error:
        raise Refused(400, str(error)) from None
    except LookupError as error:
        raise Refused(404, str(error)) from None


def id_of(call: Call) -> str:
    """Return the id at the end of the path. Raises Refused."""
    if not call.values[0]:
        raise Refused(400, "the id at the end of the path is missing")
    return call.values[0]


async def _register(call: Call) -> HttpAnswer:
    with refusals():
        await call.agent.registry.register(id_of(call), call.body(dict[str, Any]))
    return answer_json(Done())


async def _deregister(call: Call) -> HttpAnswer:
    await call.agent.registry.deregister(id_of(call))
    return answer_json(Done())


def _checks(call: Call) -> HttpAnswer:
    return answer_json(Checks(call.agent.registry.checks()))


def _report(call: Call) -> HttpAnswer:
    report = call.body(ReportBody)
    with refusals():
        call.agent.registry.report(id_of(call), report.status, report.note)
    return answer_json(Done())


ROUTES = [
    Route(
        "PUT", "/v1/instances/{id}", Right.WRITE, _register,
        "Register an instance of a service on this node, or replace it",
        body=ServiceSettings, returns=Done,
    ),
    Route(
        "DELETE", "/v1/instances/{id}", Right.WRITE, _deregister,
        "Remove a registered instance", returns=Done,
    ),
    Route(
        "GET", "/v1/checks", Right.READ, _checks,
        "The checks of this node's instances, with their output", returns=Checks,
    ),
    Route(
        "PUT", "/v1/checks/{id}", Right.WRITE, _report,
        "Report the status of a check with a ttl", body=ReportBody, returns=Done,
    ),
]  # fmt: skip

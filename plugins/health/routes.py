"""What other programs see of the checks, and what they report: over HTTP and by queries."""

import json
import re
from collections.abc import Mapping
from typing import Literal

import msgspec

from serfd.hooks import (
    CheckResult,
    Health,
    HttpAnswer,
    HttpRequest,
    NodeChecks,
    Query,
    Struct,
    problem,
)

_READING = ("GET", "HEAD")
_REPORT = re.compile(r"(\S+) (passing|warning|critical)(?: (.*))?", re.DOTALL)


class HealthReport(Struct, frozen=True, forbid_unknown_fields=True):
    """The body of `PUT /v1/health/NAME`."""

    status: Literal["passing", "warning", "critical"] = "passing"
    note: str = ""


def answer_request(request: HttpRequest, checks: NodeChecks) -> HttpAnswer | None:
    """Answer `GET /v1/health`, `GET /v1/health/NAME` and `PUT /v1/health/NAME`."""
    # The first three parts are "", "v1" and "health".
    _, _, _, *names = request.path.split("/")
    if not any(names):
        if request.method not in _READING:
            return problem(405, "only GET can be used here", headers={"Allow": "GET"})
        shown = {name: _shown(result) for name, result in checks.results().items()}
        return _json({"status": checks.status.text, "checks": shown})
    name = "/".join(names)
    result = checks.result(name)
    if result is None:
        return None
    if request.method == "PUT":
        if not result.has_ttl:
            return problem(409, f"the check {name!r} has no ttl, so serfd runs it itself")
        try:
            report = msgspec.json.decode(request.body or b"{}", type=HealthReport)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            return problem(400, f"the body is not valid: {error}")
        result = checks.report(name, Health[report.status.upper()], report.note)
    elif request.method not in _READING:
        return problem(405, "only GET and PUT can be used here", headers={"Allow": "GET, PUT"})
    return _json(_shown(result))


def answer_query(query: Query, checks: NodeChecks) -> str:
    """Return the checks that are not passing, or record a payload `NAME STATUS NOTE`."""
    text = query.payload.decode("utf-8", "replace").strip()
    if not text:
        return checks.summary()
    report = _REPORT.fullmatch(text)
    if report is None:
        return "expected NAME STATUS [NOTE], with the status passing, warning or critical"
    name, status, note = report.groups()
    try:
        checks.report(name, Health[status.upper()], note or "")
    except LookupError as error:
        return str(error)
    return "ok"


def _shown(result: CheckResult) -> Mapping[str, str]:
    return {"status": result.status.text, "latest": result.latest.text, "note": result.note}


def _json(value: object) -> HttpAnswer:
    body = json.dumps(value, ensure_ascii=False).encode("utf-8", "replace")
    return HttpAnswer(200, "application/json", body + b"\n")

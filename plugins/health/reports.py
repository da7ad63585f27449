"""What other programs see of the checks, and what they report: over HTTP and by queries."""

import json
import re
from collections.abc import Mapping
from typing import Literal

import msgspec

from serfd.hooks import Health, HttpAnswer, HttpRequest, Query, Rounds, Struct, problem

_READING = ("GET", "HEAD")
_REPORT = re.compile(r"(\S+) (passing|warning|critical)(?: (.*))?", re.DOTALL)


class Report(Struct, frozen=True, forbid_unknown_fields=True):
    """The body of `PUT /v1/health/NAME`."""

    status: Literal["passing", "warning", "critical"] = "passing"
    note: str = ""


def answer_request(request: HttpRequest, rounds: Rounds, worst: Health | None) -> HttpAnswer | None:
    """Answer `GET /v1/health`, `GET /v1/health/NAME` and `PUT /v1/health/NAME`."""
    _, _, _, *names = request.path.split("/")
    if not any(names):
        if request.method not in _READING:
            return problem(405, "only GET can be used here", headers={"Allow": "GET"})
        checks = {name: _shown(rounds, name) for name in rounds.verdicts}
        status = Health.CRITICAL if worst is None else worst
        return _json({"status": status.text, "checks": checks})
    name = "/".join(names)
    if name not in rounds.verdicts:
        return None
    if request.method == "PUT":
        if not rounds.is_reported(name):
            return problem(409, f"the check {name!r} has no ttl, so serfd runs it itself")
        try:
            report = msgspec.json.decode(request.body or b"{}", type=Report)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            return problem(400, f"the body is not valid: {error}")
        rounds.report(name, Health[report.status.upper()], report.note)
    elif request.method not in _READING:
        return problem(405, "only GET and PUT can be used here", headers={"Allow": "GET, PUT"})
    return _json(_shown(rounds, name))


def answer_query(query: Query, rounds: Rounds) -> str:
    """Return the checks that are not passing; `NAME STATUS NOTE` reports a status instead."""
    text = query.payload.decode("utf-8", "replace").strip()
    if not text:
        return rounds.summary({name: each.status for name, each in rounds.verdicts.items()})
    report = _REPORT.fullmatch(text)
    if report is None:
        return "expected NAME STATUS [NOTE], with the status passing, warning or critical"
    name, status, note = report.groups()
    if not rounds.is_reported(name):
        return f"there is no check {name[:64]!r} with a ttl"
    rounds.report(name, Health[status.upper()], note or "")
    return "ok"


def _shown(rounds: Rounds, name: str) -> Mapping[str, str]:
    """Return the status of a check, and its latest result, which may not have changed it yet."""
    verdict = rounds.verdicts[name]
    return {
        "status": verdict.status.text,
        "latest": verdict.latest.health.text,
        "note": verdict.latest.note,
    }


def _json(value: object) -> HttpAnswer:
    body = json.dumps(value, ensure_ascii=False).encode("utf-8", "replace")
    return HttpAnswer(200, "application/json", body + b"\n")

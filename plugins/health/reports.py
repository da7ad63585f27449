"""What other programs see of the checks, and what they report: over HTTP and by queries."""

import json
import re
from collections.abc import Mapping
from typing import Literal

import msgspec

from serfd.hooks import Health, HttpAnswer, HttpRequest, Query, Rounds, Struct, problem

ANSWER_MAX = 800
"""Bytes of an answer to a query, of which gossip carries 1,024 with everything around them."""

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
        return _summary(rounds)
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


def _summary(rounds: Rounds) -> str:
    """Return each check that is not passing, the worst first, as JSON that fits into an answer."""
    unwell = {
        name: verdict.status
        for name, verdict in rounds.verdicts.items()
        if verdict.health is not Health.PASSING
    }
    found: dict[str, str] = {}
    for name in sorted(unwell, key=lambda name: (-unwell[name], name)):
        text = f"{unwell[name].text}: {rounds.verdicts[name].latest.note}"
        more = {**found, name: text}
        if len(_encoded(more)) > ANSWER_MAX:
            found["..."] = f"and {len(unwell) - len(found)} more"
            break
        found = more
    return _encoded(found).decode()


def _encoded(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False).encode("utf-8", "replace")


def _json(value: object) -> HttpAnswer:
    return HttpAnswer(200, "application/json", _encoded(value) + b"\n")

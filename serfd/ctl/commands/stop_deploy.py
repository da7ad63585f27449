"""`deploys -stop`: asks the members of a service's running deploy to go no further.

The request is a query, signed with the secret of the plugin `runner`, if there is one.
"""

from __future__ import annotations

import json
lazy from collections.abc import Mapping
lazy from typing import Any

from serfd.base.text import escape_line
from serfd.client.commands import query
from serfd.ctl.invocation import CommandFailure, Misuse, connect, render, say, wants_json
from serfd.ctl.job_secret import author, given_secret, sealed, secret_hint
from serfd.ctl.output import json_text, payload_text
lazy from serfd.config.options import Parsed

STOP = "run-stop"
"""The name of the query."""
_TEXT_BY_STATE = {
    "stopped": "does not run the job",
    "finishing": "has begun, and finishes its part",
    "ended": "has ended its part",
}
_SILENT = "no answer; it stops when another member does"


def stop_deploy(given: Parsed) -> str:
    """Stop each deploy of the service that has not ended, and print what its members answer."""
    if given.arguments:
        raise Misuse("With -stop, the service is the value of that option.")
    service = given.text("stop")
    if not service:
        raise Misuse("-stop needs the name of a service.")
    secret = given_secret(given)
    answers: dict[str, dict[str, Any]] = {}
    with connect(given, "the members to answer") as client:
        running = render(_unfinished, client.call("deploys"), service.lower())
        if not running:
            raise CommandFailure(f"No deploy of {escape_line(service)} is running")
        for deploy, members in running.items():
            body = json.dumps({"stop": deploy, "author": author()}, ensure_ascii=False)
            for record in client.answers(
                query(STOP, sealed(body.encode(errors="replace"), secret))
            ):
                name = str(record.get("From"))
                if name in members:
                    members.remove(name)
                    answers[name] = render(
                        lambda reply: dict(json.loads(payload_text(reply))), record
                    )
                if not members:
                    break
            answers |= {name: {"error": _SILENT} for name in members}
    answers = dict(sorted(answers.items()))
    as_json = wants_json(given)
    lines = map(_line, answers, answers.values(), strict=True)
    say(json_text(answers) if as_json else "".join(lines))
    if not any(answer.get("state") in ("stopped", "finishing") for answer in answers.values()):
        hint = secret_hint(answers.values())
        raise CommandFailure(f"No member has stopped the deploy of {escape_line(service)}{hint}")
    return "" if as_json else f"The deploy of {escape_line(service)} is stopped\n"


def _unfinished(body: Mapping[str, Any], service: str) -> dict[str, set[str]]:
    """Return the members that have not ended their parts, by the ids of the service's deploys."""
    found = {
        str(deploy["id"]): {
            str(name)
            for name, progress in deploy["members"].items()
            if progress["step"] not in ("done", "failed", "skipped")
        }
        for known in body["Deploys"]["services"]
        if known["service"] == service
        for deploy in known["deploys"]
    }
    return {deploy: members for deploy, members in found.items() if members}


def _line(name: str, answer: Mapping[str, Any]) -> str:
    how = str(answer.get("error", answer.get("state")))
    return escape_line(f"{name}: {_TEXT_BY_STATE.get(how, how)}") + "\n"

"""`run`: asks the plugin `runner` of all members to run a job."""

from __future__ import annotations

import json
import os

from serfd.client.errors import ConnectionClosed
from serfd.ctl.invocation import (
    Failure,
    Misuse,
    complain,
    connect,
    read_secret,
    render,
    say,
    variable,
    wants_json,
)
from serfd.ctl.output import json_text, payload_text
from serfd.text import escape_line, escape_lines

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

    from serfd.options import Parsed

TIMEOUT = 600.0
"""Seconds to wait for results, without -timeout."""


def run(given: Parsed) -> str:
    """Send a request, signed if there is a secret, and print the results as they come."""
    as_json = wants_json(given)
    if not given.arguments:
        raise Misuse("A job must be specified.")
    job, *words = given.arguments
    payload = request(job, _arguments(words), _secret(given))
    outcomes: dict[str, Any] = {}
    with connect(given, "the members to finish; Ctrl-C leaves the job running") as client:
        members = render(_alive, client.members())
        answers = client.query("run", payload, timeout=given.seconds("timeout", TIMEOUT))
        try:
            for answer in answers:
                name = str(answer["From"])
                outcomes[name] = outcome = render(_outcome, answer)
                if not as_json:
                    say(outcome_text(name, outcome))
        except ConnectionClosed:
            complain("The agent closed the connection: these are the results until then.")
        except KeyboardInterrupt:
            raise Failure("Interrupted; the job continues") from None
    for name in sorted(members - outcomes.keys()):
        outcomes[name] = {"error": "no answer"}
        if not as_json:
            say(outcome_text(name, outcomes[name]))
    if as_json:
        say(json_text(dict(sorted(outcomes.items()))))
    good = sum(outcome.get("exit") == 0 for outcome in outcomes.values())
    bad = sum("exit" in each or "error" in each for each in outcomes.values()) - good
    if bad:
        raise Failure(f"{bad} of {good + bad} members failed")
    if not good:
        raise Failure("No member has finished the job")
    return "" if as_json else f"Members that have finished the job: {good}\n"


def request(job: str, arguments: Mapping[str, str], secret: str) -> bytes:
    """Return the payload that asks for a job; docs/plugins/runner.md describes it."""
    from datetime import UTC, datetime

    fields: dict[str, object] = {"job": job, "args": arguments, "id": os.urandom(8).hex()}
    if not secret:
        return json.dumps(fields, separators=(",", ":")).encode()
    import hmac

    fields["time"] = int(datetime.now(UTC).timestamp())
    body = json.dumps(fields, separators=(",", ":")).encode()
    return hmac.new(secret.encode(), body, "sha256").hexdigest().encode() + b" " + body


def outcome_text(name: str, outcome: Mapping[str, Any]) -> str:
    """Format a member's result: a line, and the end of the program's output below it."""
    name = escape_line(name)
    if "error" in outcome:
        return f"{name}: {escape_line(str(outcome['error']))}\n"
    if "skipped" in outcome:
        return f"{name}: not run, {escape_line(str(outcome['skipped']))}\n"
    if "exit" not in outcome:
        return f"{name}: still running, as {escape_line(str(outcome['id']))}\n"
    status = _status(outcome["exit"])
    tail = escape_lines(str(outcome["tail"])).splitlines()
    lines = "".join(f"    {line}\n" for line in tail)
    return f"{name}: {status} after {float(outcome['seconds']):.1f} s\n{lines}"


def _status(code: int | None) -> str:
    if code is None:
        return "not started"
    return f"exit status {int(code)}" if code >= 0 else f"ended by signal {-int(code)}"


def _alive(members: Sequence[Mapping[str, Any]]) -> set[str]:
    return {str(member["Name"]) for member in members if member["Status"] == "alive"}


def _outcome(answer: Mapping[str, Any]) -> dict[str, Any]:
    outcome = json.loads(payload_text(answer))
    outcome_text("", outcome)  # raises an error if the shape is wrong
    return dict(outcome)


def _arguments(words: list[str]) -> dict[str, str]:
    arguments = {}
    for word in words:
        name, equals, value = word.partition("=")
        if not name or not equals:
            raise Misuse(f"{word!r} is not an argument: expected ARGUMENT=VALUE.")
        arguments[name] = value
    return arguments


def _secret(given: Parsed) -> str:
    path = given.text("secret-file")
    if not path:
        return variable("SERFD_RUNNER_SECRET")
    return read_secret(path, "the secret of the plugin runner")

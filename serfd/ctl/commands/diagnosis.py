"""Commands that find out what is or was wrong: `doctor`, `history`."""

from __future__ import annotations

import sys
lazy from collections.abc import Mapping, Sequence
lazy from typing import Any

from serfd.base.text import escape_line
from serfd.client.commands import Request
from serfd.ctl.agent_output import problem_rows
from serfd.ctl.invocation import (
    CommandFailure,
    Misuse,
    connect,
    find_notice,
    render,
    say,
    wants_json,
    with_notice,
)
from serfd.ctl.output import columns, json_text, local_time_text, utc_time_text
lazy from serfd.config.options import Parsed

ENTRIES = 1000
"""The most entries that `history` shows without -limit."""
_NUMBER_MAX = 2**63 - 1
"""The largest `Since` or `Limit` that the agent accepts in a request for the history."""
_PROGRESS_WIDTH = 72
_TEST_TIME_MAX = 60.0
"""Seconds that one of the doctor's tests may take on a slow and lossy link."""


def doctor(given: Parsed) -> str:
    """Let the agent test its network."""
    as_json = wants_json(given)
    request = Request("doctor", {"Node": _member(given)}, dict, dict, more_time=_TEST_TIME_MAX)
    record: Mapping[str, Any] = {}
    with connect(given, "") as client:
        try:
            for record in client.until_done(request):
                if record.get("Type") != "progress":
                    break
                _show_progress(f"Testing {record.get('Progress')} ...")
        finally:
            _show_progress("")
    if "Diagnosis" not in record:
        raise CommandFailure("The agent has not finished the tests: see its log.")
    say(render(json_text if as_json else _diagnosis_text, record["Diagnosis"]))
    if errors := render(_errors, record["Diagnosis"]):
        raise CommandFailure(f"serfctl doctor: {errors} problem(s)")
    return ""


def history(given: Parsed) -> str:
    """Show what the agent has recorded."""
    as_json = wants_json(given)
    member = _member(given)
    since = int(1e9 * given.seconds("since"))
    limit = given.integer("limit", ENTRIES)
    if "since" in given.values and since <= 0:
        raise Misuse("-since is how far to look back: it must be longer than 0.")
    if not 0 < limit <= _NUMBER_MAX:
        raise Misuse("-limit is a number of entries, at least 1.")
    with connect(given) as client:
        asked = {"Node": member, "Since": min(since, _NUMBER_MAX), "Limit": limit}
        entries = render(lambda body: list(body["Entries"]), client.call("history", asked))
    say(render(_history_json if as_json else _history_text, entries))
    if len(entries) == limit and "limit" not in given.values:
        print(f"These are the latest {limit} entries; -limit shows more.", file=sys.stderr)
    notice = find_notice(given, "unknown_member", member) if member and not entries else ""
    return with_notice("", notice)


def _member(given: Parsed) -> str:
    if len(given.arguments) > 1:
        raise Misuse("At most one member may be specified.")
    return "".join(given.arguments)


def _show_progress(text: str) -> None:
    """Overwrite one line of a terminal."""
    if sys.stderr.isatty():
        line = escape_line(text)[:_PROGRESS_WIDTH].ljust(_PROGRESS_WIDTH)
        print(line, end="\r", file=sys.stderr, flush=True)


def _errors(diagnosis: Mapping[str, Any]) -> int:
    return sum(finding["severity"] == "error" for finding in diagnosis["findings"])


def _diagnosis_text(diagnosis: Mapping[str, Any]) -> str:
    found = [*diagnosis["findings"], *diagnosis.get("advice", ())]
    errors = _errors(diagnosis)
    counts = f"{errors} error(s), {len(found) - errors} warning(s)" if found else "no fault found"
    tested = ", ".join(diagnosis["tested"]) or "nobody"
    return columns(
        [
            *problem_rows(found),
            *[("Not tested:", text) for text in diagnosis["untested"]],
            ("Summary:", f"{counts}; tested with {tested}"),
        ]
    )


def _history_text(entries: Sequence[Mapping[str, Any]]) -> str:
    rows = [(local_time_text(entry["time"]), entry["member"], entry["text"]) for entry in entries]
    return columns(rows) if rows else "No entries.\n"


def _history_json(entries: Sequence[Mapping[str, Any]]) -> str:
    dated = [{**entry, "time": utc_time_text(entry["time"])} for entry in entries]
    return json_text({"entries": dated})

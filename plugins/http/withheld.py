"""Hides the texts that may quote a payload, a job's arguments or a program's output.

Any user of the host may read members, services and status. These texts are only for the clients
that the operator has named, and the error output of scripts, jobs and resources only for admins.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from serfd.hooks import HistoryEntry, HttpAnswer, PluginStats
from serfd.hooks._bundled import HIDDEN, LINE_MARK, withhold_errors

from .access import Caller, Right
from .router import Refused

WITHHELD: Final = "withheld: this needs a token or a named user"

_PUBLIC_HISTORY: Final = frozenset({
    "check", "failed", "join", "leave", "maint", "owner", "problem", "reap", "reload", "start",
    "stop", "update",
})  # fmt: skip
"""The kinds of history entries that no handler or job writes. A plugin may invent any other."""
_SCRIPT_OUTPUT = re.compile(r"\A([^']*[\]:] '.*?': ).*", re.DOTALL)
"""Matches a line of the log that quotes what a script or a resource's command has printed."""
_PROGRAM_OUTPUT = re.compile(rf"({LINE_MARK}|characters omitted\)\n *).*")
"""Matches what a plugin's program has printed, and a line whose mark a cut may have removed."""
_RUN = re.compile(r"/v1/[^/]+/runs/[0-9a-f]{16}")
"""Matches the path at which the plugin `runner`, under any name, shows a run."""


def require_name(caller: Caller, what: str) -> None:
    """Raise Refused unless the client may see payloads."""
    if not caller.sees_payloads:
        why = f"{what} needs a token or a named user"
        raise Refused(401, why, headers={"WWW-Authenticate": "Bearer"})


def status_for(caller: Caller, status: msgspec.Struct) -> object:
    """Return a node's or the cluster's status, with its `problems` as the client gets them."""
    if caller.sees_payloads:
        return status
    fields: dict[str, Any] = msgspec.to_builtins(status)
    withhold_errors(fields["problems"], WITHHELD)
    return fields


def plugin_for(caller: Caller, plugin: PluginStats) -> PluginStats:
    """Return a plugin's figures as the client gets them."""
    if caller.sees_payloads:
        return plugin
    return replace(
        plugin,
        last_error=plugin.last_error and WITHHELD,
        hook_error=plugin.hook_error and WITHHELD,
    )


def history_text_for(caller: Caller, entry: HistoryEntry) -> str:
    """Return the text of an entry in the history as the client gets it."""
    return entry.text if caller.sees_payloads or entry.kind in _PUBLIC_HISTORY else WITHHELD


def outcome_rows_for(caller: Caller, rows: Sequence[Mapping[str, str]]) -> list[Mapping[str, str]]:
    """Return the rows of an event's outcome as the client gets them."""
    if caller.sees_payloads:
        return list(rows)
    # Only a row about a whole member is sure to have serfd's own words.
    return [{**row, "detail": ""} if row["plugin"] else row for row in rows]


def plugin_answer_for(caller: Caller, path: str, answer: HttpAnswer | None) -> HttpAnswer | None:
    """Return a plugin's answer as the client gets it. No plugin learns a client's right."""
    if answer is None or caller.right >= Right.ADMIN or not _RUN.fullmatch(path):
        return answer
    try:
        run = msgspec.json.decode(answer.body, type=dict[str, Any])
    except msgspec.MsgspecError, UnicodeDecodeError:
        return answer
    if "job" not in run or not run.get("stderr"):
        return answer
    return answer._replace(body=msgspec.json.encode({**run, "stderr": HIDDEN}))


def without_script_output(line: str) -> str:
    """Return a line of the log without what a script or a plugin's program has printed."""
    line = _PROGRAM_OUTPUT.sub(lambda found: found[1] + HIDDEN, line)
    return _SCRIPT_OUTPUT.sub(lambda found: found[1] + HIDDEN, line)

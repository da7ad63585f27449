"""`owner`: lists who holds each resource, or moves one to another member."""

from __future__ import annotations

import sys
lazy from collections.abc import Mapping, Sequence
lazy from typing import Any

from serfd.base.text import escape_line, some_names
from serfd.client.commands import MOVE_TIMEOUT, move_resource, resources
from serfd.client.errors import RpcError
from serfd.client.protocol import UNSUPPORTED_COMMAND
from serfd.ctl.invocation import CommandFailure, Misuse, connect, render, say, wants_json
from serfd.ctl.output import columns, json_text, lines_text, local_time_text, utc_time_text
lazy from serfd.config.options import Parsed

NAMES_MAX = 8
"""Members that `serfctl owner` names in a note on those that it could not ask."""

_HEADINGS = ("RESOURCE", "PLUGIN", "HOLDER", "STATE", "SINCE", "VOTERS THAT ANSWER")


def owner(given: Parsed) -> str:
    """List the resources, or move one."""
    try:
        if {"move", "to", "timeout"} & given.values.keys():
            return _move(given)
        return _list(given)
    except RpcError as error:
        if UNSUPPORTED_COMMAND in str(error):
            raise CommandFailure(
                "This agent is Serf, which knows no resources: ask a serfd."
            ) from None
        raise


def _list(given: Parsed) -> str:
    as_json = wants_json(given)
    with connect(given, "the members to answer") as client:
        found = client.ask(resources())
    if as_json:
        return render(_list_json, found)
    say(render(_list_text, found))
    print(render(_unasked, found), end="", file=sys.stderr)
    return ""


def _move(given: Parsed) -> str:
    as_json = wants_json(given)
    name = given.text("move")
    to = given.text("to")
    if not (name and to):
        raise Misuse("A move needs both -move NAME and -to MEMBER.")
    timeout = given.seconds("timeout", MOVE_TIMEOUT)
    if timeout < 1e-3:
        raise Misuse("-timeout is how long to wait for the move: it must be longer than 0.")
    with connect(given, f"{escape_line(to)} to take it") as client:
        moved = client.ask(move_resource(name, to, timeout=timeout))
    return json_text(render(_json, moved)) if as_json else render(_moved_text, moved)


def _moved_text(resource: Mapping[str, Any]) -> str:
    return lines_text([f"{resource['holder']} holds {resource['name']}. {_outlook(resource)}"])


def _outlook(resource: Mapping[str, Any]) -> str:
    """Say whether a resource that was moved will return to a preferred member."""
    if back := resource["returns_to"]:
        return f"It moves back to {back} when {resource['holder']} restarts, fails or gives it up."
    return "It will not move back by itself."


def _list_text(found: Mapping[str, Any]) -> str:
    if not found["Resources"]:
        return "No resources.\n"
    rows: list[tuple[str, ...]] = [_HEADINGS]
    notes = []
    for resource in found["Resources"]:
        since = "?" if resource["since"] is None else local_time_text(resource["since"])
        row = (
            resource["name"],
            resource["plugin"],
            resource["holder"] or "-",
            resource["state"],
            since,
            _voters(resource),
        )
        rows.append(row)
        if resource["problem"]:
            notes.append(f"{resource['name']}: {resource['problem']}")
        if resource["returns_to"]:
            notes.append(f"{resource['name']} was moved. {_outlook(resource)}")
    return columns(rows) + (f"\n{lines_text(notes)}" if notes else "")


def _voters(resource: Mapping[str, Any]) -> str:
    """Return the cell that names the voters which answer, and then the silent ones."""

    def names(voters: Sequence[str]) -> str:
        witnesses = resource["witnesses"]
        return ", ".join([f"{name} (witness)" if name in witnesses else name for name in voters])

    if not resource["voters"]:
        return "-"
    answering = resource["answering"]
    voters = sorted({*resource["voters"], *resource["witnesses"]})
    silent = [name for name in voters if name not in answering]
    return (names(answering) or "none") + (f"; silent: {names(silent)}" if silent else "")


def _unasked(found: Mapping[str, Any]) -> str:
    """Return notes on the members that have not answered, or run Serf."""
    notes = (
        ("Silent", "No answer from {}."),
        ("Older", "Members that run Serf hold no resources: {}."),
    )
    return lines_text(
        note.format(some_names(found[key], NAMES_MAX)) for key, note in notes if found[key]
    )


def _list_json(found: Mapping[str, Any]) -> str:
    listed = [_json(resource) for resource in found["Resources"]]
    return json_text({"resources": listed, "silent": found["Silent"], "older": found["Older"]})


def _json(resource: Mapping[str, Any]) -> dict[str, Any]:
    since = resource["since"]
    if since is not None:
        since = utc_time_text(since)
    names = {field: resource[field] or None for field in ("holder", "returns_to")}
    return {**resource, **names, "since": since}

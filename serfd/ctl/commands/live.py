"""Commands that follow the agent's records until Ctrl-C: `monitor`, `members -watch`."""

from __future__ import annotations

from time import strftime
lazy from collections.abc import Iterator
lazy from typing import Any

from serfd.client.commands import CHANGES
from serfd.client.errors import ConnectionClosed
from serfd.ctl.invocation import CommandFailure, agent_errors, connect, render, say, wants_json
from serfd.ctl.output import change_json, change_text, event_json, event_text, log_json, log_text
lazy from serfd.client.connection import Connection
lazy from serfd.config.options import Parsed


def monitor(given: Parsed) -> str:
    """Print events and log lines as they come."""
    as_json = wants_json(given)
    write_event, write_log = (event_json, log_json) if as_json else (event_text, log_text)
    streams: list[int] = []
    with connect(given) as client:
        try:
            with agent_errors("Error starting stream: "):
                streams.append(client.start("stream", {"Type": "*"}))
            streams.append(client.start("monitor", {"LogLevel": given.text("log-level", "INFO")}))
            for stream, record in _records(client, "monitor"):
                say(render(write_event if stream == streams[0] else write_log, record))
        except KeyboardInterrupt:
            stop_streams(client, streams)
    return ""


def watch(given: Parsed) -> str:
    """Print all members, then their changes as they come."""
    write = change_json if wants_json(given) else change_text
    streams: list[int] = []
    with connect(given) as client:
        try:
            with agent_errors("Error starting stream: "):
                streams.append(client.start("stream", {"Type": CHANGES}))
            now = strftime("%Y-%m-%d %H:%M:%S")
            for member in sorted(client.members(), key=lambda member: str(member.get("Name"))):
                as_change = {"Event": member.get("Status"), "Members": [member]}
                say(render(write, now, as_change))
            for _, record in _records(client, "watch"):
                say(render(write, strftime("%Y-%m-%d %H:%M:%S"), record))
        except KeyboardInterrupt:
            stop_streams(client, streams)
    return ""


def _records(client: Connection, what: str) -> Iterator[tuple[int, dict[str, Any]]]:
    try:
        yield from client.records()
    except ConnectionClosed:
        raise ended(what) from None


def ended(what: str) -> CommandFailure:
    """Return the error for an agent that closed the connection."""
    return CommandFailure(
        f"\nRemote side ended the {what}! This usually means that the\n"
        "remote side has exited or crashed."
    )


def stop_streams(client: Connection, streams: list[int]) -> None:
    """End these streams before the connection is closed."""
    # Serf's agents may crash if a client disconnects while an event is on its way to it
    # (spec/rpc 11).
    try:
        for stream in reversed(streams):
            client.stop(stream)
    except ConnectionClosed:
        return

"""`query`: sends a query to the cluster, and says which members have not answered, and why."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
lazy from collections.abc import Collection, Mapping
lazy from typing import Any

from serfd.base.text import escape_line, some_names
from serfd.client import commands
from serfd.client.envelopes import envelope
from serfd.client.errors import ConnectionClosed, RpcError, SerfError
from serfd.client.tag_filters import for_whole_values
from serfd.ctl.choosing import chosen_members
from serfd.ctl.invocation import (
    CommandFailure,
    complain,
    connect,
    find_notice,
    is_called_serf,
    name_and_payload,
    parse_tags,
    render,
    say,
    wants_json,
    wants_notices,
    with_notice,
)
from serfd.ctl.output import answer_text, json_text, member_name, payload_text
lazy from serfd.client.connection import Connection
lazy from serfd.config.options import Parsed

SILENT_SHOWN = 50
"""The most members that are named as living but silent, as down, or for one reason of failure."""


def query(given: Parsed) -> str:
    """Query the cluster and print the answers as they come."""
    as_json = wants_json(given, "Invalid format: {}")
    tags = parse_tags(given.texts("tag"))
    name, payload = name_and_payload(given, "A query name must be specified.")
    relay_factor = given.integer("relay-factor")
    if not 0 <= relay_factor <= 255:
        raise CommandFailure("Relay factor must be between 0 and 255")
    want_ack = not given.flag("no-ack")
    timeout = given.seconds("timeout")
    nodes = given.texts("node")
    acks: list[str] = []
    responses: dict[str, str] = {}
    failures: dict[str, str] = {}
    request = commands.query(
        name,
        payload,
        nodes=nodes or None,
        tags=tags,
        want_ack=want_ack,
        relay_factor=relay_factor,
        timeout=timeout,
        wait_all=given.flag("wait-all"),
    )
    if is_called_serf():  # Serf's command looks for a pattern anywhere in the value
        request.body = {**(request.body or {}), "FilterTags": tags}
    else:
        request.body = {**(request.body or {}), "WantFailures": True}
    with connect(given, "the members to answer; the agent ends the query in time") as client:
        answers = client.answers(request)
        if not as_json:
            say(f"Query '{escape_line(name)}' dispatched\n")
        try:
            for answer in answers:
                if answer.get("Type") == "failure":
                    failures[str(answer["From"])] = str(answer.get("Reason"))
                    continue
                if answer.get("Type") == "ack":
                    acks.append(str(answer["From"]))
                else:
                    responses[str(answer["From"])] = render(payload_text, answer)
                if not as_json:
                    say(render(answer_text, answer))
        except ConnectionClosed:
            complain("The agent closed the connection: these are the answers until then.")
        except KeyboardInterrupt:
            raise CommandFailure("Query interrupted") from None
        else:
            if not is_called_serf():
                _name_the_silent(client, nodes, tags, responses)
        finally:
            _name_the_failed(failures, responses)
    if as_json:
        return json_text({"Acks": acks or None, "Responses": dict(sorted(responses.items()))})
    totals = f"Total Acks: {len(acks)}\n" if want_ack else ""
    unheard = [node for node in nodes if node not in acks and node not in responses]
    notice = find_notice(given, "absent_member", unheard) if unheard else ""
    if tags and want_ack and not (notice or acks or responses) and wants_notices(given):
        notice = "no member has acknowledged the query in time; compare -tag with serfctl members"
    text = f"{totals}Total Responses: {len(responses)}\n"
    return with_notice(text, notice)


def _name_the_silent(
    client: Connection, nodes: Collection[str], tags: Mapping[str, str], answered: Collection[str]
) -> None:
    """Print to stderr which of the members that the filters choose are not among `answered`."""
    try:
        living, down = _matching_members(client, tags)
    except SerfError as error:
        complain(f"Cannot tell whether all chosen members have answered: {error}")
        return
    if nodes:
        living &= set(nodes)
        down &= set(nodes)
    absent = set(nodes) - living - down
    why_absent = " (not in the cluster, or has other tags)" if tags else " (not in the cluster)"
    for names, why in (living, ""), (down, " (down)"), (absent, why_absent):
        silent = sorted(names.difference(answered))
        if silent:
            complain(f"No answer{why}: {escape_line(some_names(silent, SILENT_SHOWN))}")


def _name_the_failed(failures: Mapping[str, str], answered: Collection[str]) -> None:
    """Print to stderr why handlers have failed, except on members that have answered after all."""
    by_reason: dict[str, list[str]] = defaultdict(list)
    for name, reason in sorted(failures.items()):
        if name not in answered:
            by_reason[reason].append(name)
    for reason, names in by_reason.items():
        complain(escape_line(f"Failed on {some_names(names, SILENT_SHOWN)}: {reason}"))


def _matching_members(client: Connection, tags: Mapping[str, str]) -> tuple[set[str], set[str]]:
    """Return the living members that a query's filters on tags choose, and those that are down."""
    # A query looks for a pattern anywhere in a value, but this request matches the whole value.
    patterns = {tag: f"(?s:.*)(?:{part})(?s:.*)" for tag, part in for_whole_values(tags).items()}
    # Only a request with a status also gets the members that failed before the agent's restart.
    reply = client.answer(commands.members_filtered(tags=patterns, status=".*"))
    living, down, withdrawn = render(_by_presence, reply)
    if withdrawn:
        # A host that reboots leaves in maintenance. The agent knows whether it is expected back.
        with suppress(RpcError):  # none is, or the agent is too old to tell
            in_maintenance = chosen_members(client, envelope("", None, {"health": "maint"}))
            down |= withdrawn.intersection(in_maintenance["Down"])
    return living, down


def _by_presence(reply: Mapping[str, Any]) -> tuple[set[str], set[str], set[str]]:
    """Return the living members, the failed ones, and those that have left in maintenance."""
    living = set()
    failed = set(map(member_name, reply.get("Missing", ())))
    withdrawn = set()
    for member in reply["Members"] or ():
        if member["Status"] == "alive":
            living.add(member_name(member))
        elif member["Status"] == "failed":
            failed.add(member_name(member))
        elif (member["Tags"] or {}).get("health") == "maint":
            withdrawn.add(member_name(member))
    return living, failed, withdrawn

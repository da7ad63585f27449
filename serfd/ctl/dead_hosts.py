"""Completes Serf's list of members with the failed ones that a restart or a reap took off it."""

from __future__ import annotations

lazy from collections.abc import Mapping
lazy from typing import Any

from serfd.client import commands
from serfd.client.errors import parsed
from serfd.ctl.output import member_name
lazy from serfd.client.connection import Connection


def members_with_dead(
    client: Connection,
    *,
    with_reaped: bool,
    tags: Mapping[str, str] = {},
    status: str = "",
    name: str = "",
) -> list[dict[str, Any]]:
    """Return the members that match the patterns, whether the agent lists or only misses them."""
    # The agent adds `Missing` only if a status is asked for.
    if (tags or name) and not status:
        status = ".*"
    request = commands.members(tags=tags, status=status, name=name)
    reply = client.answer(request)
    listed = request.read(reply)
    if "Remembered" in reply:  # the reply to the whole list has only their names
        reply = client.answer(commands.members(status="failed"))
    return listed + parsed(lambda: _unlisted(reply, listed, with_reaped=with_reaped))


def _unlisted(
    reply: Mapping[str, Any], listed: list[dict[str, Any]], *, with_reaped: bool
) -> list[dict[str, Any]]:
    missing = [row for row in reply.get("Missing", ()) if with_reaped or not row.get("Reaped")]
    if not missing:
        return []
    # A member may have changed between two requests.
    names = set(map(member_name, listed))
    return [row for row in missing if member_name(row) not in names]

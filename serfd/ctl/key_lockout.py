"""Refuses `serfctl keys -use` and `-remove` if they would lock a member out."""

from __future__ import annotations

lazy from collections.abc import Mapping
lazy from typing import Any

from serfd.client import commands
from serfd.client.errors import RpcError
from serfd.ctl.invocation import CommandFailure, render
from serfd.ctl.output import failures_text, member_name
lazy from serfd.client.connection import Connection


def check_use(client: Connection) -> None:
    """Raise CommandFailure if a member is failed. Without the key, it could read no answer."""
    if failed := _failed_members(client):
        raise CommandFailure(
            f"Nothing was changed: that could lock out the failed members: {failed}.\n"
            "When they are back, repeat -install and -use. If one is gone for good, run serfctl "
            "force-leave NAME. If they have this key, as when you go back to the old one, add "
            "-force."
        )


def check_removal(client: Connection, key: str) -> None:
    """Raise CommandFailure if a member is failed, or has no other key after a restart."""
    listed = _answer(client, "list-keys", None)
    holders = listed.get("Keys") or {}
    if key not in holders:  # the removal changes nothing, or fails for a reason of its own
        return
    if failed := _failed_members(client):
        raise CommandFailure(
            f"Nothing was removed: that would lock out the failed members: {failed}.\n"
            "One that has missed -install can return only while the old key is in use: to go back "
            "to it, run serfctl keys -force -use OLD. When they are back, repeat -install and -use "
            "with the new key. If one is gone for good, run serfctl force-leave NAME."
        )
    shared = [other for other in holders if other != key and holders[other] == listed["NumNodes"]]
    # Installing a key that all have changes nothing, but each member says if it cannot keep it.
    answers = [_answer(client, "install-key", {"Key": other}) for other in shared]
    warnings = [answer.get("Messages") or {} for answer in answers]
    if warnings:
        first, *others = warnings
        at_risk = {name: first[name] for name in set(first).intersection(*others)}
        if at_risk:
            raise CommandFailure(
                f"{render(failures_text, at_risk).replace('failed:', 'warning:')}"
                "Nothing was removed: after a restart, these members would be locked out. "
                "Restart each with the new key in its configuration, and repeat the command."
            )


def _failed_members(client: Connection) -> str:
    reply = client.call("members-filtered", commands.members(status="failed").body)
    return ", ".join(render(_names, reply))


def _answer(client: Connection, command: str, body: Mapping[str, Any] | None) -> Mapping[str, Any]:
    """Return the reply to a key command, also if some members have failed or been silent."""
    try:
        return client.call(command, body)
    except RpcError as error:
        return error.body or {}


def _names(reply: Mapping[str, Any]) -> list[str]:
    """Return the names of the members that are listed, and of those that are only remembered."""
    return sorted(map(member_name, [*(reply["Members"] or ()), *reply.get("Missing", ())]))

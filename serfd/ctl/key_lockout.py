"""Refuses `serfctl keys -use` and `-remove` if they would lock a member out."""

from __future__ import annotations

lazy from collections.abc import Mapping
lazy from typing import Any

from serfd.client.errors import RpcError
from serfd.ctl.invocation import CommandFailure, render
from serfd.ctl.output import failures_text, member_name
lazy from serfd.client.connection import Connection


def check_use(client: Connection) -> None:
    """Raise CommandFailure if a member is missing. Without the key, it could read no answer."""
    if missing := _missing_members(client):
        raise CommandFailure(
            f"Nothing was changed: that could lock out rebooting or failed members: {missing}.\n"
            "When they are back, repeat -install and -use. If one is gone for good, run serfctl "
            "force-leave NAME. If they have this key, as when you go back to the old one, add "
            "-force."
        )


def check_removal(client: Connection, key: str) -> None:
    """Raise CommandFailure if a member is missing, or has no other key after a restart."""
    listed = _answer(client, "list-keys", None)
    holders = listed.get("Keys") or {}
    if key not in holders:  # the removal changes nothing, or fails for a reason of its own
        return
    if missing := _missing_members(client):
        raise CommandFailure(
            f"Nothing was removed: that would lock out rebooting or failed members: {missing}.\n"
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


def _missing_members(client: Connection) -> str:
    return ", ".join(render(_missing_names, client.call("members")))


def _answer(client: Connection, command: str, body: Mapping[str, Any] | None) -> Mapping[str, Any]:
    """Return the reply to a key command, also if some members have failed or been silent."""
    try:
        return client.call(command, body)
    except RpcError as error:
        return error.body or {}


def _missing_names(reply: Mapping[str, Any]) -> list[str]:
    """Return the members that have failed or are expected back, but none that has left for good."""
    listed = reply["Members"] or ()
    failed = [member_name(member) for member in listed if member.get("Status") == "failed"]
    return sorted(map(str, [*failed, *reply.get("Remembered", ()), *reply.get("ExpectedBack", ())]))

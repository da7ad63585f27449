"""Values as JSON. Names, tags and payloads come from strangers, and may not be UTF-8."""

import re
from base64 import b64encode
from collections.abc import Collection, Mapping
from typing import Any

import msgspec
from msgspec import UNSET

from serfd.hooks import HttpAnswer, Instance, Member, later_values, readable
from serfd.hooks._bundled import choice_in, timestamp

from .access import Caller
from .models import InstanceJson, MemberJson, Session

JSON = "application/json"

CURRENT = {"Cache-Control": "no-cache", "X-Content-Type-Options": "nosniff"}
"""Headers of answers that a client must not reuse without asking again."""


def json_of(value: object) -> bytes:
    """Return a value as JSON on one line, with U+FFFD for bytes that are not UTF-8."""
    try:
        return msgspec.json.encode(value)
    except UnicodeEncodeError:
        return msgspec.json.encode(_readable(msgspec.to_builtins(value)))


def answer_json(value: object, code: int = 200, *, headers: Mapping[str, str] = {}) -> HttpAnswer:
    """Return an answer with a value as JSON."""
    return HttpAnswer(code, JSON, json_of(value) + b"\n", {**CURRENT, **headers})


def member_json(member: Member) -> MemberJson:
    """Return a member without the fields that change all the time."""
    return MemberJson(
        member.name,
        member.ip,
        member.port,
        member.address,
        dict(member.tags),
        member.status.text,
        member.versions[5],  # the version of the Serf protocol that it speaks
        UNSET if member.since is None else timestamp(member.since),
    )


def instance_json(instance: Instance) -> InstanceJson:
    """Return an instance of a service."""
    service = instance.service
    return InstanceJson(
        service.name,
        service.id,
        instance.member.name,
        instance.host,
        service.port,
        service.tags,
        dict(service.meta),
        instance.weight,
        instance.health,
        is_implied=instance.is_implied or UNSET,
        is_overdue=instance.is_overdue or UNSET,
        **later_values(service),
    )


def session_json(caller: Caller) -> Session:
    """Return a client's name and right."""
    return Session(caller.user, caller.right.text)


def payload_json(payload: bytes) -> dict[str, str]:
    """Return a payload as a string, or in base64 if it is not UTF-8."""
    try:
        return {"payload": payload.decode()}
    except UnicodeDecodeError:
        return {"payload_base64": b64encode(payload).decode()}


def choice_json(envelope: str) -> dict[str, Any]:
    """Return the `nodes` and `tags` that an event has chosen; nothing if it is for all members."""
    if not envelope:
        return {}
    try:
        choice = choice_in(envelope)
    except ValueError:  # it chooses nobody
        return {"nodes": [], "tags": {}}
    return {"nodes": choice.nodes, "tags": choice.tags}


def number_in(version: str, epoch: str) -> int | None:
    """Return the N of a client's `EPOCH-N`; None if it has another epoch, or another form."""
    found = re.fullmatch(f"{epoch}-([0-9]{{1,18}})", version)
    return int(found[1]) if found else None


def _readable(value: Any) -> Any:
    if isinstance(value, str):
        return readable(value)
    if isinstance(value, Mapping):
        return {readable(name): _readable(field) for name, field in value.items()}
    if isinstance(value, Collection) and not isinstance(value, bytes):
        return [_readable(element) for element in value]
    return value

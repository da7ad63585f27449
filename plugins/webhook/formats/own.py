"""`Format`: builds the body of a post as serfd's own JSON; the other formats are its subclasses."""

import json
from base64 import b64encode
from typing import Any

from serfd.hooks import Instance, Member, UserEvent, readable
from serfd.hooks._bundled import timestamp

from ..alert import Alert, severity_of
from ..reports import EventReport


class Format:
    """The event as a JSON object, with all that is known of it."""

    is_per_member = False
    """Whether members that change together need a post each."""
    is_per_problem = False
    """Whether problems that begin or end together need a post each."""
    is_for_people = False
    """Whether a person reads the posts, and so is spared the problems that follow from another."""
    has_keys = True
    """Whether the receiver gets the key of each problem, and so waits for an end with that key."""

    def __init__(self, node: str) -> None:
        self.node = node
        """The name of the node that reports."""

    def body(self, report: EventReport) -> bytes:
        """Return the body for an attempt that is made now."""
        return encode(fields_of(report, self.node))

    def shorter_body(self, report: EventReport) -> bytes | None:
        """Return a body for a receiver that may have found `body` too long, if there is one."""
        return None

    def bare_body(self, report: EventReport) -> bytes | None:
        """Return a body with a short text and no markup, if the format has a text for people."""
        return None


def fields_of(report: EventReport, node: str) -> dict[str, Any]:
    """Return the fields of serfd's own format."""
    fields: dict[str, Any] = {
        "id": report.id,
        "time": timestamp(report.time),
        "node": node,
        "event": report.event,
    }
    if isinstance(report.what, UserEvent):
        event = report.what
        return {
            **fields,
            "name": event.name,
            "ltime": event.ltime,
            "payload": b64encode(event.payload).decode(),
            "text": text_of(event),
        }
    fields["members"] = [_member(member) for member in report.what]
    if report.alerts:
        fields["problems"] = [_problem(alert) for alert in report.alerts]
    if report.changes:
        fields["changes"] = [
            {**change.as_json(), "output": report.outputs.get(change.instance.key, "")}
            for change in report.changes
        ]
    return fields


def _problem(alert: Alert) -> dict[str, Any]:
    return {
        "key": alert.key,
        "state": _state_of(alert),
        "severity": severity_of(is_outage=alert.is_outage),
        "kind": alert.kind,
        "subject": alert.subject,
        "cause": alert.qualified(alert.cause),
        "remedy": alert.remedy,
        "members": alert.members,
        "output": alert.details.get("output", ""),
        "since": timestamp(alert.began),
    } | ({"due_to": alert.due_to} if alert.due_to else {})


def _state_of(alert: Alert) -> str:
    if alert.ended is None:
        return "firing"
    return "unwatched" if alert.is_unwatched else "resolved"


def _member(member: Member) -> dict[str, Any]:
    fields: dict[str, Any] = {
        "name": member.name,
        "ip": member.ip,
        "port": member.port,
        "tags": dict(member.tags),
        "status": member.status.text,
    }
    if member.services:
        fields["services"] = [_instance(Instance(member, service)) for service in member.services]
    return fields


def _instance(instance: Instance) -> dict[str, Any]:
    service = instance.service
    return {
        "id": service.id,
        "name": service.name,
        "address": instance.address,
        "health": instance.health,
    }


def encode(value: object) -> bytes:
    """Return JSON. Bytes that are not valid UTF-8 become U+FFFD."""
    return readable(json.dumps(value, ensure_ascii=False)).encode()


def text_of(event: UserEvent) -> str | None:
    """Return the payload as a string; None if it is not UTF-8."""
    try:
        return event.payload.decode()
    except UnicodeDecodeError:
        return None

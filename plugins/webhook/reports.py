"""`Report`: an event as it is posted."""

import json
from base64 import b64encode
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple
from uuid import UUID

from serfd.hooks import Agent, Member, UserEvent


class Report(NamedTuple):
    """An event to be posted."""

    id: str
    time: float
    """Seconds since 1970."""
    event: str
    """`member-failed`, `user` …"""
    what: Sequence[Member] | UserEvent

    def __str__(self) -> str:
        """Describe the event for logs."""
        if isinstance(self.what, UserEvent):
            return f"user event {self.what.name!r}"
        first, *others = self.what
        more = f" and {len(others)} more" if others else ""
        return f"{self.event} of {first.name!r}{more}"

    def body(self, node: str) -> bytes:
        """Return the JSON to post. Bytes that are not valid UTF-8 become U+FFFD."""
        time = datetime.fromtimestamp(self.time, UTC).isoformat(timespec="milliseconds")
        fields: dict[str, Any] = {
            "id": self.id, "time": time.replace("+00:00", "Z"), "node": node, "event": self.event,
        }  # fmt: skip
        if isinstance(self.what, UserEvent):
            event = self.what
            fields |= {"name": event.name, "ltime": event.ltime}
            fields |= {"payload": b64encode(event.payload).decode(), "text": _text(event.payload)}
        else:
            fields["members"] = [
                {
                    "name": member.name,
                    "ip": member.ip,
                    "port": member.port,
                    "tags": dict(member.tags),
                    "status": member.status.text,
                }
                for member in self.what
            ]
        text = json.dumps(fields, ensure_ascii=False)
        return text.encode("utf-8", "surrogateescape").decode("utf-8", "replace").encode()


def new_id(agent: Agent) -> str:
    """Return the id of a new report."""
    return str(UUID(int=agent.random.getrandbits(128), version=4))


def _text(payload: bytes) -> str | None:
    try:
        return payload.decode()
    except UnicodeDecodeError:
        return None

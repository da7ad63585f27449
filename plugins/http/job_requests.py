"""The events and queries of the plugin `runner`: hides a job's arguments, and tells its reports."""

import json
from typing import Any

from serfd.hooks._bundled import HIDDEN

REPORTS = ("run-progress", "run-done")
"""The names of the events by which members tell each other how a job is going."""

_NAME = "run"
_SIGNATURE_SIZE = 65
"""With the byte that follows it, for which the runner accepts any."""


def public_payload(name: str, payload: bytes) -> bytes:
    """Return the payload of an event or query without the values of a job's arguments.

    A request that has arguments loses its signature too. Any other payload stays as it is.
    """
    if name != _NAME:
        return payload
    request = _message_in(payload)
    match request:
        case {"job": str(), "args": dict(arguments)} if arguments:
            request["args"] = dict.fromkeys(arguments, HIDDEN)
        case {"except": list(), "request": str(inner)}:
            public = public_payload(name, inner.encode(errors="replace")).decode()
            if public == inner:
                return payload
            request["request"] = public
        case _:
            return payload
    return json.dumps(request).encode()


def is_report(name: str, payload: bytes | None) -> bool:
    """Return whether an event is one of the `REPORTS`, and not a user's event of such a name."""
    if name not in REPORTS or payload is None:
        return False
    message = _message_in(payload)
    return isinstance(message, dict) and "id" in message


def _message_in(payload: bytes) -> Any:
    """Return the JSON in a payload, which may begin with a signature; None if there is none."""
    body = payload if payload.lstrip().startswith(b"{") else payload[_SIGNATURE_SIZE:]
    try:
        return json.loads(body)
    except ValueError, RecursionError:
        return None

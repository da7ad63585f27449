"""Hides the arguments in the events and queries by which the plugin `runner` starts a job."""

import json

from serfd.hooks._bundled import HIDDEN

_NAME = "run"
_SIGNATURE_SIZE = 65
"""With the byte that follows it, for which the runner accepts any."""


def public_payload(name: str, payload: bytes) -> bytes:
    """Return the payload of an event or query without the values of a job's arguments.

    A request that has arguments loses its signature too. Any other payload stays as it is.
    """
    if name != _NAME:
        return payload
    body = payload if payload.lstrip().startswith(b"{") else payload[_SIGNATURE_SIZE:]
    try:
        request = json.loads(body)
    except ValueError, RecursionError:
        return payload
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

"""Messages for tests of the Serf layer."""

from typing import Any

from serfd.protocol.wire.serf_messages import QueryMessage, UserEventMessage

N2 = bytes((10, 0, 0, 2))
"""The address of n2."""


def query(**fields: Any) -> QueryMessage:
    """Return a query of n2; `fields` are those that differ."""
    message = QueryMessage(3, 77, N2, 7946, "n2", (), 0, 0, 1_000_000_000, "load", b"pp")
    return message._replace(**fields)


def user_event(ltime: int, payload: bytes = b"", **fields: Any) -> UserEventMessage:
    """Return a user event named after its Lamport time, `e7`."""
    return UserEventMessage(ltime, f"e{ltime}", payload, coalesce=False)._replace(**fields)

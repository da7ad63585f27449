"""Waits for the end of `drain` or `undrain`, whose progress and result arrive as a stream.

These commands take an instance out of rotation or put it back, and wait until the cluster has
applied that. The stream's records wait in `inbox`, and `link` is the connection that carries them.
"""

from typing import Any

from .commands import Request
from .errors import Refused, RpcError, parsed
from .link import Inbox, Link
from .refusals import DrainIncomplete, LastInstance
from .values import Drain, Dropped

_ERRORS = {"last-instance": LastInstance, "incomplete": DrainIncomplete}


async def result_of[Result](request: Request[Any, Result], link: Link, inbox: Inbox) -> Result:
    """Read the records of `drain` or `undrain`, and return the result."""
    state: dict[str, Any] = {}
    while (record := await inbox.take()) is not None:
        if isinstance(record, Dropped):
            continue
        state = record.get("State") or state
        if record.get("Error"):
            raise _ERRORS.get(str(record.get("Code")), Refused)(record["Error"], body=state)
        if record.get("Type") == "result":
            return request.result(state)
        if request.progress is not None:
            request.progress(parsed(Drain, state))
    raise RpcError("this client is closed") if link.failure is None else link.error()

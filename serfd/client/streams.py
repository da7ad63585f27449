"""Async iterators over the agent's streams: events, lines of the log, and answers to a query.

A stream's records wait in an `Inbox`, which reports with `Dropped` that it has overflowed.
"""

from functools import partial
from typing import Any, Self

from . import values
from .commands import Request
from .dial import pauses
from .errors import (
    CannotConnect,
    ConnectionClosed,
    NoAnswer,
    RpcError,
    SerfError,
    WrongToken,
    parsed,
)
from .link import Inbox, Link
from .sessions import Session

RECORDS_MAX = 8192
"""Records of one stream that wait for a slow program, unless it chooses another limit."""
ANSWERS_MAX = 1 << 18
"""Answers of one query that wait: twice as many as a cluster has members."""


class _Records:
    """A stream of records. It ends when the loop over it does, or the `async with` block."""

    def __init__(self, session: Session, request: Request[None, None], size: int) -> None:
        self._session = session
        self._request = request
        self._size = size
        self._opened: tuple[Link, int, Inbox] | None = None
        """The stream's connection, number and inbox; None until it is opened."""
        self._is_closed = False

    def __del__(self) -> None:
        """End the stream: this is how it learns of a `break`."""
        if self._opened is not None:
            link, seq, _ = self._opened
            self._session.driver.soon(partial(link.end, seq))

    async def __aenter__(self) -> Self:
        """Open the stream now. Otherwise, the first step of a loop opens it."""
        self._opened = await self._session.open(self._request, self._size)
        return self

    async def __aexit__(self, *_: object) -> None:
        """End the stream."""
        self.close()

    def __aiter__(self) -> Self:
        """Return itself."""
        return self

    def close(self) -> None:
        """End the stream; its loop ends after the records that have arrived."""
        self._is_closed = True
        if self._opened is not None:
            link, seq, _ = self._opened
            link.end(seq)

    async def _next(self) -> tuple[Link, dict[str, Any] | values.Dropped]:
        """Return the next record, and where it arrived.

        Raises StopAsyncIteration after `close`, and what has ended the connection.
        """
        if self._opened is None:
            await self.__aenter__()
            assert self._opened is not None
        link, _, inbox = self._opened
        record = await self._take(inbox)
        if record is not None:
            return link, record
        if self._is_closed or self._session.is_closed or link.failure is None:
            raise StopAsyncIteration
        raise link.error()

    async def _take(self, inbox: Inbox) -> dict[str, Any] | values.Dropped | None:
        return await inbox.take()


class Events(_Records):
    """An iterator over events. When the agent was away, it yields `Reconnected`."""

    async def __anext__(self) -> values.Event:
        """Wait for the next event. Raises WrongToken if the agent's rpc_auth has changed."""
        try:
            link, found = await self._next()
        except (CannotConnect, ConnectionClosed) as failure:
            if self._opened is None:
                raise  # the first connection has failed
            return await self._reopen(failure)
        return found if isinstance(found, values.Dropped) else parsed(values.event, found, link)

    async def _reopen(self, failure: SerfError) -> values.Reconnected:
        """Open the stream again; while the agent cannot be reached, retry with growing pauses."""
        driver = self._session.driver
        lost = driver.now()
        for pause in pauses():
            await driver.sleep(pause)
            if self._session.is_closed or self._is_closed:
                raise StopAsyncIteration
            try:
                self._opened = await self._session.open(self._request, self._size)
                break
            except WrongToken:
                raise
            except CannotConnect, ConnectionClosed, NoAnswer:
                continue
        return values.Reconnected(failure.reason, driver.now() - lost)


class LogLines(_Records):
    """An iterator over lines of the agent's log. Raises ConnectionClosed when the agent stops."""

    async def __anext__(self) -> str | values.Dropped:
        """Wait for the next line."""
        _, found = await self._next()
        return found if isinstance(found, values.Dropped) else str(found.get("Log", ""))


class Answers(_Records):
    """An iterator over the answers to a query.

    Raises ConnectionClosed if the agent stops, and NoAnswer if it does not end the query in time.
    """

    async def __anext__(self) -> values.Answer:
        """Wait for the next answer."""
        while not self._is_closed:
            _, found = await self._next()
            if isinstance(found, values.Dropped):
                raise RpcError(f"{found.count} answers were lost", "Take them faster.")
            if found.get("Type") == "done":
                self.close()
            # Serf's agents end some queries with answers that have no sender.
            elif found.get("From"):
                return parsed(values.Answer, found)
        raise StopAsyncIteration

    async def _take(self, inbox: Inbox) -> dict[str, Any] | values.Dropped | None:
        return await self._session._in_time(inbox.take(), "query", self._request.more_time)

"""What the clients for asyncio and Twisted share: reconnecting, streams, and the list that follows.

It starts no task of its own except for a `View`: everything else runs in the caller's.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from . import commands, values
from .commands import Request
from .dial import network_text, pauses
from .errors import (
    CannotConnect,
    ConnectionClosed,
    NoAnswer,
    RpcError,
    SerfError,
    WrongToken,
    no_answer,
    parsed,
)
from .link import Driver, Inbox, Link
from .methods import describe
from .roster import Roster
from .tls_files import TlsFiles

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")

CONNECT_TIME_MAX = 10.0
GOODBYE_TIME_MAX = 1.0
"""Seconds that the agent has to end the streams, before the connection is closed anyway."""

RECORDS_MAX = 8192
"""Records of one stream that wait for a slow program, unless it chooses another limit."""
ANSWERS_MAX = 1 << 18
"""Answers of one query that wait: twice as many as a cluster has members."""


def _query(
    request: Callable[Arguments, Request[None, None]],
) -> Callable[Concatenate[Session, Arguments], Answers]:
    def ask(self: Session, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Answers:
        return Answers(self, request(*args, **kwargs), ANSWERS_MAX)

    describe(ask, request)
    return ask


class Session:
    """A connection to an agent, opened when it is needed, and again after it was lost."""

    def __init__(
        self, driver: Driver, address: str, auth: str, tls: TlsFiles | None, timeout: float | None
    ) -> None:
        self.driver = driver
        self._address, self._auth, self._tls, self._timeout = address, auth, tls, timeout
        self._lock = driver.lock()
        self._link: Link | None = None
        self.is_closed = False

    async def __aenter__(self) -> Self:
        """Connect. Raises CannotConnect, WrongToken."""
        await self.link()
        return self

    async def __aexit__(self, *_: object) -> None:
        """Close."""
        await self.shut_down()

    async def shut_down(self) -> None:
        """End all streams and views, and close the connection for good."""
        self.is_closed = True
        async with self._lock:
            if self._link is not None:
                await self._link.close(GOODBYE_TIME_MAX)

    async def link(self) -> Link:
        """Return the open connection. Raises CannotConnect, WrongToken."""
        async with self._lock:
            if self.is_closed:
                raise RpcError("this client is closed", "Connect again.")
            if self._link is None or self._link.failure is not None:
                self._link = await self._connected()
            return self._link

    def stream(self, types: str = "*", *, records_max: int = RECORDS_MAX) -> Events:
        """Return the events from now on: `member-join,user:deploy,query` (spec/rpc 6).

        At most `records_max` events wait for a slow program. If there are more, the oldest are
        dropped, and `Dropped` says how many.
        """
        return Events(self, commands.stream(types), records_max)

    def monitor(self, level: str = "info", *, records_max: int = RECORDS_MAX) -> LogLines:
        """Return the agent's log from `level` up: the last 512 lines, then new ones.

        A client can have one monitor. `records_max` is as in `stream`.
        """
        return LogLines(self, commands.monitor(level), records_max)

    query = _query(commands.query)

    def view(
        self, *, tags: Mapping[str, str] | None = None, status: str = "", name: str = ""
    ) -> View:
        """Return a list that follows the members which match all patterns, as in `members`.

        Raises ValueError if a pattern is not a regular expression.
        """
        return View(self, Roster(tags=tags, status=status, name=name))

    # For the clients.

    async def ask(self, request: Request[Any, Result]) -> Result:
        """Send a request of `serfd.client.commands`; return its result."""
        link = await self.link()
        body = await self._answered(
            link.ask(request.command, request.body), request.command, request.more_time
        )
        return request.result(body)

    async def answer(self, query: values.Query, payload: bytes | None) -> None:
        """Answer a query that a stream of this client has yielded."""
        if not isinstance(query.connection, Link):
            raise ValueError("a client of another kind has received this query")
        request = commands.respond(query.number, payload)
        await self._answered(query.connection.ask(request.command, request.body), "respond")

    async def open(self, request: Request[None, None], size: int) -> tuple[Link, int, Inbox]:
        """Open a stream."""
        link = await self.link()
        assert request.body is not None
        opening = link.open(request.command, request.body, size)
        return link, *await self._answered(opening, request.command)

    async def _connected(self) -> Link:
        link = Link(self.driver, self._address, self._auth, self._tls)
        time_max = min(CONNECT_TIME_MAX, self._timeout or CONNECT_TIME_MAX)
        try:
            await self.driver.within(time_max, self.driver.open(link))
        except TimeoutError:
            raise CannotConnect(
                f"dial {network_text(self._address)}: i/o timeout", "Is the agent's machine up?"
            ) from None
        try:
            await self._answered(link.log_in(), "handshake")
        except NoAnswer as silence:
            link.drop()
            raise CannotConnect(silence.reason, silence.advice) from None
        except BaseException:
            link.drop()
            raise
        return link

    async def _answered(self, work: Any, command: str, more_time: float = 0.0) -> Any:
        if self._timeout is None:
            return await work
        limit = self._timeout + more_time
        try:
            return await self.driver.within(limit, work)
        except TimeoutError:
            raise no_answer(self._address, command, limit) from None


class _Records:
    """A stream of records. It ends when the loop over it does, or the `async with` block."""

    def __init__(self, session: Session, request: Request[None, None], size: int) -> None:
        self._session = session
        self._request = request
        self._size = size
        self._opened: tuple[Link, int, Inbox] | None = None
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
        record = await inbox.take()
        if record is not None:
            return link, record
        if self._is_closed or self._session.is_closed or link.failure is None:
            raise StopAsyncIteration
        raise link.failure.with_traceback(None)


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
            except (CannotConnect, ConnectionClosed, NoAnswer):
                continue
        return values.Reconnected(failure.reason, driver.now() - lost)


class LogLines(_Records):
    """An iterator over lines of the agent's log. Raises ConnectionClosed when the agent stops."""

    async def __anext__(self) -> str | values.Dropped:
        """Wait for the next line."""
        _, found = await self._next()
        return found if isinstance(found, values.Dropped) else str(found.get("Log", ""))


class Answers(_Records):
    """An iterator over the answers to a query. Raises ConnectionClosed if the agent stops."""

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


class View:
    """A list of members that follows the cluster, inside an `async with` block."""

    def __init__(self, session: Session, roster: Roster) -> None:
        self._session = session
        self._roster = roster
        self._events = Events(session, commands.stream(commands.CHANGES), RECORDS_MAX)
        self._changes = 0
        self._changes_seen = 0
        self._failure: SerfError | None = None
        self._wake: Callable[[], None] | None = None
        self._stop: Callable[[], Awaitable[None]]

    async def __aenter__(self) -> Self:
        """Get the list. Raises CannotConnect, RpcError."""
        # Before the list: what changes in between is in the stream.
        await self._events.__aenter__()
        try:
            self._roster.replace(await self._session.ask(commands.members()))
        except BaseException:
            self._events.close()
            raise
        self._stop = self._session.driver.start(self._follow())
        return self

    async def __aexit__(self, *_: object) -> None:
        """Stop following."""
        self._events.close()
        await self._stop()

    @property
    def members(self) -> list[values.Member]:
        """The members now."""
        return list(self._roster.members.values())

    async def changed(self) -> None:
        """Wait until the list has changed since the last call has returned.

        It is for one task; another one needs its own view. Raises RpcError if the view or its
        client is closed, WrongToken if the agent's rpc_auth has changed.
        """
        while self._changes == self._changes_seen:
            if self._failure is not None:
                raise self._failure.with_traceback(None)
            woken, self._wake = self._session.driver.waiter()
            await woken
        self._changes_seen = self._changes

    async def _follow(self) -> None:
        failure: SerfError = RpcError("this view is closed", "Open another one.")
        try:
            async for event in self._events:
                if isinstance(event, values.MemberEvent):
                    has_changed = self._roster.apply(event)
                else:
                    has_changed = await self._refresh()
                if has_changed:
                    self._changes += 1
                    self._notify()
        except SerfError as error:
            failure = error
        finally:
            self._failure = failure
            self._notify()

    async def _refresh(self) -> bool:
        """Get the complete list, since events were missed; return whether it has changed."""
        for pause in pauses():
            try:
                return self._roster.replace(await self._session.ask(commands.members()))
            except WrongToken:
                raise
            except (CannotConnect, ConnectionClosed, NoAnswer):
                await self._session.driver.sleep(pause)
        raise AssertionError("pauses do not end")

    def _notify(self) -> None:
        if self._wake is not None:
            self._wake()

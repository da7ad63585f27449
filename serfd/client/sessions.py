"""`Session`: connecting, logging in and time limits, for all three clients.

Its coroutines run on a `SessionDriver`: that of asyncio, that of Twisted, or one that blocks.
"""

from collections.abc import Coroutine
from inspect import Parameter, Signature, signature
from typing import Any

from . import commands, values
from .commands import Request
from .dial import network_text
from .errors import CannotConnect, NoAnswer, RpcError, no_answer
from .link import Inbox, Link, SessionDriver
from .tls_files import TlsFiles
lazy from .drains import result_of

CONNECT_TIME_MAX = 10.0
"""Seconds that connecting may take, unless the client's timeout is shorter."""
GOODBYE_TIME_MAX = 1.0
"""Seconds that the agent has to end the streams, before the connection is closed anyway."""
PROGRESS_MAX = 16
"""Reports of a drain's progress that wait for a slow program; older ones are dropped."""


class Session:
    """A connection to an agent, opened when it is needed, and again after it was lost."""

    def __init__(
        self,
        driver: SessionDriver,
        address: str,
        auth: str,
        tls: TlsFiles | None,
        timeout: float | None,
    ) -> None:
        self.driver = driver
        self._address = address
        self._auth = auth
        self._tls = tls
        self._timeout = timeout
        self._connect_time_max = min(CONNECT_TIME_MAX, timeout or CONNECT_TIME_MAX)
        self._link: Link | None = None
        self.is_closed = False

    async def shut_down(self) -> None:
        """End all streams and views, and close the connection for good."""
        self.is_closed = True
        if self._link is not None:
            await self._link.close(GOODBYE_TIME_MAX)

    async def link(self) -> Link:
        """Return the open connection. Raises CannotConnect, WrongToken."""
        if self.is_closed:
            raise RpcError("this client is closed", "Connect again.")
        if self._link is None or self._link.failure is not None:
            self._link = await self._connected()
        return self._link

    async def ask[Result](self, request: Request[Any, Result]) -> Result:
        """Send a request of `serfd.client.commands`; return its result."""
        if request.command in ("drain", "drain-until-gone", "undrain"):
            return await self._wait_for(request)
        link = await self.link()
        body = await self._in_time(
            link.ask(request.command, request.body), request.command, request.more_time
        )
        return request.result(body)

    async def answer(self, query: values.Query, payload: bytes | None) -> None:
        """Answer a query that a stream of this client has yielded."""
        link = query.connection
        if not isinstance(link, Link) or type(link.driver) is not type(self.driver):
            raise ValueError("a client of another kind has received this query")
        request = commands.respond(query.number, payload)
        # The stream of a blocking client has a connection and a driver of its own.
        await self._in_time(link.ask(request.command, request.body), "respond", driver=link.driver)

    async def open(self, request: Request[Any, Any], size: int) -> tuple[Link, int, Inbox]:
        """Open a stream; return its link, its number, and an inbox that holds `size` records."""
        link = await self.link()
        assert request.body is not None
        opening = link.open(request.command, request.body, size)
        return link, *await self._in_time(opening, request.command)

    async def _wait_for[Result](self, request: Request[Any, Result]) -> Result:
        """Return the result of a command that sends records. Others are served meanwhile."""
        link, seq, inbox = await self.open(request, PROGRESS_MAX)
        try:
            waiting = result_of(request, link, inbox)
            return await self._in_time(waiting, request.command, request.more_time)
        finally:
            link.end(seq)

    async def _connected(self) -> Link:
        """Return a new link that has logged in. Raises CannotConnect, WrongToken."""
        link = Link(self.driver, self._address, self._auth, self._tls)
        try:
            await self.driver.within(self._connect_time_max, self.driver.open(link))
        except TimeoutError:
            raise CannotConnect(
                f"dial {network_text(self._address)}: i/o timeout", "Is the agent's machine up?"
            ) from None
        try:
            await self._in_time(link.log_in(), "handshake")
        except NoAnswer as silence:
            link.drop()
            raise CannotConnect(silence.reason, silence.advice) from None
        except BaseException:
            link.drop()
            raise
        return link

    async def _in_time[Result](
        self,
        work: Coroutine[Any, Any, Result],
        command: str,
        more_time: float = 0.0,
        *,
        driver: SessionDriver | None = None,
    ) -> Result:
        """Return the result of `work`. Raises NoAnswer if the agent takes too long."""
        if self._timeout is None:
            return await work
        limit = self._timeout + more_time
        try:
            return await (driver or self.driver).within(limit, work)
        except TimeoutError:
            raise no_answer(self._address, command, limit) from None


def documented[ClientClass: type](client: ClientClass) -> ClientClass:
    """Let `help` show the parameters of the methods that `commands.method` has made."""
    for method in vars(client).values():
        if hasattr(method, "request"):
            parameters = signature(method.request).parameters.values()
            own = Parameter("self", Parameter.POSITIONAL_ONLY)
            method.__signature__ = Signature([own, *parameters])
    return client

"""The client for asyncio: `async with aio.connect() as serf: await serf.members()`."""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable, Coroutine
from time import monotonic
from typing import Any, cast

from . import commands, values
from .commands import method
from .dial import (
    RPC_ADDR,
    UNIX_PREFIX,
    keep_alive,
    lookup_failure,
    socket_path,
    split_address,
    tcp_failure,
    unix_failure,
)
from .errors import SerfError
from .link import Link
from .loop_client import LoopClient
from .sessions import Session, documented
from .streams import Answers, Events, LogLines
from .tls import refusing_alert, tls_context, tls_failure
from .tls_files import TlsFiles
from .views import View

__all__ = ["Answers", "Client", "Events", "LogLines", "View", "connect"]


def connect(
    address: str = RPC_ADDR,
    *,
    auth: str = "",
    tls: TlsFiles | None = None,
    timeout: float | None = 30.0,
) -> Client:
    """Return a client of an agent, serfd or Serf. `async with` or the first command connects it.

    Args:
        address: `host`, `host:port`, `[v6]:port` or `unix:path`; the port defaults to 7373.
        auth: the agent's rpc_auth; empty if it has none.
        tls: use TLS with these files; ignored for a unix socket.
        timeout: seconds that the agent may take for each answer, in addition to the time that a
            join or a query itself may take. None: wait forever.
    """
    return Client(_Driver(), address, auth, tls, timeout)


@documented
class Client(LoopClient):
    """A connection to an agent, opened again after it was lost; see `connect`.

    Each command raises RpcError if the agent refuses it (`serfd.client.refusals`),
    ConnectionClosed or NoAnswer if no answer came, and CannotConnect. The agent handles commands
    one after the other: use a second client beside a command that takes long, such as a join.
    """

    join = method(commands.join, Session.ask)
    members = method(commands.members, Session.ask)
    leave = method(commands.leave, Session.ask)
    force_leave = method(commands.force_leave, Session.ask)
    tags = method(commands.tags, Session.ask)
    plugins = method(commands.plugins, Session.ask)
    services = method(commands.services, Session.ask)
    register = method(commands.register, Session.ask)
    deregister = method(commands.deregister, Session.ask)
    report = method(commands.report, Session.ask)
    maintenance = method(commands.maintenance, Session.ask)
    drain = method(commands.drain, Session.ask)
    undrain = method(commands.undrain, Session.ask)
    resources = method(commands.resources, Session.ask)
    move_resource = method(commands.move_resource, Session.ask)
    stats = method(commands.stats, Session.ask)
    event = method(commands.event, Session.ask)
    install_key = method(commands.install_key, Session.ask)
    use_key = method(commands.use_key, Session.ask)
    remove_key = method(commands.remove_key, Session.ask)
    list_keys = method(commands.list_keys, Session.ask)
    coordinate = method(commands.coordinate, Session.ask)

    async def close(self) -> None:
        """End all streams and views, and close the connection for good."""
        await self.shut_down()

    async def respond(self, query: values.Query, payload: bytes | None = None) -> None:
        """Answer a query that a stream of this client has yielded.

        Raises: QueryClosed, AlreadyAnswered, TooLong.
        """
        await self.answer(query, payload)


class _Driver:
    """The `LoopDriver` for asyncio: how the client waits, keeps time limits and connects."""

    now = staticmethod(monotonic)
    sleep = staticmethod(asyncio.sleep)
    lock = staticmethod(asyncio.Lock)

    def waiter(self) -> tuple[Awaitable[None], Callable[[], None]]:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def wake() -> None:
            if not future.done():
                future.set_result(None)

        return future, wake

    async def within[T](self, seconds: float | None, work: Coroutine[Any, Any, T]) -> T:
        async with asyncio.timeout(seconds):
            return await work

    async def open(self, link: Link) -> None:
        self._loop = loop = asyncio.get_running_loop()
        address = link.address
        if address.startswith(UNIX_PREFIX):
            path = socket_path(address)
            try:
                await loop.create_unix_connection(lambda: _Receiver(link), path)
            except OSError as error:
                raise unix_failure(path, error) from None
            return
        host, port = split_address(address)
        context = None if link.tls is None else tls_context(link.tls)
        connection = await _connect(loop, host, port)
        try:
            await loop.create_connection(
                lambda: _Receiver(link),
                sock=connection,
                ssl=context,
                server_hostname=host.removesuffix(".") if context else None,
            )
        except OSError as error:
            assert link.tls is not None
            raise tls_failure(error, address, link.tls) from None

    def soon(self, call: Callable[[], None]) -> None:
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(call)

    def start(self, work: Coroutine[Any, Any, None]) -> Callable[[], Awaitable[None]]:
        task = asyncio.get_running_loop().create_task(work)

        async def stop() -> None:
            task.cancel()
            await asyncio.wait([task])

        return stop


async def _connect(loop: asyncio.AbstractEventLoop, host: str, port: str) -> socket.socket:
    """Return a connected socket. asyncio's own errors do not say which address refused."""
    try:
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        raise lookup_failure(host, port, error) from None
    failure = lookup_failure(host, port, OSError())
    for family, kind, protocol, _, where in found:
        try:
            connection = socket.socket(family, kind, protocol)
        except OSError as error:  # no file descriptor is free, or the kernel lacks IPv6
            failure = tcp_failure(where, error)
            continue
        try:
            connection.settimeout(0)
            await loop.sock_connect(connection, where)
            keep_alive(connection)
            return connection
        except OSError as error:
            connection.close()
            failure = tcp_failure(where, error)
        except BaseException:
            connection.close()
            raise
    raise failure


class _Receiver(asyncio.Protocol):
    """Passes on to a link what asyncio reports."""

    def __init__(self, link: Link) -> None:
        self._link = link

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are of another class.
        transport = cast("asyncio.Transport", transport)
        self._link.connected(write=transport.write, close=transport.close, abort=transport.abort)

    def data_received(self, data: bytes) -> None:
        self._link.received(data)

    def connection_lost(self, error: Exception | None) -> None:
        failure: SerfError | None = None
        if isinstance(error, ssl.SSLError) and refusing_alert(error) and self._link.tls:
            failure = tls_failure(error, self._link.address, self._link.tls)
        self._link.lost(failure)

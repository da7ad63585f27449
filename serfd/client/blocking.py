"""The blocking client: typed results, streams that reconnect, and a list that follows."""

from __future__ import annotations

from time import monotonic, sleep  # noqa: TID251 - a client that blocks is what its user asked for

from . import commands, values
from .connection import RECEIVE_SIZE, Connection
from .dial import RPC_ADDR, pauses
from .errors import CannotConnect, ConnectionClosed, NoAnswer, SerfError, WrongToken, parsed
from .methods import describe

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from typing import Any, Concatenate, ParamSpec, TypeVar

    from .commands import Request
    from .roster import Roster
    from .tls_files import TlsFiles

    Arguments = ParamSpec("Arguments")
    Result = TypeVar("Result")


GOODBYE_TIME_MAX = 1.0
"""Seconds that the agent has to end a stream, before the connection is closed anyway."""


def connect(
    address: str = RPC_ADDR,
    *,
    auth: str = "",
    tls: TlsFiles | None = None,
    timeout: float | None = 30.0,
) -> Client:
    """Connect to an agent, serfd or Serf.

    Args:
        address: `host`, `host:port`, `[v6]:port` or `unix:path`; the port defaults to 7373.
        auth: the agent's rpc_auth; empty if it has none.
        tls: use TLS with these files; ignored for a unix socket.
        timeout: seconds that the agent may be silent, in addition to the time that a join or a
            query itself may take. None: wait forever.

    Raises:
        CannotConnect: the address is invalid, nothing listens there, or TLS failed.
        WrongToken: the agent has another rpc_auth.
    """
    client = Client(address, auth, tls, timeout)
    client.reconnect()
    return client


def _command(
    request: Callable[Arguments, Request[Any, Result]],
) -> Callable[Concatenate[Client, Arguments], Result]:
    """Return the method that sends this request and returns its result."""

    def ask(self: Client, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result:
        return self.ask(request(*args, **kwargs))

    describe(ask, request)
    return ask


def _query(
    request: Callable[Arguments, Request[None, None]],
) -> Callable[Concatenate[Client, Arguments], Iterator[values.Answer]]:
    def ask(
        self: Client, /, *args: Arguments.args, **kwargs: Arguments.kwargs
    ) -> Iterator[values.Answer]:
        return self.answers(request(*args, **kwargs))

    describe(ask, request)
    return ask


class _Connection(Connection):
    """A connection with what only a `Client` needs; serfctl does not have to import it."""

    def log_in(self) -> None:
        """Send the handshake and the token now, and wait for the agent's answer.

        Raises: as the first `call`.
        """
        self._awaited, self._limit = "handshake", self._silence_max
        self._send()
        while not self._protocol.is_logged_in:
            self._next_message()
        self._limit = None

    def hang_up(self, stream: int) -> None:
        """End a stream, then close the connection. The agent gets a second to answer."""
        self._timeout = self._silence_max = GOODBYE_TIME_MAX
        try:
            # Serf's agents may crash if a client disconnects while an event is on its way to it
            # (spec/rpc 11).
            self.stop(stream)
        except SerfError:
            return  # the agent is gone or stuck; there is no stream to end
        finally:
            self.close()

    def is_open(self) -> bool:
        """Whether the agent has left the connection open while it was not used."""
        self._socket.settimeout(0)
        try:
            data = self._socket.recv(RECEIVE_SIZE)
            self._protocol.feed(data)
        except BlockingIOError:
            return True
        except (OSError, SerfError):
            return False
        return bool(data)

    def take_dropped(self) -> int:
        """Return how many records were lost after those that `records` has yielded until now."""
        dropped = 0
        if not self._early:
            dropped, self._dropped = self._dropped, 0
        return dropped


class Client:
    """A connection to an agent, opened again if a command finds it closed; see `connect`.

    Each command raises RpcError if the agent refuses it (`serfd.client.refusals`),
    ConnectionClosed or NoAnswer if no answer came, and CannotConnect. A client is for one thread.
    """

    def __init__(
        self, address: str, auth: str, tls: TlsFiles | None, timeout: float | None
    ) -> None:
        self._address, self._auth, self._tls, self._timeout = address, auth, tls, timeout
        self._connection: _Connection | None = None

    def __enter__(self) -> Client:
        """Return the client; the end of the `with` block closes it."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close."""
        self.close()

    def close(self) -> None:
        """Close the connection. Streams have their own; the next command opens a new one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def reconnect(self) -> _Connection:
        """Replace the connection by a new one. Raises CannotConnect."""
        self.close()
        self._connection = self.dial()
        return self._connection

    def dial(self) -> _Connection:
        """Return a new connection that this client does not use. Raises CannotConnect."""
        connection = _Connection(
            self._address,
            self._auth,
            10.0 if self._timeout is None else min(10.0, self._timeout),
            tls=self._tls,
            silence_max=self._timeout,
        )
        try:
            connection.log_in()
        except BaseException:
            connection.close()
            raise
        return connection

    def ask(self, request: Request[Any, Result]) -> Result:
        """Send a request of `serfd.client.commands`; return its result."""
        connection = self._connection
        if connection is None or not connection.is_open():
            connection = self.reconnect()
        return request.result(connection.answer(request))

    join = _command(commands.join)
    members = _command(commands.members)
    leave = _command(commands.leave)
    force_leave = _command(commands.force_leave)
    tags = _command(commands.tags)
    plugins = _command(commands.plugins)
    services = _command(commands.services)
    register = _command(commands.register)
    deregister = _command(commands.deregister)
    report = _command(commands.report)
    maintenance = _command(commands.maintenance)
    stats = _command(commands.stats)
    event = _command(commands.event)
    query = _query(commands.query)
    install_key = _command(commands.install_key)
    use_key = _command(commands.use_key)
    remove_key = _command(commands.remove_key)
    list_keys = _command(commands.list_keys)
    coordinate = _command(commands.coordinate)

    def answers(self, request: Request[None, None]) -> Iterator[values.Answer]:
        """Start a query of `serfd.client.commands`; return an iterator over its answers."""
        # Its own connection, so that commands can be sent meanwhile.
        connection = self.dial()
        try:
            answers = connection.answers(request)
        except BaseException:
            connection.close()
            raise
        return _typed_answers(connection, answers)

    def respond(self, query: values.Query, payload: bytes | None = None) -> None:
        """Answer a query that a stream of this client has yielded.

        Raises: QueryClosed, AlreadyAnswered, TooLong.
        """
        if not isinstance(query.connection, Connection):
            raise ValueError("a client of another kind has received this query")
        query.connection.respond(query.number, payload)

    def stream(self, types: str = "*") -> Events:
        """Return the events from now on: `member-join,user:deploy,query` (spec/rpc 6)."""
        return Events(self, types)

    def monitor(self, level: str = "info") -> Iterator[str]:
        """Yield the agent's log from `level` up: the last 512 lines, then new ones."""
        connection = self.dial()
        seq = 0
        try:
            seq = connection.start("monitor", {"LogLevel": level})
            for _, record in connection.records():
                yield str(record.get("Log", ""))
        finally:
            connection.hang_up(seq)

    def view(
        self, *, tags: Mapping[str, str] | None = None, status: str = "", name: str = ""
    ) -> View:
        """Return a list that follows the members which match all patterns, as in `members`.

        Raises ValueError if a pattern is not a regular expression.
        """
        from .roster import Roster

        return View(self, Roster(tags=tags, status=status, name=name))


def _typed_answers(
    connection: _Connection, answers: Iterator[dict[str, Any]]
) -> Iterator[values.Answer]:
    try:
        for fields in answers:
            yield parsed(values.Answer, fields)
    finally:
        connection.close()


class Events:
    """An iterator over events, on a connection of its own. It ends when the loop does, or `close`.

    When the agent is away, it reconnects and yields `Reconnected`. It reads only while the program
    waits for the next event: what a program leaves unread for long, the agent drops, and only the
    agent's log says so. The clients for asyncio and Twisted read all the time.
    """

    def __init__(self, client: Client, types: str) -> None:
        """Open the stream. Raises InvalidFilter, CannotConnect."""
        self._client, self._types = client, types
        self._connection: _Connection | None = None
        self._open()

    def __enter__(self) -> Events:
        """Return the stream; the end of the `with` block closes it."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close."""
        self.close()

    def __del__(self) -> None:
        """Close: this is how the stream learns of a `break`."""
        self.close()

    def __iter__(self) -> Iterator[values.Event]:
        """Return itself."""
        return self

    def __next__(self) -> values.Event:
        """Wait for the next event. Raises WrongToken if the agent's rpc_auth has changed."""
        connection = self._connection
        if connection is None:
            raise StopIteration
        if dropped := connection.take_dropped():
            return values.Dropped(dropped)
        try:
            _, fields = next(connection.records())
        except ConnectionClosed as failure:
            return self._reopen(failure)
        return parsed(values.event, fields, connection)

    def close(self) -> None:
        """End the stream."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.hang_up(self._seq)

    def _open(self) -> None:
        connection = self._client.dial()
        try:
            self._seq = connection.start("stream", {"Type": self._types})
            # Serf's agents reply before the stream is open (spec/rpc 6), but handle the next
            # request after that. This one has no effect.
            connection.stop(0)
        except BaseException:
            connection.close()
            raise
        self._connection = connection

    def _reopen(self, failure: SerfError) -> values.Reconnected:
        lost = monotonic()
        if self._connection is not None:
            self._connection.close()
        for pause in pauses():
            sleep(pause)
            try:
                self._open()
                break
            except WrongToken:
                raise
            except (CannotConnect, ConnectionClosed, NoAnswer):
                continue
        return values.Reconnected(failure.reason, monotonic() - lost)


class View:
    """A list of members that follows the cluster."""

    def __init__(self, client: Client, roster: Roster) -> None:
        self._client, self._roster = client, roster
        # Before the list: what changes in between is in the stream.
        self._events = client.stream(commands.CHANGES)
        roster.replace(client.members())

    def __enter__(self) -> View:
        """Return the view; the end of the `with` block closes it."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close."""
        self.close()

    @property
    def members(self) -> list[values.Member]:
        """The members as of the start, or of the last `changed`."""
        return list(self._roster.members.values())

    def changed(self) -> None:
        """Wait until the list changes."""
        for event in self._events:
            if isinstance(event, values.MemberEvent):
                has_changed = self._roster.apply(event)
            else:
                has_changed = self._roster.replace(self._client.members())
            if has_changed:
                return

    def close(self) -> None:
        """End the view."""
        self._events.close()

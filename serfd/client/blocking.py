"""The blocking client, for programs without an event loop.

Its sessions' driver blocks on the socket instead of suspending, so `run` completes each coroutine
in one go. Commands share a session; each stream has its own.
"""

from collections.abc import Coroutine, Iterator, Mapping
from typing import Any, Self
from weakref import finalize

from . import commands, streams, values
from .blocking_driver import BlockingDriver, run
from .commands import Request, method
from .dial import RPC_ADDR
from .roster import Roster
from .sessions import Session, documented
from .tls_files import TlsFiles
from .views import Follower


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
    run(client._session.link())
    return client


class _BlockingSession(Session):
    """A session with what a blocking client needs besides."""

    driver: BlockingDriver

    def begin(self, opening: Coroutine[Any, Any, object]) -> None:
        """Run `opening`, which opens the session's stream; disconnect if it fails."""
        try:
            run(opening)
        except BaseException:
            self.driver.disconnect()
            raise

    def hang_up(self) -> None:
        """End the stream, then close the connection. The agent gets a second to answer."""
        run(self.shut_down())

    def answers(self, request: Request[None, None]) -> Iterator[values.Answer]:
        """Start a query now; return an iterator over its answers, whose end disconnects."""
        answers = streams.Answers(self, request, streams.ANSWERS_MAX)

        def each() -> Iterator[Any]:
            try:
                run(answers.__aenter__())
                yield None
                while True:
                    yield run(answers.__anext__())
            except StopAsyncIteration:
                return
            finally:
                self.driver.disconnect()

        # The first step sends the query. From then on, `finally` runs even if the program drops the
        # iterator without taking an answer.
        started = each()
        next(started)
        return started


@documented
class Client:
    """A connection to an agent, opened again if a command finds it closed; see `connect`.

    Each command raises RpcError if the agent refuses it (`serfd.client.refusals`),
    ConnectionClosed or NoAnswer if no answer came, and CannotConnect. A client is for one thread.
    """

    def __init__(
        self, address: str, auth: str, tls: TlsFiles | None, timeout: float | None
    ) -> None:
        def new_session() -> _BlockingSession:
            return _BlockingSession(BlockingDriver(), address, auth, tls, timeout)

        self._new_session = new_session
        self._session = self._new_session()
        # A driver and its link refer to each other, so only the garbage collector would close them.
        finalize(self, self._session.driver.disconnect).atexit = False

    def __enter__(self) -> Client:
        """Return the client; the end of the `with` block closes it."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close."""
        self.close()

    def close(self) -> None:
        """Close the connection. Streams have their own; the next command opens a new one."""
        self._session.driver.disconnect()

    def ask[Result](self, request: Request[Any, Result]) -> Result:
        """Send a request of `serfd.client.commands`; return its result."""
        self._session.driver.catch_up()
        return run(self._session.ask(request))

    join = method(commands.join, ask)
    members = method(commands.members, ask)
    leave = method(commands.leave, ask)
    force_leave = method(commands.force_leave, ask)
    tags = method(commands.tags, ask)
    plugins = method(commands.plugins, ask)
    services = method(commands.services, ask)
    register = method(commands.register, ask)
    deregister = method(commands.deregister, ask)
    report = method(commands.report, ask)
    maintenance = method(commands.maintenance, ask)
    drain = method(commands.drain, ask)
    undrain = method(commands.undrain, ask)
    resources = method(commands.resources, ask)
    move_resource = method(commands.move_resource, ask)
    stats = method(commands.stats, ask)
    event = method(commands.event, ask)
    install_key = method(commands.install_key, ask)
    use_key = method(commands.use_key, ask)
    remove_key = method(commands.remove_key, ask)
    list_keys = method(commands.list_keys, ask)
    coordinate = method(commands.coordinate, ask)

    def answers(self, request: Request[None, None]) -> Iterator[values.Answer]:
        """Start a query of `serfd.client.commands`; return an iterator over its answers."""
        # Its own connection, so that commands can be sent meanwhile.
        return self._new_session().answers(request)

    query = method(commands.query, answers)

    def respond(self, query: values.Query, payload: bytes | None = None) -> None:
        """Answer a query that a stream of this client has yielded.

        Raises: QueryClosed, AlreadyAnswered, TooLong.
        """
        run(self._session.answer(query, payload))

    def stream(self, types: str = "*") -> Events:
        """Return the events from now on: `member-join,user:deploy,query` (spec/rpc 6)."""
        return Events(self, types)

    def monitor(self, level: str = "info") -> Iterator[str]:
        """Yield the agent's log from `level` up: the last 512 lines, then new ones."""
        session = self._new_session()
        lines = streams.LogLines(session, commands.monitor(level), streams.RECORDS_MAX)
        try:
            while True:
                line = run(lines.__anext__())
                # The socket is read only when no line waits, so `Dropped` cannot occur.
                assert isinstance(line, str)
                yield line
        finally:
            session.hang_up()

    def view(
        self, *, tags: Mapping[str, str] | None = None, status: str = "", name: str = ""
    ) -> View:
        """Return a list that follows the members which match all patterns, as in `members`.

        Raises ValueError if a pattern is not a regular expression.
        """
        return View(self, Roster(tags=tags, status=status, name=name))


class _OwnConnection:
    """What has a connection of its own, which ends when the program closes or drops it."""

    def __init__(self, client: Client) -> None:
        self._session = client._new_session()

    def __enter__(self) -> Self:
        """Return itself; the end of the `with` block closes it."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close."""
        self.close()

    def __del__(self) -> None:
        """Close: this is how a stream learns of a `break`."""
        self.close()

    def close(self) -> None:
        """End the stream of events, and close the connection."""
        self._session.hang_up()


class Events(_OwnConnection):
    """An iterator over events, on a connection of its own. It ends when the loop does, or `close`.

    When the agent is away, it reconnects and yields `Reconnected`. It reads only while the program
    waits for the next event: what a program leaves unread for long, the agent drops, and only the
    agent's log says so. The clients for asyncio and Twisted read all the time.
    """

    def __init__(self, client: Client, types: str) -> None:
        """Open the stream. Raises InvalidFilter, CannotConnect."""
        super().__init__(client)
        self._events = streams.Events(self._session, commands.stream(types), streams.RECORDS_MAX)
        self._session.begin(self._events.__aenter__())

    def __iter__(self) -> Iterator[values.Event]:
        """Return itself."""
        return self

    def __next__(self) -> values.Event:
        """Wait for the next event. Raises WrongToken if the agent's rpc_auth has changed."""
        if self._session.is_closed:
            raise StopIteration
        try:
            return run(self._events.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None


class View(_OwnConnection):
    """A list of members that follows the cluster, on a connection of its own."""

    def __init__(self, client: Client, roster: Roster) -> None:
        super().__init__(client)
        self._follower = Follower(self._session, roster)
        self._session.begin(self._follower.open())

    @property
    def members(self) -> list[values.Member]:
        """The members as of the start, or of the last `changed`."""
        return self._follower.members

    def changed(self) -> None:
        """Wait until the members or their services change."""
        if not self._session.is_closed:
            run(self._follower.next_change())

"""`Link`: one connection to an agent, which routes replies and records to their callers."""

from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager
from copy import copy
from typing import Any, Protocol

from .dial import UNIX_PREFIX, login_hint
from .errors import SerfError
from .protocol import Message
from .protocol import Protocol as RpcProtocol
from .tls_files import TlsFiles
from .values import Dropped


class SessionDriver(Protocol):
    """How a session waits and uses sockets: with asyncio, with Twisted, or by blocking."""

    def now(self) -> float:
        """Return monotonic seconds."""

    def waiter(self) -> tuple[Awaitable[None], Callable[[], None]]:
        """Return something to await, and what ends the waiting; a second call has no effect."""

    async def sleep(self, seconds: float) -> None:
        """Wait."""

    async def within[T](self, seconds: float | None, work: Coroutine[Any, Any, T]) -> T:
        """Return the result of `work`. Raises TimeoutError, and cancels it, if it takes longer."""

    async def open(self, link: Link) -> None:
        """Connect `link`, and from then on call its methods. Raises CannotConnect."""

    def soon(self, call: Callable[[], None]) -> None:
        """Let the loop call `call`; from any thread."""


class LoopDriver(SessionDriver, Protocol):
    """A driver that has an event loop."""

    def lock(self) -> AbstractAsyncContextManager[Any]:
        """Return a lock for `async with`."""

    def start(self, work: Coroutine[Any, Any, None]) -> Callable[[], Awaitable[None]]:
        """Run `work` in the background. The result cancels it and waits for its end."""


class Inbox:
    """Records that wait for one consumer. If there are too many, the oldest are dropped."""

    def __init__(self, driver: SessionDriver, size: int) -> None:
        self._driver = driver
        self._size = size
        self._records: deque[dict[str, Any]] = deque()
        self._dropped = 0
        self._is_over = False
        self._wake: Callable[[], None] | None = None

    def put(self, record: dict[str, Any]) -> None:
        """Add a record."""
        if len(self._records) == self._size:
            self._records.popleft()
            self._dropped += 1
        self._records.append(record)
        if self._wake is not None:
            self._wake()

    def end(self) -> None:
        """Let the consumer take what is left, and then None."""
        self._is_over = True
        if self._wake is not None:
            self._wake()

    async def take(self) -> dict[str, Any] | Dropped | None:
        """Wait for the next record; None if there are no more."""
        if self._wake is not None:
            raise RuntimeError("another task already waits for the next record of this stream")
        while not self._records and not self._is_over:
            woken, self._wake = self._driver.waiter()
            try:
                await woken
            finally:
                self._wake = None
        if self._dropped:
            dropped, self._dropped = self._dropped, 0
            return Dropped(dropped)
        return self._records.popleft() if self._records else None


class Link:
    """A connection to an agent."""

    def __init__(
        self, driver: SessionDriver, address: str, auth: str, tls: TlsFiles | None
    ) -> None:
        self.address = address
        self.tls = None if address.startswith(UNIX_PREFIX) else tls
        self.failure: SerfError | None = None
        """Why the connection has ended; None while it is open."""
        self.driver = driver
        self.protocol = RpcProtocol(address, auth, hint=login_hint(address, tls))
        self._wakes: dict[int, Callable[[], None]] = {}
        """By the number of each request whose reply is awaited."""
        self._replies: dict[int, Message] = {}
        self._inboxes: dict[int, Inbox] = {}
        self._write: Callable[[bytes], None]
        self._close: Callable[[], None]
        self._abort: Callable[[], None]
        self._gone, self._wake_gone = driver.waiter()

    # What the driver calls.

    def connected(
        self,
        *,
        write: Callable[[bytes], None],
        close: Callable[[], None],
        abort: Callable[[], None],
    ) -> None:
        """The connection is open. `close` says goodbye first if it uses TLS, `abort` does not."""
        self._write = write
        self._close = close
        self._abort = abort

    def received(self, data: bytes) -> None:
        """The agent has sent `data`."""
        try:
            self.protocol.feed(data)
            while (message := self.protocol.next_message()) is not None:
                if not message.is_reply:
                    if message.seq in self._inboxes:
                        self._inboxes[message.seq].put(message.body)
                elif message.seq in self._wakes:
                    self._replies[message.seq] = message
                    self._wakes[message.seq]()
        except SerfError as error:
            self.drop(error)

    def lost(self, failure: SerfError | None = None) -> None:
        """The connection has ended, by default because the agent closed it."""
        self._fail(failure or self.protocol.closed())
        self._wake_gone()

    # What sessions call.

    def error(self) -> SerfError:
        """Return `failure` as a new exception.

        A stored traceback would keep the caller's stream alive, which ends when it is deleted.
        """
        assert self.failure is not None
        return copy(self.failure)

    async def log_in(self) -> None:
        """Send the handshake and the token. Raises CannotConnect, WrongToken."""
        await self._reply_to(self.protocol.login)

    def ask(
        self, command: str, body: Mapping[str, Any] | None = None
    ) -> Coroutine[Any, Any, dict[str, Any]]:
        """Send a request; return the body of the reply. Raises RpcError."""
        return self._reply_to(self.protocol.ask(command, body))

    async def open(self, command: str, body: Mapping[str, Any], size: int) -> tuple[int, Inbox]:
        """Open a stream; return its number, and where its records wait. Raises RpcError."""
        seq = self.protocol.ask(command, body)
        inbox = self._inboxes[seq] = Inbox(self.driver, size)
        try:
            await self._reply_to(seq)
            if command == "stream":
                # Serf's agents reply before the stream is open (spec/rpc 6), but handle the next
                # request after that. This one has no effect.
                await self.ask("stop", {"Stop": 0})
        except BaseException:
            # The agent opens it nevertheless if only the waiting was cancelled.
            self.end(seq)
            raise
        return seq, inbox

    def end(self, stream: int) -> None:
        """Make the agent end a stream, without waiting for it."""
        inbox = self._inboxes.pop(stream, None)
        if inbox is not None:
            inbox.end()
            if self.failure is None and self.protocol.is_open(stream):
                self.protocol.ask("stop", {"Stop": stream})
                self._write(self.protocol.take_output())

    async def close(self, time_max: float) -> None:
        """End all streams, then close. The agent gets `time_max` seconds to answer."""
        for stream in tuple(self._inboxes):
            self.end(stream)
        try:
            if self.failure is None:
                # Serf's agents may crash if a client disconnects while an event is on its way to
                # it (spec/rpc 11). This request is answered when all streams have ended.
                await self.driver.within(time_max, self.ask("stop", {"Stop": 0}))
                self._fail(self.protocol.closed())
                self._close()
                await self.driver.within(time_max, self._until_gone())
        except SerfError, TimeoutError:
            return  # the agent is gone or stuck
        finally:
            self._abort()

    def drop(self, failure: SerfError | None = None) -> None:
        """Close immediately."""
        self._fail(failure or self.protocol.closed())
        self._abort()

    def _fail(self, failure: SerfError) -> None:
        """Store why the connection has ended, unless that is known, and wake all who wait."""
        if self.failure is None:
            self.failure = copy(failure)
            # With Twisted, a caller goes on immediately, and changes these.
            for wake in tuple(self._wakes.values()):
                wake()
            for inbox in tuple(self._inboxes.values()):
                inbox.end()

    async def _until_gone(self) -> None:
        await self._gone

    async def _reply_to(self, seq: int) -> dict[str, Any]:
        """Send the pending output, and return the body of the reply to the request `seq`."""
        if self.failure is None:
            woken, self._wakes[seq] = self.driver.waiter()
            try:
                self._write(self.protocol.take_output())
                await woken
            finally:
                reply = self._replies.pop(seq, None)
                del self._wakes[seq]
            if reply is not None:
                if reply.refusal is not None:
                    raise reply.refusal
                return reply.body
        raise self.error()

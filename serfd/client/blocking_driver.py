"""Runs the coroutines of a session without an event loop: whatever they await, blocks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Generator
from select import POLLIN, poll
from time import monotonic, sleep  # noqa: TID251 - a client that blocks is what its user asked for
from typing import Any

from .dial import RECEIVE_SIZE, SIGNAL_DELAY_MAX, dial, write_failure
from .errors import CannotConnect, SerfError
from .link import Link
lazy from .dial import Socket


def run[T](work: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine that awaits only a `BlockingDriver`, so never suspends."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a coroutine of the blocking client has suspended")


class BlockingDriver:
    """A `SessionDriver` for one session, whose socket it reads while the session waits.

    A time limit applies to each read: it is the time that the agent may be silent.
    """

    now = staticmethod(monotonic)

    def __init__(self) -> None:
        self.socket: Socket | None = None
        """That of the session's latest link; None when the link has ended."""
        self._link: Link
        self.silence_max: float | None = None
        """The limit of the innermost `within`, in seconds."""
        self._write_time_max: float | None = None

    # The methods of `SessionDriver`.

    def waiter(self) -> tuple[Awaitable[None], Callable[[], None]]:
        """Return something that reads the socket when it is awaited, and what ends that."""
        waiter = _Waiter(self)
        return waiter, waiter.wake

    async def sleep(self, seconds: float) -> None:
        """Block."""
        sleep(seconds)

    async def within[T](self, seconds: float | None, work: Coroutine[Any, Any, T]) -> T:
        """Return the result of `work`. Raises TimeoutError if the agent is silent for `seconds`."""
        outer, self.silence_max = self.silence_max, seconds
        try:
            return await work
        finally:
            self.silence_max = outer

    async def open(self, link: Link) -> None:
        """Connect `link`. The limit for connecting is also that for each later write."""
        assert self.silence_max is not None
        self.socket = dial(link.address, self.silence_max, link.tls)
        self._link = link
        self._write_time_max = self.silence_max
        self._poll = poll()
        self._poll.register(self.socket, POLLIN)
        link.connected(write=self._write, close=self.disconnect, abort=self.disconnect)

    def soon(self, call: Callable[[], None]) -> None:
        """Call `call` now: there is no loop that could do it later."""
        call()

    # The socket.

    def catch_up(self) -> None:
        """Learn, without waiting, whether the agent has closed the idle connection."""
        if self.socket is not None and self._poll.poll(0):
            try:
                self.read(0)
            except BlockingIOError:
                return

    def disconnect(self, failure: SerfError | None = None) -> None:
        """Close the socket, and tell the link."""
        socket, self.socket = self.socket, None
        if socket is not None:
            socket.close()
            self._link.lost(failure)

    def read(self, timeout: float | None) -> None:
        """Pass on what the agent has sent. Raises TimeoutError, or with 0 BlockingIOError."""
        assert self.socket is not None
        try:
            self.socket.settimeout(timeout)
            data = self.socket.recv(RECEIVE_SIZE)
        except CannotConnect as refusal:  # of the client's certificate
            self.disconnect(refusal)
            return
        except OSError as error:
            # The socket's own timeout has no errno; that of TCP's keepalive has one.
            if error.errno is None or isinstance(error, BlockingIOError):
                raise
            data = b""
        if data:
            self._link.received(data)
        else:
            self.disconnect()

    def _write(self, data: bytes) -> None:
        assert self.socket is not None
        try:
            self.socket.settimeout(self._write_time_max)
            self.socket.sendall(data)
        except CannotConnect as refusal:  # of the client's certificate
            self.disconnect(refusal)
        except TimeoutError:
            self.disconnect(write_failure(self._link.address))
        except OSError:
            self.disconnect()


class _Waiter:
    """Lets the driver read when it is awaited, until it is woken."""

    __slots__ = ("_driver", "_is_woken")

    def __init__(self, driver: BlockingDriver) -> None:
        self._driver = driver
        self._is_woken = False

    def wake(self) -> None:
        self._is_woken = True

    def __await__(self) -> Generator[Any]:
        while not self._is_woken:
            limit = self._driver.silence_max
            try:
                self._driver.read(SIGNAL_DELAY_MAX if limit is None else limit)
            except TimeoutError:
                if limit is not None:
                    raise
        yield from ()

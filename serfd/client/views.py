"""Lists of members that follow the cluster, for the clients' method `view`.

A `Roster` holds the members that match the view's filters, and a `Follower` keeps it current.
`View` runs the follower in the background, for asyncio and Twisted.
"""

from collections.abc import Awaitable, Callable
from typing import Self

from . import commands, values
from .dial import pauses
from .errors import CannotConnect, ConnectionClosed, NoAnswer, RpcError, SerfError, WrongToken
from .link import LoopDriver
from .roster import Roster
from .sessions import Session
from .streams import RECORDS_MAX, Events


class Follower:
    """Applies the agent's events to a roster, and gets the whole list when events were missed."""

    def __init__(self, session: Session, roster: Roster) -> None:
        self._session = session
        self._roster = roster
        self.events = Events(session, commands.stream(commands.CHANGES), RECORDS_MAX)
        """The stream of changes; closing it ends `next_change`."""

    @property
    def members(self) -> list[values.Member]:
        """The members as of `open`, or of the last `next_change`."""
        return list(self._roster.members.values())

    async def open(self) -> None:
        """Get the list. Raises CannotConnect, RpcError."""
        # Before the list: what changes in between is in the stream.
        await self.events.__aenter__()
        try:
            self._roster.replace(await self._session.ask(commands.members()))
        except BaseException:
            self.events.close()
            raise

    async def next_change(self) -> bool:
        """Wait until the list changes; return False if the stream has ended instead."""
        async for event in self.events:
            if isinstance(event, values.MemberEvent):
                has_changed = self._roster.apply(event)
            else:
                has_changed = await self._refresh()
            if has_changed:
                return True
        return False

    async def _refresh(self) -> bool:
        """Get the complete list, since events were missed; return whether it has changed."""
        for pause in pauses():
            try:
                return self._roster.replace(await self._session.ask(commands.members()))
            except WrongToken:
                raise
            except CannotConnect, ConnectionClosed, NoAnswer:
                await self._session.driver.sleep(pause)
        raise AssertionError("pauses do not end")


class View:
    """A list of members that follows the cluster, inside an `async with` block."""

    def __init__(self, follower: Follower, driver: LoopDriver) -> None:
        self._follower = follower
        self._driver = driver
        self._has_changed = False
        self._failure: SerfError | None = None
        self._wake: Callable[[], None] | None = None
        self._stop: Callable[[], Awaitable[None]]

    async def __aenter__(self) -> Self:
        """Get the list. Raises CannotConnect, RpcError."""
        await self._follower.open()
        self._stop = self._driver.start(self._follow())
        return self

    async def __aexit__(self, *_: object) -> None:
        """Stop following."""
        self._follower.events.close()
        await self._stop()

    @property
    def members(self) -> list[values.Member]:
        """The members now."""
        return self._follower.members

    async def changed(self) -> None:
        """Wait until the members or their services have changed since the last call returned.

        It is for one task; another one needs its own view. Raises RpcError if the view or its
        client is closed, WrongToken if the agent's rpc_auth has changed.
        """
        while not self._has_changed:
            if self._failure is not None:
                raise self._failure.with_traceback(None)
            woken, self._wake = self._driver.waiter()
            await woken
        self._has_changed = False

    async def _follow(self) -> None:
        failure: SerfError = RpcError("this view is closed", "Open another one.")
        try:
            while await self._follower.next_change():
                self._has_changed = True
                self._notify()
        except SerfError as error:
            failure = error
        finally:
            self._failure = failure
            self._notify()

    def _notify(self) -> None:
        if self._wake is not None:
            self._wake()

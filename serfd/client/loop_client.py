"""What the clients for asyncio and Twisted share: one connection carries all their streams.

A client starts no task of its own except for a `View`: everything else runs in the caller's.
"""

from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from functools import cached_property
from typing import Any, Self

from . import commands
from .commands import Request, method
from .link import Link, LoopDriver
from .roster import Roster
from .sessions import Session, documented
from .streams import ANSWERS_MAX, RECORDS_MAX, Answers, Events, LogLines
from .views import Follower, View


@documented
class LoopClient(Session):
    """A session on an event loop, where several tasks may use it at the same time."""

    driver: LoopDriver

    @cached_property
    def _connecting(self) -> AbstractAsyncContextManager[Any]:
        return self.driver.lock()

    async def __aenter__(self) -> Self:
        """Connect. Raises CannotConnect, WrongToken."""
        await self.link()
        return self

    async def __aexit__(self, *_: object) -> None:
        """Close."""
        await self.shut_down()

    async def shut_down(self) -> None:
        """End all streams and views, and close the connection for good."""
        self.is_closed = True  # before the lock, so that tasks that wait for it do not connect
        async with self._connecting:
            await super().shut_down()

    async def link(self) -> Link:
        """Return the open connection. Raises CannotConnect, WrongToken."""
        async with self._connecting:
            return await super().link()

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

    def _answers(self, request: Request[None, None]) -> Answers:
        return Answers(self, request, ANSWERS_MAX)

    query = method(commands.query, _answers)

    def view(
        self, *, tags: Mapping[str, str] | None = None, status: str = "", name: str = ""
    ) -> View:
        """Return a list that follows the members which match all patterns, as in `members`.

        Raises ValueError if a pattern is not a regular expression.
        """
        roster = Roster(tags=tags, status=status, name=name)
        return View(Follower(self, roster), self.driver)

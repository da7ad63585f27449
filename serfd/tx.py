"""`serfd.tx`: an application with Twisted joins the cluster (docs/guides/embedding.md)."""

from collections.abc import Mapping
from types import TracebackType
from typing import Any, Self

from twisted.internet.defer import Deferred

from serfd.agent.answers import Answers, as_deferred
from serfd.agent.mailbox import Lost
from serfd.agent.view.selection import Selection
from serfd.agent.view.watches import Watch
from serfd.base.errors import CommandError, ConfigError, JoinFailed, SerfdError
from serfd.events import (
    Member,
    MemberEvent,
    MemberEventKind,
    Query,
    QueryAnswer,
    Status,
    Trust,
    UserEvent,
)
from serfd.features.cluster_agent import ClusterAgent
from serfd.features.embedding import ClusterEvent, EmbeddedNode, Events
from serfd.protocol.serf.keys import KeyResult

__all__ = [
    "Cluster",
    "Selection",
    "Watch",
    "Events",
    "ClusterEvent",
    "Member",
    "Status",
    "Trust",
    "MemberEvent",
    "MemberEventKind",
    "UserEvent",
    "Query",
    "Lost",
    "Answers",
    "QueryAnswer",
    "KeyResult",
    "SerfdError",
    "CommandError",
    "JoinFailed",
    "ConfigError",
]


class Cluster(ClusterAgent):
    """The cluster, of which this application is a member, on the application's own reactor.

    `async with Cluster(reactor, "app1") as cluster:` leaves the cluster at the end. Elsewhere, call
    `close`.
    """

    def __init__(
        self,
        reactor: Any,
        name: str = "",
        *,
        bind: str = "0.0.0.0:7946",
        tags: Mapping[str, str] = {},
        key: str = "",
        **settings: Any,
    ) -> None:
        """Start a node, which is alone until it joins others.

        The arguments after `reactor` are those of `serfd.aio.Cluster`. Raises ConfigError.
        """
        self._node = EmbeddedNode(reactor, name, bind=bind, tags=tags, key=key, settings=settings)
        super().__init__(self._node.agent)

    def events(self) -> Events:
        """Return the events from now on, for one reader."""
        return self._node.events(as_deferred)

    def close(self, *, leave: bool = True) -> Deferred[None]:
        """Leave the cluster, and close all sockets. Fires when they are closed.

        Without `leave` the others see this node as failed, until it is back. Cancelling the
        Deferred closes the sockets immediately.
        """
        return Deferred.fromCoroutine(self._node.close(leave=leave))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

"""What RPC clients may ask of the node: the part of `serfd.agent.Agent` that the server uses."""

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from twisted.internet.defer import Deferred

from serfd.agent.agent import PluginStats
from serfd.agent.history import History
from serfd.agent.registry import Registry
from serfd.agent.watches import Watches
from serfd.events import Event, Member, Query, QueryAnswer, QueryDone, Trust
from serfd.metrics import Metrics
from serfd.problems import Diagnosis, NodeProblem
from serfd.serf.coordinates import Coordinate
from serfd.serf.keys import KeyResult
from serfd.serf.query_values import QueryParams


class AgentPort(Protocol):
    """See `serfd.agent.Agent` for what each of these does."""

    @property
    def metrics(self) -> Metrics: ...

    @property
    def members_version(self) -> int: ...

    @property
    def plugins(self) -> Callable[[], Sequence[PluginStats]]: ...

    @property
    def registry(self) -> Registry: ...

    @property
    def watches(self) -> Watches: ...

    @property
    def trust(self) -> Trust: ...

    @property
    def history(self) -> History: ...

    @property
    def examine(self) -> Callable[[str, Callable[[str], None]], Deferred[Diagnosis]]: ...

    def problems(self) -> list[NodeProblem]: ...

    def members(self) -> list[Member]: ...

    def coordinate(self, name: str) -> Coordinate | None: ...

    def stats(self) -> dict[str, dict[str, str]]: ...

    def join(self, addresses: Sequence[str], *, replay: bool = False) -> "Deferred[int]": ...

    def leave(self) -> "Deferred[None]": ...

    def force_leave(self, name: str, *, prune: bool = False) -> "Deferred[None]": ...

    def update_tags(
        self, tags: Mapping[str, str], *, delete: Sequence[str] = ()
    ) -> "Deferred[None]": ...

    def user_event(
        self, name: str, payload: bytes = b"", *, coalesce: bool = True
    ) -> "Deferred[None]": ...

    def query(
        self,
        name: str,
        payload: bytes = b"",
        *,
        answered: Callable[[QueryAnswer], None],
        params: QueryParams,
    ) -> "Deferred[QueryDone]": ...

    def respond(self, query: Query, payload: bytes) -> "Deferred[None]": ...

    def change_keys(self, query: str, key: str = "") -> "Deferred[KeyResult]": ...

    def subscribe(self, listener: Callable[[Event], None]) -> Callable[[], None]: ...

    def shut_down(self) -> None: ...

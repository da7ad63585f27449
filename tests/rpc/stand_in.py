"""A stand-in for the agent, and a client without sockets."""

from collections.abc import Callable, Mapping, Sequence
from types import SimpleNamespace
from typing import Any, NamedTuple, TypeVar

import msgpack
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IHalfCloseableProtocol
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from serfd.agent.agent import PluginStats
from serfd.errors import CommandError, JoinFailed
from serfd.events import Event, Member, Query, QueryAnswer, QueryDone, Status, Trust, UserEvent
from serfd.metrics import Metrics
from serfd.rpc.server import RpcFactory
from serfd.serf.coordinates import Coordinate
from serfd.serf.keys import KeyResult
from serfd.serf.query_values import QueryParams

T = TypeVar("T")

OK = {"Error": "", "Seq": 1}
"""The header of a reply to a request with Seq 1."""


def query(
    name: str = "load",
    payload: bytes = b"",
    *,
    number: int = 1,
    ltime: int = 1,
    deadline: float = 10.0,
) -> Query:
    return Query(ltime, number, name, payload, source="n2", deadline=deadline)


def member(
    name: str,
    *,
    port: int = 7946,
    status: Status = Status.ALIVE,
    addr: bytes = b"\x7f\0\0\1",
    **tags: str,
) -> Member:
    return Member(name, addr, port, tags, status, versions=bytes([1, 5, 2, 2, 5, 5]))


class SentQuery(NamedTuple):
    """A query that the agent was asked to send."""

    name: str
    payload: bytes
    params: QueryParams
    answered: Callable[[QueryAnswer], None]
    done: "Deferred[QueryDone]"

    def answer(self, sender: str, payload: bytes = b"", *, is_ack: bool = False) -> None:
        self.answered(QueryAnswer(sender, payload, is_ack))

    def end(self) -> None:
        self.done.callback(QueryDone(0, 0, 0))


class StandInAgent:
    """An agent that answers immediately, or when the test calls `finish`."""

    def __init__(self, everybody: Sequence[Member]) -> None:
        self._members = list(everybody)
        self._members_version = 1
        self.metrics = Metrics()
        self.plugins: Callable[[], Sequence[PluginStats]] = tuple
        self.problems = list
        self.trust, self.watches = Trust.TRUSTED, SimpleNamespace(rules=())
        changes = ("register", "deregister", "report", "set_maintenance")
        self.registry = SimpleNamespace(**dict.fromkeys(changes, lambda *_, **__: succeed(None)))
        self.history = SimpleNamespace(read=lambda *_: succeed([]))
        self.examine = lambda *_: Deferred()
        self.tags = dict(everybody[0].tags)
        self.event_handlers: dict[str, str] = {}
        self.calls: list[Any] = []
        self.listeners: list[Callable[[Event], None]] = []
        self.sent_queries: list[SentQuery] = []
        self.responded: set[int] = set()
        self.key_results: list[KeyResult] = []
        """Results of the next key commands; further ones find no members."""
        self.coordinates: dict[str, Coordinate] = {}
        self.is_slow = False
        """Whether commands wait for `finish`."""
        self.before_event: Callable[[str], None] = lambda name: None
        """Called with the name of a user event before it is sent."""
        self.fault: Exception | None = None
        """What `members`, `force_leave` and `query` raise, as if they had a bug."""
        self.on_shut_down: Callable[[], object] = lambda: self.calls.append("shut_down")
        self._unfinished: list[tuple[Deferred[Any], Any]] = []

    @property
    def everybody(self) -> list[Member]:
        return self._members

    @everybody.setter
    def everybody(self, members: list[Member]) -> None:
        self._members = members
        self._members_version += 1

    @property
    def members_version(self) -> int:
        return self._members_version

    def members(self) -> list[Member]:
        self._raise_fault()
        return list(self._members)

    def join(self, addresses: Sequence[str], *, replay: bool = False) -> "Deferred[int]":
        self.calls.append(("join", addresses, replay))
        refused = [a for a in addresses if not a.endswith(":17002")]
        if len(refused) < len(addresses) or not addresses:
            return self._answer(len(addresses) - len(refused))
        reasons = "".join(
            f"\t* Failed to join {a.split(':')[0]}: dial tcp {a}: connect: connection refused\n"
            for a in refused
        )
        head = f"{len(refused)} error{'s' * (len(refused) > 1)} occurred:\n"
        return fail(JoinFailed(f"{head}{reasons}\n"))

    def leave(self) -> "Deferred[None]":
        if "leave" in self.calls:
            return fail(CommandError("Leave already in progress"))
        self.calls.append("leave")
        return self._answer(None)

    def force_leave(self, name: str, *, prune: bool = False) -> "Deferred[None]":
        self._raise_fault()
        self.calls.append(("force_leave", name, prune))
        return self._answer(None)

    def update_tags(
        self, tags: Mapping[str, str], *, delete: Sequence[str] = ()
    ) -> "Deferred[None]":
        if sum(map(len, tags.values())) > 512:
            return fail(CommandError("Encoded length of tags exceeds limit of 512 bytes"))
        self.tags = {k: v for k, v in self.tags.items() if k not in delete} | dict(tags)
        return self._answer(None)

    def user_event(
        self, name: str, payload: bytes = b"", *, coalesce: bool = True
    ) -> "Deferred[None]":
        self.before_event(name)
        self.calls.append(("user_event", name, payload, coalesce))
        if len(name) + len(payload) > 512:
            limit = "user event exceeds configured limit of 512 bytes before encoding"
            return fail(CommandError(limit))
        return self._answer(None)

    def query(
        self,
        name: str,
        payload: bytes = b"",
        *,
        answered: Callable[[QueryAnswer], None],
        params: QueryParams,
    ) -> "Deferred[QueryDone]":
        self._raise_fault()
        if name.startswith("_serf_") and not (name == "_serf_ping" and not payload):
            return fail(CommandError("Queries cannot contain the '_serf_' prefix"))
        if len(payload) > 1000:
            return fail(CommandError("query exceeds limit of 1024 bytes"))
        self.sent_queries.append(SentQuery(name, payload, params, answered, Deferred()))
        return self.sent_queries[-1].done

    def respond(self, query: Query, payload: bytes) -> "Deferred[None]":
        self.calls.append(("respond", query.id, payload))
        error = ""
        if len(payload) > 1000:
            error = "response exceeds limit of 1024 bytes"
        elif query.id in self.responded:
            error = "response already sent"
        if error:
            return fail(CommandError(f"failed to respond to key query: {error}"))
        self.responded.add(query.id)
        return self._answer(None)

    def change_keys(self, query: str, key: str = "") -> "Deferred[KeyResult]":
        self.calls.append((query, key))
        no_members = KeyResult({}, {}, 0, 0, 0, "Feature not supported")
        result = self.key_results.pop(0) if self.key_results else no_members
        return self._answer(result) if result.nodes else fail(CommandError(result.error))

    def coordinate(self, name: str) -> Coordinate | None:
        return self.coordinates.get(name)

    def stats(self) -> dict[str, dict[str, str]]:
        runtime = ("os", "arch", "version", "max_procs", "goroutines", "cpu_count")
        serf = (
            ["members", "failed", "left", "health_score", "encrypted", "coordinate_resets"]
            + [f"{of}_time" for of in ("member", "event", "query")]
            + [f"{of}_queue" for of in ("intent", "event", "query")]
        )
        return {
            "agent": {"name": self.everybody[0].name},
            "runtime": dict.fromkeys(runtime, "?"),
            "serf": dict.fromkeys(serf, "?"),
            "tags": self.tags,
            "event_handlers": self.event_handlers,
        }

    def subscribe(self, listener: Callable[[Event], None]) -> Callable[[], None]:
        self.listeners.append(listener)
        return lambda: self.listeners.remove(listener)

    def shut_down(self) -> None:
        self.on_shut_down()

    def publish(self, event: Event) -> None:
        """Send an event to all listeners."""
        for listener in self.listeners:
            listener(event)

    def finish(self) -> None:
        """Finish the commands that wait."""
        unfinished, self._unfinished = self._unfinished, []
        for deferred, value in unfinished:
            deferred.callback(value)

    def _raise_fault(self) -> None:
        if self.fault is not None:
            raise self.fault

    def _answer(self, value: T) -> "Deferred[T]":
        if not self.is_slow:
            return succeed(value)
        deferred: Deferred[T] = Deferred()
        self._unfinished.append((deferred, value))
        return deferred


class Transport(StringTransport):
    """A transport that records whether the connection was aborted."""

    cut = False

    def abortConnection(self) -> None:
        self.cut = True
        self.disconnecting = True


class Client:
    """The client's end of a connection; what it sends arrives immediately."""

    def __init__(self, factory: RpcFactory, *, host: str = "127.0.0.1", port: int = 47080) -> None:
        self.transport = Transport()
        protocol = factory.buildProtocol(IPv4Address("TCP", host, port))
        assert protocol is not None, "the client was refused"
        self.protocol = protocol
        self.lost = False
        self._seen = 0
        self.protocol.makeConnection(self.transport)

    def send(self, *objects: object) -> None:
        """Send objects, or bytes unchanged."""
        pack = msgpack.Packer(unicode_errors="surrogateescape").pack
        data = [o if isinstance(o, bytes) else pack(o) for o in objects]
        self.protocol.dataReceived(b"".join(data))

    def received(self) -> list[Any]:
        """Return the objects that arrived since the last call."""
        data = self.transport.value()[self._seen :]
        self._seen += len(data)
        unpacker = msgpack.Unpacker(unicode_errors="surrogateescape")
        unpacker.feed(data)
        return list(unpacker)

    def ask(self, command: str, body: object = None, *, seq: int = 1) -> list[Any]:
        self.send({"Command": command, "Seq": seq}, *([] if body is None else [body]))
        return self.received()

    def shake_hands(self) -> "Client":
        assert self.ask("handshake", {"Version": 1}, seq=0) == [{"Error": "", "Seq": 0}]
        return self

    @property
    def hung_up_on(self) -> bool:
        return self.transport.disconnecting

    def has_sent_all(self) -> None:
        """Close the client's direction."""
        IHalfCloseableProtocol(self.protocol).readConnectionLost()

    def stops_reading(self) -> None:
        self.protocol.pauseProducing()

    def reads_again(self) -> None:
        self.protocol.resumeProducing()

    def hang_up(self) -> None:
        self.protocol.connectionLost(Failure(ConnectionDone()))


def user(name: str = "deploy", payload: bytes = b"v1", ltime: int = 9) -> UserEvent:
    return UserEvent(ltime, name, payload, coalesce=False)

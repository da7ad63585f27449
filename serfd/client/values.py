"""What typed clients return, and what their streams yield.

The classes are plain because dataclasses would double the time that a small program takes to start.
"""

from __future__ import annotations

from _socket import AF_INET, AF_INET6, inet_ntop
lazy from collections.abc import Mapping
lazy from math import dist  # few programs need it
lazy from typing import Any

_MAPPED = b"\0\0\0\0\0\0\0\0\0\0\xff\xff"
"""The first bytes of an IPv4 address in IPv6 form."""


class Value:
    """A value that compares and prints by its attributes."""

    __slots__: tuple[str, ...] = ()

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and all(
            getattr(self, name) == getattr(other, name) for name in self.__slots__
        )

    def __repr__(self) -> str:
        shown = (f"{name}={getattr(self, name)!r}" for name in self.__slots__)
        return f"{type(self).__name__}({', '.join(shown)})"


class Member(Value):
    """A member of the cluster, as the agent sees it."""

    __slots__ = ("address", "name", "port", "protocol", "status", "tags")

    def __init__(self, fields: Mapping[str, Any]) -> None:
        """Read the fields of spec/rpc 5."""
        self.name: str = fields["Name"]
        self.address = _address(fields.get("Addr"))
        """Its IP address as a string, without the port."""
        self.port: int = fields.get("Port") or 0
        """Its gossip port."""
        self.tags: dict[str, str] = fields.get("Tags") or {}
        self.status: str = fields.get("Status") or ""
        """`alive`, `leaving`, `left`, `failed` or `none`."""
        self.protocol: int = fields.get("DelegateCur") or 0
        """The version of Serf's protocol that it speaks."""


class _WithFields(Value):
    """A value that may have fields which this client is too old to know by name."""

    __slots__ = ("fields",)
    fields: dict[str, Any]

    def __eq__(self, other: object) -> bool:
        return super().__eq__(other) and self.fields == getattr(other, "fields", None)

    def __repr__(self) -> str:
        shown = super().__repr__()
        return f"{shown[:-1]}, fields={self.fields!r})" if self.fields else shown


class Instance(_WithFields):
    """A service on a member."""

    __slots__ = ("address", "health", "id", "meta", "name", "node", "port", "tags", "weight")

    def __init__(self, fields: Mapping[str, Any]) -> None:
        """Read an entry of the reply to `services`."""
        self.name: str = fields["Name"]
        self.id: str = fields["ID"]
        """Unique on its node."""
        self.node: str = fields["Node"]
        self.address: str = fields["Address"]
        """An IP address or a host name, without the port."""
        self.port: int = fields["Port"]
        """0 if it has none."""
        self.tags: list[str] = fields["Tags"]
        self.meta: dict[str, str] = fields["Meta"]
        self.weight: int = fields["Weight"]
        self.health: str = fields["Health"]
        """`passing`, `warning`, `critical` or `maint`: the worse of its own and its node's."""
        self.fields: dict[str, Any] = fields.get("Fields") or {}
        """Its further fields by name, as far as they differ from their defaults."""

    @property
    def endpoint(self) -> str:
        """Address and port as in a URL: `10.0.0.7:8080`, `[fd00::7]:8080`."""
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"{host}:{self.port}" if self.port else host


class Drain(Value):
    """How far `drain` or `undrain` has come."""

    __slots__ = ("confirmed", "kept", "stage", "text", "unconfirmed", "waiting", "warnings")

    def __init__(self, fields: Mapping[str, Any]) -> None:
        """Read a state of spec/draining 6."""
        self.stage: str = fields["stage"]
        """What it waits for: `peers`, `checks`, `readers`, `delay`, or nothing: `done`."""
        self.waiting: dict[str, str] = fields["waiting"]
        """The members that it waits for, each with the reason."""
        self.confirmed: list[str] = fields["confirmed"]
        """The members whose readers have applied the change."""
        self.unconfirmed: dict[str, str] = fields["unconfirmed"]
        """The members that may be readers but cannot confirm, each with the reason."""
        self.kept: list[str] = fields["kept"]
        """A sentence for each resource that the node could not hand over."""
        self.text: str = fields["text"]
        """One line for people."""
        self.warnings: list[str] = fields.get("warnings", [])
        """A sentence for each resource that loses its quorum when serfd stops on the node."""


class MemberEvent(Value):
    """Members have joined, left, failed, changed or been forgotten."""

    __slots__ = ("kind", "members")

    def __init__(self, fields: Mapping[str, Any]) -> None:
        """Read a record of spec/rpc 6."""
        self.kind: str = fields["Event"]
        """`member-join`, `member-leave`, `member-failed`, `member-update` or `member-reap`."""
        self.members = [Member(member) for member in fields.get("Members") or ()]


class UserEvent(Value):
    """Somebody has sent a user event."""

    __slots__ = ("coalesce", "ltime", "name", "payload")

    def __init__(self, fields: Mapping[str, Any]) -> None:
        """Read a record of spec/rpc 6."""
        self.name: str = fields["Name"]
        self.payload = _bytes(fields.get("Payload"))
        self.ltime: int = fields.get("LTime") or 0
        """Its Lamport time: an event that was sent because of another one has a higher time."""
        self.coalesce = bool(fields.get("Coalesce"))

    @property
    def text(self) -> str:
        """The payload as a string. Bytes that are not valid UTF-8 become surrogates."""
        return self.payload.decode(errors="surrogateescape")


class Query(Value):
    """Somebody asks the cluster; `respond` of the same client answers."""

    __slots__ = ("connection", "ltime", "name", "number", "payload")

    def __init__(self, fields: Mapping[str, Any], connection: object = None) -> None:
        """Read a record of spec/rpc 6."""
        self.name: str = fields["Name"]
        self.payload = _bytes(fields.get("Payload"))
        self.ltime: int = fields.get("LTime") or 0
        self.number: int = fields["ID"]
        """Its ID on the connection that announced it."""
        self.connection = connection

    @property
    def text(self) -> str:
        """The payload as a string. Bytes that are not valid UTF-8 become surrogates."""
        return self.payload.decode(errors="surrogateescape")


class Reconnected(Value):
    """The connection was lost, and is back. Events of the meantime are missing."""

    __slots__ = ("reason", "seconds")

    def __init__(self, reason: str, seconds: float) -> None:
        self.reason = reason
        """How the old connection ended."""
        self.seconds = seconds
        """The time between the two connections."""


class Dropped(Value):
    """The program did not take its records fast enough, so the oldest ones were dropped."""

    __slots__ = ("count",)

    def __init__(self, count: int) -> None:
        self.count = count


Event = MemberEvent | UserEvent | Query | Reconnected | Dropped
"""What a stream yields."""


class Answer(Value):
    """A member's answer to a query, or its acknowledgement."""

    __slots__ = ("is_ack", "node", "payload")

    def __init__(self, fields: Mapping[str, Any]) -> None:
        """Read a record of spec/rpc 8."""
        self.node: str = fields["From"]
        self.payload = _bytes(fields.get("Payload"))
        self.is_ack = fields["Type"] == "ack"
        """The member has only received the query; its answer may follow."""

    @property
    def text(self) -> str:
        """The payload as a string. Bytes that are not valid UTF-8 become surrogates."""
        return self.payload.decode(errors="surrogateescape")


class Keys(Value):
    """The members' answers to a command about keys."""

    __slots__ = ("answers", "errors", "keys", "messages", "nodes")

    def __init__(self, fields: Mapping[str, Any]) -> None:
        """Read the body of spec/rpc 4."""
        self.keys: dict[str, int] = fields.get("Keys") or {}
        """Only of `list_keys`: the number of members that have each key."""
        self.messages: dict[str, str] = fields.get("Messages") or {}
        """What members said, by their names."""
        self.nodes: int = fields.get("NumNodes") or 0
        self.answers: int = fields.get("NumResp") or 0
        self.errors: int = fields.get("NumErr") or 0


class Coordinate(Value):
    """A member's place in the cluster, measured in seconds of round-trip time."""

    __slots__ = ("adjustment", "error", "height", "vector")

    def __init__(self, fields: Mapping[str, Any]) -> None:
        """Read the field `Coord` of spec/rpc 4."""
        self.vector: list[float] = fields["Vec"]
        self.height: float = fields["Height"]
        self.adjustment: float = fields["Adjustment"]
        self.error: float = fields["Error"]

    def distance(self, other: Coordinate) -> float:
        """Estimate the round-trip time in seconds between two members."""
        raw = dist(self.vector, other.vector) + self.height + other.height
        adjusted = raw + self.adjustment + other.adjustment
        # In whole nanoseconds, and rounded as the agent does it.
        seconds, nanos = divmod(int((adjusted if adjusted > 0 else raw) * 10**9), 10**9)
        return seconds + nanos / 10**9


class Plugin(Value):
    """A plugin of serfd; `serfctl plugins` prints the same."""

    __slots__ = ("calls", "errors", "last_error", "name", "source", "state")

    def __init__(self, fields: Mapping[str, Any]) -> None:
        self.name: str = fields["Name"]
        self.state: str = fields["State"]
        self.source: str = fields["Source"]
        self.calls: int = fields["Calls"]
        self.errors: int = fields["Errors"]
        self.last_error: str = fields["LastError"]


class Resource(Value):
    """Something that one member holds; `serfctl owner` prints the same."""

    __slots__ = (
        "answering", "holder", "moved", "name", "plugin", "problem", "quorum", "returns_to",
        "since", "state", "voters", "witnesses",
    )  # fmt: skip

    def __init__(self, fields: Mapping[str, Any]) -> None:
        self.plugin: str = fields["plugin"]
        self.name: str = fields["name"]
        self.holder: str | None = fields["holder"] or None
        self.state: str = fields["state"]
        """`held`, `taking`, `releasing` or `unheld`."""
        self.since: float | None = fields["since"]
        """When the holder got it, or the last one lost it, in seconds since 1970."""
        self.problem: str = fields["problem"]
        self.quorum: int = fields["quorum"]
        self.voters: list[str] = fields["voters"]
        self.answering: list[str] = fields["answering"]
        self.witnesses: list[str] = fields["witnesses"]
        self.moved: bool = fields["moved"]
        """Whether the holder has it because of a move."""
        self.returns_to: str | None = fields["returns_to"] or None
        """The member that takes it back when the holder restarts, fails or gives it up."""


class Resources(Value):
    """The resources of a cluster, as far as its members tell."""

    __slots__ = ("older", "resources", "silent")

    def __init__(self, fields: Mapping[str, Any]) -> None:
        self.resources = [Resource(resource) for resource in fields["Resources"]]
        self.silent: list[str] = fields["Silent"]
        """The living members that did not answer."""
        self.older: list[str] = fields["Older"]
        """The members that cannot be asked: Serf's agents."""


def event(fields: Mapping[str, Any], connection: object) -> MemberEvent | UserEvent | Query:
    """Return the event that a record contains; `connection` is where it arrived."""
    if fields["Event"] == "user":
        return UserEvent(fields)
    if fields["Event"] == "query":
        return Query(fields, connection)
    return MemberEvent(fields)


def _bytes(found: str | bytes | None) -> bytes:
    # Agents that use the older msgpack format send bytes as strings.
    return found.encode("utf-8", "surrogateescape") if isinstance(found, str) else found or b""


def _address(found: str | bytes | None) -> str:
    addr = _bytes(found)
    if addr.startswith(_MAPPED):
        addr = addr[12:]
    if len(addr) == 4:
        return inet_ntop(AF_INET, addr)
    return inet_ntop(AF_INET6, addr) if len(addr) == 16 else ""

"""Members, events and queries: the values that plugins and RPC clients see."""

import ipaddress
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Literal, NamedTuple, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from serfd.address import unmap_ipv4
from serfd.config.instance_fields import InstanceFields
from serfd.text_enums import NumberedTextEnum, TextEnum


class Status(NumberedTextEnum):
    """A member's status in Serf; the numbers are those on the wire (spec/serf 6).

    It is also equal to its text: `member.status == "alive"`.
    """

    NONE = 0
    ALIVE = 1
    LEAVING = 2
    LEFT = 3
    FAILED = 4

    @property
    def text(self) -> str:
        """`alive`, `leaving` …, as RPC and the command line print it."""
        return _STATUS_TEXT[self]


_STATUS_TEXT = {status: status.name.lower() for status in Status}


class Trust(TextEnum):
    """Whether a node's list of members is fit to act on. Only `TRUSTED` is true."""

    TRUSTED = "trusted"
    JOINING = "joining"
    ISOLATED = "isolated"
    RECOVERING = "recovering"
    FETCHING = "fetching"
    LEFT = "left"

    def __bool__(self) -> bool:
        return self is Trust.TRUSTED

    @property
    def reason(self) -> str:
        """Why the list is not trusted; empty if it is."""
        return _DISTRUST.get(self, "")


_DISTRUST = {
    Trust.JOINING: "joining: no other member has been met yet",
    Trust.ISOLATED: "isolated: no other member answers",
    Trust.RECOVERING: "recovering: checking the members that failed while nobody answered",
    Trust.FETCHING: "fetching: the services of some members have not arrived yet",
    Trust.LEFT: "this node is leaving or has left",
}


HealthText: TypeAlias = Literal["passing", "warning", "critical", "maint"]
HEALTHS: tuple[HealthText, ...] = ("passing", "warning", "critical", "maint")
"""From best to worst."""
SERVICES_TAG = "svc~"
"""The tag by which a member announces its services."""
UNATTENDED_TAG = "maint~"
"""The tag that a member has beside health=maint if no person has begun that maintenance."""
OVERDUE = "overdue"
"""The value of `UNATTENDED_TAG` on a member whose own `return_timeout` has passed."""


class Service(InstanceFields, frozen=True, kw_only=True, gc=False):
    """One instance of a service, as its member describes it."""

    id: str
    """Unique on its member."""
    name: str
    weight: int = 1
    """Its share of the traffic while it passes; `Instance.weight` is the one that counts now."""
    checks: tuple[str, ...] = ()
    """The ids of its checks."""
    health: HealthText = "passing"
    """By its own checks, without those of its member."""
    is_last_resort: bool = False
    """Whether this node serves it although it is critical: see `serve_when_all_fail`."""
    has_ended: bool = False
    """Whether it is critical because its program should run and does not, as after the crash of a
    container. Such an instance is never a last resort."""

    @property
    def is_healthy(self) -> bool:
        """Whether its own checks let clients use it, or there is no better one."""
        return self.health in ("passing", "warning") or self.is_last_resort


class Member(Struct, frozen=True):
    """A member of the cluster at one moment."""

    name: str
    addr: bytes
    """4 or 16 bytes, exactly as gossiped (spec/gossip 13.2)."""
    port: int
    """Its gossip port."""
    tags: Mapping[str, str]
    status: Status
    versions: bytes
    """Six numbers: memberlist protocol min, max, current; Serf protocol min, max, current."""
    since: float | None = None
    """When this node learned of the status, in seconds since 1970; None if the member had it before
    this node met the cluster."""
    services: tuple[Service, ...] = ()
    """Those that it has declared or registered; `Catalog` adds those that its tags imply."""

    @property
    def ip(self) -> str:
        """`10.0.0.7`, `fd00::7`; an IPv4 address in IPv6 form is written as IPv4."""
        return ip_text(self.addr)

    @property
    def address(self) -> str:
        """`10.0.0.7:7946`, `[fd00::7]:7946`."""
        ip = self.ip
        return f"[{ip}]:{self.port}" if ":" in ip else f"{ip}:{self.port}"


class Instance(Struct, frozen=True):
    """A service on a member."""

    member: Member
    service: Service

    @property
    def key(self) -> tuple[str, str, str]:
        """Identifies it in the cluster: its member, its service in lower case, and its id."""
        return self.member.name, self.service.name.lower(), self.service.id

    @property
    def host(self) -> str:
        """The IP address or host name at which it listens."""
        return self.service.address or self.member.ip

    @property
    def address(self) -> str:
        """`10.0.0.7:8080`, `[fd00::7]:8080`."""
        host, port = self.host, self.service.port
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

    @property
    def health(self) -> HealthText:
        """The worse of its own health and its member's; an unknown tag `health` is a warning.

        It is `"passing"`, `"warning"`, `"critical"` or `"maint"`, and compares with `Health`.
        """
        is_alive = self.member.status is Status.ALIVE
        node = self.member.tags.get("health", "passing") if is_alive else "critical"
        rank = HEALTHS.index(node) if node in HEALTHS else 1
        return HEALTHS[max(rank, HEALTHS.index(self.service.health))]

    @property
    def is_healthy(self) -> bool:
        """Whether clients should use it."""
        return self.health in ("passing", "warning") or self.service.is_last_resort

    @property
    def is_implied(self) -> bool:
        """Whether only its member's tags imply it, so that it has no maintenance of its own."""
        return all(each.name != self.service.name for each in self.member.services)

    @property
    def is_overdue(self) -> bool:
        """Whether it counts as down although its `health` is `maint`.

        That is so when its member runs, but has not returned from a reboot or a deploy within
        `return_timeout`, unless the instance is also in maintenance of its own.
        """
        member = self.member
        if member.tags.get(UNATTENDED_TAG) != OVERDUE or member.status is not Status.ALIVE:
            return False
        return self.health == "maint" and self.service.health != "maint"

    @property
    def weight(self) -> int:
        """Its share of the traffic now, which may be 0 while it or its member has a warning."""
        if self.service.warning_weight is not None and self.health == "warning":
            return self.service.warning_weight
        return self.service.weight


def ip_text(addr: bytes) -> str:
    """Return the usual notation of 4 or 16 address bytes; for other lengths, `?` and the hex."""
    if len(addr) == 4:  # Not cached: that would add a fifth to the memory of each member.
        return f"{addr[0]}.{addr[1]}.{addr[2]}.{addr[3]}"
    return _ipv6_text(addr) if len(addr) == 16 else "?" + addr.hex()


@lru_cache(maxsize=8192)
def _ipv6_text(addr: bytes) -> str:
    unmapped = unmap_ipv4(addr)
    return ip_text(unmapped) if len(unmapped) == 4 else str(ipaddress.IPv6Address(addr))


class MemberEventKind(TextEnum):
    """What can happen to members; the values are Serf's event names."""

    JOIN = "member-join"
    LEAVE = "member-leave"
    FAILED = "member-failed"
    UPDATE = "member-update"
    REAP = "member-reap"


class MemberEvent(Struct, frozen=True):
    """The same thing happened to one or more members at one moment."""

    kind: MemberEventKind
    members: tuple[Member, ...]
    before: tuple[Member, ...] = ()
    """The same members before an update, in the same order; empty for other events."""

    @property
    def name(self) -> str:
        """`member-join`, `member-failed` …"""
        return self.kind.value

    @classmethod
    def merged(
        cls, kind: MemberEventKind, members: Sequence[Member], oldest: Mapping[str, Member]
    ) -> "MemberEvent":
        """Return one event for the last changes of these members.

        `oldest` has, by name, how updated members were before the first of their changes; one that
        is missing counts as unchanged.
        """
        is_update = kind is MemberEventKind.UPDATE
        before = tuple(oldest.get(member.name, member) for member in members) if is_update else ()
        return cls(kind, tuple(members), before)

    def with_more(self, other: "MemberEvent") -> "MemberEvent":
        """Return one event for both, which are of the same kind."""
        return MemberEvent(self.kind, self.members + other.members, self.before + other.before)


class ServiceChange(Struct, frozen=True, kw_only=True):
    """An instance has appeared, has gone, or has another health.

    The `member` of `before` and `after` comes without its `services`.
    """

    before: Instance | None
    """None if it has appeared."""
    after: Instance | None
    """None if it has gone: it was removed, or its member has left or been forgotten."""
    healthy: int
    """How many instances of its service are passing or have a warning after the change."""
    total: int
    """How many instances its service has after the change."""
    time: float
    """When this node noticed the change, in seconds since 1970."""
    is_initial: bool = False
    """Whether it appears only because this node has started, or has met the cluster."""

    @property
    def instance(self) -> Instance:
        """The instance after the change; if it has gone, before."""
        instance = self.after or self.before
        assert instance is not None
        return instance

    def as_json(self) -> dict[str, str | int | None]:
        """Return the fields that webhooks and the HTTP stream show."""
        instance = self.instance
        return {
            "service": instance.service.name,
            "id": instance.service.id,
            "member": instance.member.name,
            "address": instance.address,
            "before": self.before.health if self.before else None,
            "after": self.after.health if self.after else None,
            "healthy": self.healthy,
            "total": self.total,
        }

    def followed_by(self, later: "ServiceChange") -> "ServiceChange | None":
        """Return one change for both; None if the later one undoes this one."""
        if (self.before and self.before.health) == (later.after and later.after.health):
            return None
        return replace(later, before=self.before, is_initial=self.is_initial)


class ServiceEvent(Struct, frozen=True):
    """Changes of different instances at one moment."""

    changes: tuple[ServiceChange, ...]


class UserEvent(Struct, frozen=True):
    """A message from one member to the whole cluster."""

    ltime: int
    name: str
    payload: bytes
    coalesce: bool
    """Whether a later event of the same name may replace this one."""


class Query(Struct, frozen=True):
    """A member's question to the cluster; this node may answer it once."""

    ltime: int
    id: int
    """Identifies the query, together with `ltime`."""
    name: str
    payload: bytes
    source: str
    """The node that asks."""
    deadline: float
    """Monotonic seconds; a later answer is refused."""


Event: TypeAlias = MemberEvent | UserEvent | Query


class QueryAnswer(NamedTuple):
    """One member's answer, or its acknowledgement."""

    sender: str
    payload: bytes
    is_ack: bool


class QueryDone(NamedTuple):
    """The outcome of a query that has ended."""

    acks: int
    responses: int
    audience: int
    """How many of the members that were alive when it was asked match its filters."""

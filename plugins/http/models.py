"""The types of answers; `/openapi.json` describes them."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Literal

from msgspec import UNSET, UnsetType

from serfd.hooks import NodeProblem, PluginStats, Service, Struct, later_fields


class MemberJson(Struct, omit_defaults=True):
    """A member."""

    name: str
    ip: str
    port: int
    """Its gossip port."""
    address: str
    tags: Mapping[str, str]
    status: str
    protocol: int
    """The version of Serf's protocol that it speaks."""
    since: str | UnsetType = UNSET
    """When this node learned of the status, if it is not older than the process."""
    rtt_ms: float | UnsetType = UNSET
    """The estimated round trip from the node given as `near`, by default the one that answers."""
    coordinate: Mapping[str, Any] | UnsetType = UNSET
    """Its network coordinate, in seconds."""


class MemberList(Struct):
    """Members."""

    index: str
    """Changes with the list: see the options `index` and `wait`."""
    total: int
    """The number of selected members, regardless of `limit`."""
    members: Sequence[Mapping[str, Any]]
    """Each a member, with the chosen fields."""
    next: str | UnsetType = UNSET
    """If `limit` has cut the list: the value of `after` that returns the rest."""


class PluginState(Struct):
    """A plugin at a glance."""

    name: str
    state: str


class NodeStatus(Struct):
    """A node at a glance."""

    name: str
    version: str
    status: str
    isolated: bool
    """Whether there have been other members, and none is alive."""
    encrypted: bool
    members: Mapping[str, int]
    """The number of members in each status."""
    last_event: str
    """The id of the latest event: `/v1/events?since=` continues after it."""
    plugins: Sequence[PluginState]
    problems: Sequence[NodeProblem]
    """What is wrong with it now, errors first."""
    missing_instances: Sequence[InstanceJson] | UnsetType = UNSET
    """The instances that `/v1/services` lacks because their member is missing, but is only
    remembered or has left for a reboot. The key is left out if there are none."""
    expected_instances: Mapping[str, int] | UnsetType = UNSET
    """How many instances this node expects of each service, by its name in lower case. The key is
    left out if it expects none."""


class EntryJson(Struct):
    """Something that happened, as this node saw it."""

    time: datetime
    kind: str
    member: str
    text: str


class History(Struct):
    """The latest entries, oldest first."""

    entries: Sequence[EntryJson]


class UserEventJson(Struct, omit_defaults=True):
    """A user event, and how it has ended on this node."""

    id: str
    """For `/v1/events/{event}/outcome` on this node."""
    time: str
    """When it has arrived at this node."""
    name: str
    ltime: int
    states: Mapping[str, str]
    """Its state in each plugin of this node that has a handler for it."""
    is_undated: bool = False
    """This node does not know when it has arrived, so `time` only gives it a place in the list."""
    is_late: bool = False
    """This node has missed it at first, so it may have been sent long before `time`."""
    is_for_others: bool = False
    """It has chosen other members only."""
    nodes: Sequence[str] | UnsetType = UNSET
    tags: Mapping[str, str] | UnsetType = UNSET
    payload: str | UnsetType = UNSET
    """Left out if it is withheld, or only a result is left of the event."""
    payload_base64: str | UnsetType = UNSET
    """Instead of `payload`, if it is not UTF-8."""
    withheld: bool = False
    """The client may not see payloads."""


class UserEvents(Struct):
    """The latest user events, newest first."""

    events: Sequence[UserEventJson]


class Plugins(Struct):
    """All plugins."""

    plugins: Sequence[PluginStats]


class Sample(Struct):
    """The summary of a histogram."""

    count: int
    sum: float
    unit: str


class MetricsJson(Struct):
    """All metrics by name."""

    counters: Mapping[str, float]
    gauges: Mapping[str, float]
    samples: Mapping[str, Sample]


class RoundTrip(Struct, rename={"source": "from"}):
    """The estimated round trip between two members."""

    source: str
    to: str
    rtt_ms: float


class Targets(Struct):
    """A group of targets for Prometheus."""

    targets: Sequence[str]
    labels: Mapping[str, str]


class Health(Struct):
    """The process is working."""

    status: Literal["ok"] = "ok"


class Readiness(Struct):
    """Whether a node is a working member of its cluster."""

    ready: bool
    reason: str
    """Why not; empty if it is."""


class Session(Struct):
    """The client."""

    user: str
    """The name of a token, a user of this machine, or a certificate; empty if unknown."""
    right: str
    """The client's right: none, read, write, or admin; each includes those before it."""


class Contacted(Struct):
    """The outcome of a join."""

    contacted: int
    """The number of nodes that answered."""


class Keys(Struct):
    """The outcome of a command about keys, over all members."""

    messages: Mapping[str, str]
    """The messages of members, by their names."""
    keys: Mapping[str, int]
    """The number of members that have each key, if keys were listed."""
    nodes: int
    """The number of members that were asked."""
    errors: int
    responses: int
    error: str
    """Empty if every member succeeded."""


class Done(Struct):
    """Success."""


class Problem(Struct):
    """An error, as RFC 9457 describes it."""

    title: str
    status: int
    detail: str
    hint: str = ""
    """What the client or the operator can do about it."""


# A base class with the later fields of `Service`; see `config/instance_fields.py`.
_LaterFields: Any = later_fields(Service)


class InstanceJson(_LaterFields):  # type: ignore[misc]
    """A service on a member."""

    name: str
    id: str
    node: str
    address: str
    port: int
    tags: Sequence[str]
    meta: Mapping[str, str]
    weight: int
    health: str
    is_implied: bool | UnsetType = UNSET
    """Present if only its member's tags imply it, so that it cannot be drained alone."""
    is_overdue: bool | UnsetType = UNSET
    """Present if it counts as down although it is in maintenance, because its member has not
    returned within `return_timeout`."""


class InstanceList(Struct):
    """Instances of services, sorted by member."""

    index: str
    instances: Sequence[InstanceJson]
    nodes: Sequence[str] | UnsetType | None = UNSET
    """With `since`: the members whose instances these replace; null if they replace all."""

"""Consul's paths for reading nodes and services.

tests/golden/consul.json has the answers of a real Consul that these are compared with.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from typing import Any

import msgspec
from msgspec.structs import replace

from serfd.hooks import Agent, Catalog, HttpAnswer, Instance, Member, Service, Struct

from ..access import Right
from ..directory import Directory
from ..encoding import CURRENT, JSON, answer_json, json_of
from ..listings import WAIT_TIME_MAX, Listing, Response, json_list
from ..router import Call, Handler, Refused, Route, seconds_of
from . import encoding
from .encoding import Json
from .filters import FILTER, Test, filter_of
from .indexes import Table, topics_of

WAIT = 300
"""Seconds that a request waits by default, as in Consul."""
VERSION = "1.8.0"
"""The version of Consul that clients are told: the oldest on which Nomad places a job with a
service. A later one would make clients expect more of what serfd lacks."""
SERVER_PORT = 8300
"""The port of a Consul server, which clients expect in the leader's address."""
FAMILIES = frozenset(
    {"acl", "agent", "catalog", "config", "connect", "coordinate", "discovery-chain", "event",
     "health", "internal", "kv", "namespace", "namespaces", "operator", "partition", "partitions",
     "peering", "peerings", "query", "session", "snapshot", "status", "txn"}
)  # fmt: skip
"""The names that follow `/v1/` in Consul. An unsupported path there gets the status 501, because
clients would read a 404 as "no such key"."""

_EXAMPLE = Service(id="", name="")
"""Stands for any instance when a `filter` is checked against the fields of an entry."""
_HEADERS = {**CURRENT, "X-Consul-KnownLeader": "true", "X-Consul-LastContact": "0"}
_FALSE = ("0", "f", "false")

_COMMON = {
    **dict.fromkeys(
        ("stale", "max_stale", "consistent", "cached", "ns", "partition", "pretty"),
        "ignored: every node answers for itself, and there are no namespaces",
    ),
    "dc": "the datacenter; any other than this node's is an error",
    "token": "a token, for clients that cannot send it in a header",
    "index": "the `X-Consul-Index` of an earlier answer: wait until the index moves",
    "wait": "how long to wait, such as 30s; by default 5m, at most 10m",
}
_NODES = FILTER | {
    "node-meta": "TAG:VALUE, a tag of the member; may be repeated",
    "near": "sort by the round trip from this member, from `_agent`, or from the client's `_ip`",
}
_TAGGED = _NODES | {"tag": "a tag of the service; may be repeated"}
_PASSING = _TAGGED | {"passing": "list only instances whose checks are all passing"}
_FORMAT = {"format": "`text`: only the status"}
_HASH = {"hash": "the `ContentHash` of an earlier answer: wait until the instance is different"}
_SEGMENT = {"segment": "ignored: there is one segment"}


class ConsulSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The table [plugins.http.consul]."""

    datacenter: str = "dc1"
    """The name of the datacenter in answers."""

    service_tag: str = "role"
    """The tag whose value is the name of a member's service."""

    port_tag: str = "port"
    """The tag that holds the port of a member's service; without it the port is 0."""


@dataclass(eq=False, repr=False)
class Consul:
    """Answers the requests of Consul's clients."""

    agent: Agent
    directory: Directory
    dc: str
    """The name of the datacenter."""

    def __post_init__(self) -> None:
        self.directory.listings.topics_of = topics_of

    def routes(self) -> list[Route]:
        """Return the paths."""
        many = Sequence[Json]
        lists: list[tuple[str, Callable[[Call], Listing], Mapping[str, str], Any, str]] = [
            ("agent/members", self._members, _SEGMENT, many, "all members"),
            ("catalog/nodes", self._nodes, _NODES, many, "the members that are alive or failed"),
            ("catalog/node/{name}", self._node, _NODES, Json | None, "a node and its services"),
            ("catalog/node-services/{name}", self._node, _NODES, Json, "a node and its services"),
            ("catalog/services", self._services, _NODES, Json, "the services with their tags"),
            ("catalog/service/{name}", self._service, _TAGGED, many, "the instances of a service"),
            ("health/service/{name}", self._health, _PASSING, many, "instances with their checks"),
            ("health/checks/{name}", self._of_service, _NODES, many, "the checks of a service"),
            ("health/node/{name}", self._of_node, _NODES, many, "the checks of a node"),
            ("health/state/{state}", self._of_state, _NODES, many, "checks by status, or `any`"),
        ]
        rows: list[tuple[str, Handler, Mapping[str, str], Any, str]] = [
            ("agent/self", self._me, {}, Json, "the node that answers"),
            ("agent/services", self._own_services, FILTER, Json, "this node's services"),
            ("agent/service/{id}", self._own_service, _HASH, Json, "one of this node's services"),
            ("agent/health/service/id/{id}", self._own_health, _FORMAT, Json, "local health"),
            ("agent/health/service/name/{name}", self._own_health, _FORMAT, many, "local health"),
            ("catalog/datacenters", lambda _: answer_json([self.dc]), {}, list[str], "this one"),
            ("status/leader", lambda _: answer_json(self._leader), {}, str, "this node's address"),
            ("status/peers", lambda _: answer_json([self._leader]), {}, list[str], "this node"),
            *((row[0], partial(self._list, row[1]), *row[2:]) for row in lists),
        ]
        return [
            Route(
                "GET",
                f"/v1/{path}",
                Right.READ,
                answer,
                f"Consul: {summary}",
                options={**_COMMON, **options},
                returns=returns,
                # Consul's Go client does not escape a slash in a name.
                name_has_slashes=path.endswith("{name}"),
            )
            for path, answer, options, returns, summary in rows
        ]

    # This node.

    @property
    def _leader(self) -> str:
        """An address, which clients take as a sign that the cluster works."""
        return f"{self.agent.me.address.rpartition(':')[0]}:{SERVER_PORT}"

    def _me(self, call: Call) -> HttpAnswer:
        me = self.agent.me
        config = {
            "Datacenter": self.dc,
            "NodeName": me.name,
            "NodeID": encoding.node_id(me),
            "Server": False,
            "Version": VERSION,
            "SerfdVersion": self.agent.version,
        }
        return answer_json(
            {"Config": config, "Member": encoding.gossip_member(me), "Meta": encoding.node_meta(me)}
        )

    def _own_services(self, call: Call) -> HttpAnswer:
        matches = filter_of(call, encoding.instance(self.agent.me, _EXAMPLE))
        return answer_json(self._by_id(self.agent.me, matches))

    def _own_service(self, call: Call) -> Response:
        """Return one instance of this node. A blocking query waits by a hash, not by an index."""
        (instance,) = call.values
        known = call.option("hash")

        def encode(member: Member) -> bytes:
            found = self._by_id(member).get(instance)
            return json_of(found) if found and member.name == self.agent.name else b""

        def respond(body: bytes) -> HttpAnswer:
            if not body:
                raise Refused(404, f"this node has no service with the id {instance!r}")
            answer = answer_json(msgspec.json.decode(body) | {"ContentHash": _hash(body)})
            return answer._replace(headers={**answer.headers, "X-Consul-ContentHash": _hash(body)})

        if not known:
            return respond(encode(self.agent.me))
        return self.directory.listings.answer(
            call.request.path,
            partial(Listing, encode, b"".join, node=self.agent.name, needs_trust=False),
            lambda listing: respond(listing.body),
            is_known=lambda listing: _hash(listing.body) == known,
            seconds=_wait_time(call),
        )

    def _own_health(self, call: Call) -> HttpAnswer:
        me = self.agent.me
        is_id = "/service/id/" in call.request.path
        found: list[Json] = [
            {
                "AggregatedStatus": Instance(me, service).health.replace("maint", "maintenance"),
                "Service": encoding.instance(me, service),
                # The first check, which is left out, is `serfHealth`: whether gossip reaches the
                # node.
                "Checks": encoding.node_checks(me)[1:] + encoding.service_checks(me, service),
            }
            for service in self.agent.catalog.services_of(me)
            if call.values[0] == (service.id if is_id else service.name)
        ]
        if not found:
            raise Refused(404, f"this node has no service {call.values[0]!r}")
        codes = {"passing": 200, "warning": 429, "critical": 503, "maintenance": 503}
        worst = max((entry["AggregatedStatus"] for entry in found), key=codes.__getitem__)
        if call.option("format") == "text":
            return HttpAnswer(codes[worst], "text/plain", worst.encode(), CURRENT)
        return answer_json(found[0] if is_id else found, codes[worst])

    # The cluster.

    def _members(self, call: Call) -> Listing:
        return Listing(lambda member: json_of(encoding.gossip_member(member)), needs_trust=False)

    def _nodes(self, call: Call) -> Listing:
        matches = filter_of(call, encoding.node(self.agent.me, self.dc))
        encode = _encoder(call, lambda member: filter(matches, [encoding.node(member, self.dc)]))
        return Listing(encode, has_remembered=True, topics=_tables(call, Table.NODES))

    def _node(self, call: Call) -> Listing:
        matches = filter_of(call, encoding.instance(self.agent.me, _EXAMPLE))
        is_list = "/node-services/" in call.request.path
        missing = b'{"Node":null,"Services":null}' if is_list else b"null"

        def entries(member: Member) -> list[Json]:
            by_id = self._by_id(member, matches)
            services = list(by_id.values()) if is_list else by_id
            return [{"Node": encoding.node(member, self.dc), "Services": services}]

        return Listing(
            _encoder(call, entries),
            lambda parts: parts[0] if parts else missing,
            node=call.values[0],
            has_remembered=True,
            topics=_tables(call, Table.NODES, Table.SERVICES),
        )

    def _services(self, call: Call) -> Listing:
        entries = self._instances(call, partial(encoding.catalog_entry, datacenter=self.dc))

        def tags(member: Member) -> list[tuple[str, Sequence[str]]]:
            return [(entry["ServiceName"], entry["ServiceTags"]) for entry in entries(member)]

        def assemble(parts: Sequence[bytes]) -> bytes:
            found: dict[str, set[str]] = {}
            for name, tags in msgspec.json.decode(json_list(list(set(parts)))):
                found.setdefault(name, set()).update(tags)
            return json_of({name: sorted(found[name]) for name in sorted(found)})

        topics = _tables(call, Table.SERVICES)
        return Listing(_encoder(call, tags), assemble, has_remembered=True, topics=topics)

    def _service(self, call: Call) -> Listing:
        entries = self._instances(call, partial(encoding.catalog_entry, datacenter=self.dc))
        return self._of_instances(call, entries)

    def _health(self, call: Call) -> Listing:
        def entry(member: Member, service: Service) -> Json:
            return {
                "Node": encoding.node(member, self.dc),
                "Service": encoding.instance(member, service),
                "Checks": encoding.node_checks(member) + encoding.service_checks(member, service),
            }

        return self._of_instances(call, self._instances(call, entry))

    def _of_service(self, call: Call) -> Listing:
        name = call.values[0].lower()
        return self._checks(call, lambda check: check["ServiceName"].lower() == name, service=name)

    def _of_node(self, call: Call) -> Listing:
        return self._checks(call, bool, node=call.values[0])

    def _of_state(self, call: Call) -> Listing:
        return self._checks(call, lambda check: call.values[0] in ("any", check["Status"]))

    # What the lists share.

    def _by_id(self, member: Member, matches: Test = bool) -> Json:
        found = (
            encoding.instance(member, service) for service in self.agent.catalog.services_of(member)
        )
        return {instance["ID"]: instance for instance in filter(matches, found)}

    def _instances(
        self, call: Call, entry: Callable[[Member, Service], Json]
    ) -> Callable[[Member], Iterable[Json]]:
        """Return a function that yields an entry for each wanted instance on a member."""
        matches = filter_of(call, entry(self.agent.me, _EXAMPLE))
        name = "".join(call.values)
        tags = _folded(call.options.get("tag", ())) - {""}
        only_passing = call.option("passing", "false").lower() not in _FALSE

        def entries(member: Member) -> Iterable[Json]:
            for service in self.agent.catalog.services_of(member, name):
                shown = _as_shown(Instance(member, service))
                if only_passing and shown.health != "passing":
                    continue
                if tags <= _folded(service.tags):
                    found = entry(shown.member, shown.service)
                    if matches(found):
                        yield found

        return entries

    def _of_instances(self, call: Call, entries: Callable[[Member], Iterable[Json]]) -> Listing:
        name = call.values[0].lower()

        def topics() -> Collection[Table | str]:
            """In Consul, a service that does not exist has no index but those of the tables."""
            members = self.directory.listings.members_with(name).values()
            return (name,) if any(map(Catalog.LISTED, members)) else (name, *Table)

        return Listing(_encoder(call, entries), service=name, has_remembered=True, topics=topics)

    def _checks(self, call: Call, is_wanted: Test, *, service: str = "", node: str = "") -> Listing:
        matches = filter_of(call, encoding.node_checks(self.agent.me)[0])

        def entries(member: Member) -> list[Json]:
            checks = encoding.node_checks(member)
            for own_service in member.services:
                checks += encoding.service_checks(member, own_service)
            return [check for check in checks if is_wanted(check) and matches(check)]

        topics = _tables(call, Table.CHECKS, service=service)
        encode = _encoder(call, entries)
        return Listing(encode, service=service, node=node, has_remembered=True, topics=topics)

    def _list(self, make: Callable[[Call], Listing], call: Call) -> Response:
        """Answer immediately, or when the index differs from the one that the client has."""
        index = ""
        seconds = 0.0
        near = ""
        options = ""
        if call.options:
            index = call.option("index")
            near = self._near(call)
            options = repr([option for option in call.options.items() if option[0] not in _COMMON])
            if call.option("dc").lower() not in ("", self.dc.lower()):
                raise Refused(500, "No path to datacenter", hint=f"this is {self.dc!r}")
        if index:
            seconds = _wait_time(call)

        def respond(listing: Listing) -> HttpAnswer:
            body = listing.body
            if near:
                names = self.directory.nearest(sorted(listing.parts), near)
                body = listing.assemble([listing.parts[name] for name in names])
            return HttpAnswer(200, JSON, body, {**_HEADERS, "X-Consul-Index": str(listing.index)})

        return self.directory.listings.answer(
            # A request without options gets the same key as one with only `_COMMON`.
            (call.request.path, options.strip("[]")),
            partial(make, call),
            respond,
            is_known=lambda listing: str(listing.index) == index,
            seconds=seconds,
        )

    def _near(self, call: Call) -> str:
        near = call.option("near")
        if near == "_ip":
            by_ip = self.directory.listings.watch.grouped(_ip)
            return min(by_ip.get(call.request.peer.host, ()), default=self.agent.name)
        return self.agent.name if near == "_agent" else near


def _encoder(call: Call, entries: Callable[[Member], Iterable[Any]]) -> Callable[[Member], bytes]:
    """Return a function that encodes the entries of a member, if the client wants that member."""
    if "" in call.values:
        raise Refused(400, "the name at the end of the path is missing")
    meta = dict(pair.partition(":")[::2] for pair in call.options.get("node-meta", ())).items()

    def encode(member: Member) -> bytes:
        # A part is a JSON list without its brackets, so that the parts of all members can be joined
        # to one list.
        is_wanted = Catalog.LISTED(member) and meta <= member.tags.items()
        return json_of(list(entries(member)))[1:-1] if is_wanted else b""

    return encode


def _tables(call: Call, *tables: Table, service: str = "") -> Callable[[], Collection[Table | str]]:
    """Return the topics of a list from these tables; `node-meta` adds the nodes and `service`."""
    topics: set[Table | str] = {*tables}
    if "node-meta" in call.options:
        topics |= {Table.NODES, service}
    return lambda: topics


def _wait_time(call: Call) -> float:
    return seconds_of(call.option("wait") or "0s", WAIT_TIME_MAX) or WAIT


def _hash(body: bytes) -> str:
    return sha256(body).hexdigest()[:16]


def _folded(tags: Iterable[str]) -> set[str]:
    """Return tags for comparing: in lower case, and `primary=` as `primary`."""
    return {tag.lower().removesuffix("=") for tag in tags}


def _ip(member: Member) -> list[str]:
    return [member.ip]


def _as_shown(instance: Instance) -> Instance:
    """Return an instance as passing if it is served only because all of its service fail.

    Many of Consul's clients judge the checks themselves, and would drop such a last resort.
    """
    member = instance.member
    service = instance.service
    if not service.is_last_resort:
        return instance
    if "health" in member.tags:
        member = replace(member, tags={**member.tags, "health": "passing"})
    return Instance(member, replace(service, health="passing"))

"""Consul's paths for reading nodes and services, so that Consul's clients work with serfd.

The format is that of Consul's HTTP API 1.x: https://developer.hashicorp.com/consul/api-docs.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from serfd.hooks import Agent, HttpAnswer, Member, Status, Struct

from .access import Right
from .directory import Directory
from .encoding import CURRENT, JSON, answer_json, json_of
from .listings import WAIT_TIME_MAX, Listing, Response, json_list
from .router import Call, Refused, Route, seconds_of

WAIT = "5m"
"""How long a request waits by default, as in Consul."""
SERVER_PORT = 8300
"""The port of a Consul server, which clients expect in the leader's address."""

_LISTED = (Status.ALIVE, Status.FAILED)
"""Consul forgets a node that leaves, and keeps one that fails."""
_HEALTH = "health"
"""The tag that the plugin `health` sets."""
_PORT = re.compile(r"[0-9]{1,5}", re.ASCII)
_CHECKS = {"passing": "passing", "warning": "warning", "critical": "critical", "maint": "critical"}
"""The status of Consul's check for each value of the tag."""

_IGNORED = dict.fromkeys(
    ("dc", "stale", "consistent", "cached", "ns", "partition", "pretty"),
    "ignored: there is one datacenter, and every node answers for itself",
)
_WAITING = {
    "index": "the `X-Consul-Index` of an earlier answer: wait until the answer is different",
    "wait": f"how long to wait, such as 30s; by default {WAIT}, at most 10m",
}
_CHOICE = {
    "tag": "a tag of the service, `TAG=VALUE`; may be repeated",
    "near": "sort by the round trip from this member; `_agent` is the node that answers",
}
_PASSING = {"passing": "list only members that are alive and whose checks are passing"}


class ConsulSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The table [plugins.http.consul]."""

    datacenter: str = "dc1"
    """The name of the datacenter in answers."""

    service_tag: str = "role"
    """The tag whose value is the name of a member's service."""

    port_tag: str = "port"
    """The tag that holds the port of a member's service; without it the port is 0."""


class Consul:
    """Answers the requests of Consul's clients."""

    def __init__(self, agent: Agent, directory: Directory, settings: ConsulSettings) -> None:
        self._agent = agent
        self._directory = directory
        self._settings = settings

    def routes(self) -> list[Route]:
        """Return the paths."""
        many, read = Sequence[Mapping[str, Any]], Right.READ
        shared = _IGNORED | _WAITING
        return [
            Route(
                "GET", "/v1/agent/self", read, self.me,
                "Consul: the node that answers", options=_IGNORED, returns=Mapping[str, Any],
            ),
            Route(
                "GET", "/v1/status/leader", read, self.leader,
                "Consul: the address of this node, because there is no leader",
                options=_IGNORED, returns=str,
            ),
            Route(
                "GET", "/v1/catalog/nodes", read, self.nodes,
                "Consul: the members that are alive or have failed", options=shared, returns=many,
            ),
            Route(
                "GET", "/v1/catalog/services", read, self.services,
                "Consul: the services, each with its tags",
                options=shared, returns=Mapping[str, Sequence[str]],
            ),
            Route(
                "GET", "/v1/catalog/service/{name}", read, self.service,
                "Consul: the members that have a service", options=shared | _CHOICE, returns=many,
            ),
            Route(
                "GET", "/v1/health/service/{name}", read, self.service_health,
                "Consul: the members that have a service, with their checks",
                options=shared | _CHOICE | _PASSING, returns=many,
            ),
            Route(
                "GET", "/v1/health/state/{state}", read, self.checks,
                "Consul: the checks with this status, or with `any`", options=shared, returns=many,
            ),
        ]  # fmt: skip

    def me(self, call: Call) -> HttpAnswer:
        """Return this node."""
        agent = self._agent
        me, datacenter = agent.me, self._settings.datacenter
        return answer_json(
            {
                "Config": {
                    "Datacenter": datacenter,
                    "NodeName": me.name,
                    "Server": False,
                    "Version": agent.version,
                },
                "Member": {
                    "Name": me.name,
                    "Addr": me.ip,
                    "Port": me.port,
                    "Tags": dict(me.tags),
                    "Status": int(me.status),
                },
                "Meta": dict(me.tags),
            }
        )

    def leader(self, call: Call) -> HttpAnswer:
        """Return an address, which clients take as a sign that the cluster works."""
        ip = self._agent.me.ip
        return answer_json(f"[{ip}]:{SERVER_PORT}" if ":" in ip else f"{ip}:{SERVER_PORT}")

    def nodes(self, call: Call) -> Response:
        """Return all nodes."""
        return self._list(call, lambda member: [self._node(member)])

    def services(self, call: Call) -> Response:
        """Return the names of all services."""

        def assemble(parts: Sequence[bytes]) -> bytes:
            found: dict[str, set[str]] = {}
            for name, tags in msgspec.json.decode(json_list(list(set(parts)))):
                found.setdefault(name, set()).update(tags)
            return json_of({name: sorted(found[name]) for name in sorted(found) if name})

        tag = self._settings.service_tag
        return self._list(call, lambda it: [(it.tags.get(tag, ""), self._tags(it))], assemble)

    def service(self, call: Call) -> Response:
        """Return the members that have a service."""
        (name,) = call.values
        return self._list(call, lambda it: [self._entry(name, it)] if self._has(call, it) else [])

    def service_health(self, call: Call) -> Response:
        """Return the members that have a service, with their checks."""
        only_passing = call.option("passing", "false").lower() not in ("false", "0")

        def entries(member: Member) -> list[Any]:
            checks = self._checks(member) if self._has(call, member) else []
            if not checks or (only_passing and any(it["Status"] != "passing" for it in checks)):
                return []
            service = self._instance(call.values[0], member)
            return [{"Node": self._node(member), "Service": service, "Checks": checks}]

        return self._list(call, entries)

    def checks(self, call: Call) -> Response:
        """Return the checks of all nodes that have a status."""
        (state,) = call.values
        return self._list(
            call,
            lambda member: [it for it in self._checks(member) if state in ("any", it["Status"])],
        )

    def _has(self, call: Call, member: Member) -> bool:
        is_named = member.tags.get(self._settings.service_tag) == call.values[0]
        return is_named and set(call.options.get("tag", ())) <= set(self._tags(member))

    def _list(
        self,
        call: Call,
        entries: Callable[[Member], list[Any]],
        assemble: Callable[[Sequence[bytes]], bytes] = json_list,
    ) -> Response:
        """Answer immediately, or when the answer differs from the one that the client has."""
        index, near = call.option("index"), call.option("near")
        near = self._agent.name if near == "_agent" else near
        if near and self._agent.member(near) is None:
            raise Refused(404, f"there is no member {near!r}")

        def encode(member: Member) -> bytes:
            return json_of(entries(member))[1:-1] if member.status in _LISTED else b""

        def respond(listing: Listing) -> HttpAnswer:
            body, parts = listing.body, listing.parts
            if near:
                body = assemble([parts[it] for it in self._directory.nearest(sorted(parts), near)])
            headers = {
                "X-Consul-Index": str(listing.index),
                "X-Consul-KnownLeader": "true",
                "X-Consul-LastContact": "0",
            }
            return HttpAnswer(200, JSON, body, {**CURRENT, **headers})

        options = [each for each in call.options.items() if each[0] not in _WAITING]
        return self._directory.listings.answer(
            (call.request.path, repr(options)), lambda: Listing(encode, assemble), respond,
            lambda listing: str(listing.index) == index,
            seconds_of(call.option("wait", WAIT), WAIT_TIME_MAX),
        )  # fmt: skip

    def _tags(self, member: Member) -> list[str]:
        """Return the tags of a member's service as Consul has them: strings."""
        own = (self._settings.service_tag, self._settings.port_tag, _HEALTH)
        return [f"{tag}={value}" for tag, value in member.tags.items() if tag not in own]

    def _node(self, member: Member) -> Mapping[str, Any]:
        return {
            "ID": "",
            "Node": member.name,
            "Address": member.ip,
            "Datacenter": self._settings.datacenter,
            "TaggedAddresses": {"lan": member.ip, "wan": member.ip},
            "Meta": dict(member.tags),
        }

    def _instance(self, name: str, member: Member) -> Mapping[str, Any]:
        port = member.tags.get(self._settings.port_tag, "")
        return {
            "ID": name,
            "Service": name,
            "Tags": self._tags(member),
            "Address": member.ip,
            "Port": int(port) if _PORT.fullmatch(port) and int(port) < 65_536 else 0,
            "Meta": {},
            "Weights": {"Passing": 1, "Warning": 1},
        }

    def _entry(self, name: str, member: Member) -> Mapping[str, Any]:
        """Return a member of a service as the catalog has it: the node and the service in one."""
        node, instance = dict(self._node(member)), dict(self._instance(name, member))
        node["NodeMeta"] = node.pop("Meta")
        node["ServiceName"] = instance.pop("Service")
        return {**node, **{f"Service{key}": value for key, value in instance.items()}}

    def _checks(self, member: Member) -> list[dict[str, Any]]:
        """Return whether gossip reaches a member, and the result of its own health checks."""
        is_alive = member.status is Status.ALIVE
        found = [("serfHealth", "Serf Health Status", "passing" if is_alive else "critical")]
        health = member.tags.get(_HEALTH)
        if health is not None:
            check = "_node_maintenance" if health == "maint" else _HEALTH
            found.append((check, "Health checks of this node", _CHECKS.get(health, "critical")))
        return [
            {
                "Node": member.name,
                "CheckID": check,
                "Name": title,
                "Status": status,
                "Notes": "",
                "Output": "",
                "ServiceID": "",
                "ServiceName": "",
                "ServiceTags": [],
            }
            for check, title, status in found
        ]

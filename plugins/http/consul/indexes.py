"""Decides which changes of members advance the `X-Consul-Index` of which answers.

A client's blocking query waits for that index to move. Consul has an index for each of its tables
and for each service (the topics), not for each answer. Programs rely on that: Spring Cloud waits at
/v1/catalog/services, whose answer has only names and tags, and reads the instances again when that
index moves. tests/golden/consul-indexes.json has what Consul does.
"""

from collections.abc import Iterator, Mapping
from enum import Enum, auto
from typing import Any

from msgspec.structs import replace

from serfd.hooks import Catalog, Member, Service

from . import encoding


class Table(Enum):
    """Consul's tables. The other topics of lists are the names of services, in lower case."""

    NODES = auto()
    SERVICES = auto()
    CHECKS = auto()


def topics_of(catalog: Catalog, before: Member | None, after: Member | None) -> set[Table | str]:
    """Return the tables and services that the change of a member touches."""
    old, new = (member if member and Catalog.LISTED(member) else None for member in (before, after))
    old_services, new_services = (_by_id(catalog, member) for member in (old, new))
    topics: set[Table | str] = set()
    if _node(old) != _node(new):
        topics.add(Table.NODES)
    if _node_health(old) != _node_health(new):
        topics.add(Table.CHECKS)
    # The answer about a service includes its nodes and their checks, so each service changes too.
    if topics:
        topics.update(
            service.name.lower() for service in (*old_services.values(), *new_services.values())
        )
    if old and new and "health" in old.tags and "health" not in new.tags:
        topics.add(Table.SERVICES)  # as Consul does when it deletes a check of a node
    for instance in old_services.keys() | new_services.keys():
        topics.update(_of_instance(old_services.get(instance), new_services.get(instance)))
    return topics


def _by_id(catalog: Catalog, member: Member | None) -> Mapping[str, Service]:
    return {service.id: service for service in catalog.services_of(member)} if member else {}


def _node(member: Member | None) -> Any:
    return member and (member.ip, encoding.node_meta(member))


def _node_health(member: Member | None) -> Any:
    return member and (member.status, member.tags.get("health"))


def _of_instance(old: Service | None, new: Service | None) -> Iterator[Table | str]:
    if old == new:
        return
    yield from (service.name.lower() for service in (old, new) if service)
    if _definition(old) != _definition(new):
        yield Table.SERVICES
    # Consul deletes an instance's checks with it, even if it has none.
    if new is None or _checks(old) != _checks(new):
        yield Table.CHECKS


def _definition(service: Service | None) -> Service | None:
    return service and replace(service, checks=(), health="passing")


def _checks(service: Service | None) -> Service | None:
    """Return the whole instance if it has checks in Consul's view, or else None.

    Any change of it then counts, since a registration in Consul writes the checks anew. Only that
    tells the proxy Fabio of a new port.
    """
    if service is None or (not service.checks and service.health == "passing"):
        return None
    return service

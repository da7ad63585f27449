"""Members, services and checks in the form of Consul's HTTP API 1.x."""

from hashlib import sha256
from typing import Any, TypeAlias

from serfd.hooks import SERVICES_TAG, Member, Service, Status
from serfd.hooks._bundled import health_in, is_declared

Json: TypeAlias = dict[str, Any]

_VERSIONS = [kind + bound for kind in ("Protocol", "Delegate") for bound in ("Min", "Max", "Cur")]


def gossip_member(member: Member) -> Json:
    """Return a member as `/v1/agent/members` lists it."""
    return {
        "Name": member.name,
        "Addr": member.ip,
        "Port": member.port,
        "Tags": dict(member.tags),
        "Status": int(member.status),
        **dict(zip(_VERSIONS, member.versions, strict=False)),
    }


def node_meta(member: Member) -> Json:
    """Return a member's tags, without the one that changes with each of its services."""
    return {tag: value for tag, value in member.tags.items() if tag != SERVICES_TAG}


def node_id(member: Member) -> str:
    """Return a UUID for a member's name. Traefik tells the health of two hosts apart by it."""
    digits = sha256(member.name.encode(errors="surrogatepass")).hexdigest()
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:32]}"


def node(member: Member, datacenter: str) -> Json:
    """Return a member as a node."""
    ip = member.ip
    return {
        "ID": node_id(member),
        "Node": member.name,
        "Address": ip,
        "Datacenter": datacenter,
        "TaggedAddresses": {"lan": ip, "wan": ip},
        "Meta": node_meta(member),
    }


def instance(member: Member, service: Service) -> Json:
    """Return one of a member's services."""
    with_warning = service.weight if service.warning_weight is None else service.warning_weight
    return {
        "Kind": "",
        "ID": service.id,
        "Service": service.name,
        "Tags": tuple(service.tags),
        # A service that tags imply has no address of its own.
        "Address": service.address if is_declared(member, service) else member.ip,
        "Port": service.port,
        "Meta": dict(service.meta),
        "Weights": {"Passing": service.weight, "Warning": with_warning},
        "EnableTagOverride": False,
    }


def catalog_entry(member: Member, service: Service, datacenter: str) -> Json:
    """Return a node and its service in one."""
    entry = node(member, datacenter)
    own = instance(member, service)
    entry["NodeMeta"] = entry.pop("Meta")
    entry["ServiceName"] = own.pop("Service")
    return entry | {f"Service{key}": value for key, value in own.items()}


def node_checks(member: Member) -> list[Json]:
    """Return whether gossip reaches a member, and the result of its own checks."""
    reached = "passing" if member.status is Status.ALIVE else "critical"
    found = [_check(member, "serfHealth", "Serf Health Status", reached)]
    if "health" in member.tags:
        health = health_in(member.tags)
        check = "_node_maintenance" if health == "maint" else "health"
        found.append(_check(member, check, "Health checks of this node", health))
    return found


def service_checks(member: Member, service: Service) -> list[Json]:
    """Return an instance's checks as one, because other nodes know only the worst result."""
    check = f"service:{service.id}"
    title = f"Service '{service.name}' check"
    if service.health == "maint":
        check = f"_service_maintenance:{service.id}"
        title = "Service Maintenance Mode"
    elif len(service.checks) == 1:
        (check,) = service.checks
    elif not service.checks and service.health == "passing":
        return []
    own = {"ServiceID": service.id, "ServiceName": service.name, "ServiceTags": tuple(service.tags)}
    return [_check(member, check, title, service.health) | own]


def _check(member: Member, check: str, title: str, health: str) -> Json:
    return {
        "Node": member.name,
        "CheckID": check,
        "Name": title,
        "Status": health if health in ("passing", "warning") else "critical",
        "Notes": "",
        "Output": "",
        "ServiceID": "",
        "ServiceName": "",
        "ServiceTags": (),
    }

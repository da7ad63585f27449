"""Members as targets of Prometheus, for files and for HTTP."""

import re
from collections.abc import Iterable

from serfd.base.address import ports_in
from serfd.base.text import readable
from serfd.events import SERVICES_TAG, Instance, Member

_PREFIX = "__meta_serf_"
_NO_LABEL = re.compile("[^a-zA-Z0-9_]")


def prometheus_group(
    member: Member, *, port: int | None = None, port_tag: str = ""
) -> dict[str, object]:
    """Return a member's targets and labels, as Prometheus expects a group of targets.

    Args:
        member: the member.
        port: the port of its target; None: a member without `port_tag` has none.
        port_tag: a tag with the member's own port, or several separated by commas.

    Raises ValueError if the member has no valid address or port.
    """
    if len(member.addr) not in (4, 16):
        raise ValueError("it has an invalid address")
    host = f"[{member.ip}]" if ":" in member.ip else member.ip
    targets = [f"{host}:{number}" for number in _ports(member, port, port_tag)]
    return {"targets": targets, "labels": _labels(member)}


def prometheus_instances(instances: Iterable[Instance]) -> list[dict[str, object]]:
    """Return a group of targets for each instance that has a port and is not in maintenance.

    An instance whose container has ended is left out if another one has its address.
    """
    groups: list[dict[str, object]] = []
    instances = list(instances)
    in_use = {instance.address for instance in instances if not instance.service.has_ended}
    for instance in instances:
        service = instance.service
        if service.health == "maint" or (service.has_ended and instance.address in in_use):
            continue
        if service.port and len(instance.member.addr) in (4, 16):
            own = {"": service.name, "_id": service.id, "_tags": f",{','.join(service.tags)},"}
            own |= {
                f"_meta_{_NO_LABEL.sub('_', key)}": value for key, value in service.meta.items()
            }
            labels = {f"{_PREFIX}service{key}": readable(value) for key, value in own.items()}
            labels |= _labels(instance.member)
            groups.append({"targets": [readable(instance.address)], "labels": labels})
    return groups


def _ports(member: Member, port: int | None, port_tag: str) -> list[int]:
    text = member.tags.get(port_tag) if port_tag else None
    if text is None:
        if port is None:
            raise ValueError(f"it has no tag {port_tag!r}")
        return [port]
    ports = ports_in(text)
    if not ports:
        raise ValueError(f"its tag {port_tag!r} is {text!r}, expected a port")
    return ports


def _labels(member: Member) -> dict[str, str]:
    """Return a member's labels. If two tags become the same label, the first by name wins."""
    found = {
        f"{_PREFIX}name": readable(member.name),
        f"{_PREFIX}ip": member.ip,
        f"{_PREFIX}status": member.status.text,
    }
    for tag, value in sorted(member.tags.items()):
        if tag != SERVICES_TAG:
            found.setdefault(f"{_PREFIX}tag_{_NO_LABEL.sub('_', tag)}", readable(value))
    return found

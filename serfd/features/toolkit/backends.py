"""`Backends`: instances of a service in a form that no load balancer refuses.

The plugins that generate a load balancer's configuration use it while they render the file.
"""

from collections.abc import Sequence
from typing import NamedTuple

from serfd.base.address import is_port
from serfd.events import Instance
from serfd.features.toolkit.host_names import HostNames, is_reachable_ip

WEIGHT_MAX = 256
"""The highest weight of a backend, which is HAProxy's; higher ones are scaled down together."""


class Backend(NamedTuple):
    """Where a load balancer reaches an instance."""

    instance: Instance
    ip: str
    port: int
    weight: int
    """From 1 to 256."""

    @property
    def address(self) -> str:
        """`10.0.0.7:8080`, `[fd00::7]:8080`."""
        return f"[{self.ip}]:{self.port}" if ":" in self.ip else f"{self.ip}:{self.port}"


class Backends:
    """Turns instances into backends, for the renderings of one file."""

    def __init__(self, names: HostNames | None = None) -> None:
        self._names = names or HostNames()
        self.left_out: set[str] = set()
        """A sentence for each instance that the current or last rendering could not use."""

    def begin(self) -> None:
        """Call this when a rendering begins."""
        self._names.begin()
        self.left_out = set()

    def of(self, instances: Sequence[Instance], default_port: int = 0) -> list[Backend]:
        """Return those of the instances that can be reached. Blocks for up to a second.

        With `default_port`, an instance without a port has that of its member's tag `port`, or else
        the default. But if any instance has a port, one that its member announces without a port
        is left out; only those that a rule derives from a member's tags then get one in this way.
        """
        hosts = [listed.host for listed in instances]
        looked_up = self._names.addresses(host for host in hosts if not is_reachable_ip(host))
        has_ports = any(listed.service.port for listed in instances)
        found = []
        for instance, host in zip(instances, hosts, strict=True):
            ip = looked_up.get(host, host)
            port = instance.service.port
            if default_port and not port and not (has_ports and _is_declared(instance)):
                text = instance.member.tags.get("port", str(default_port))
                port = int(text) if is_port(text) else 0
            if ip and port:
                found.append(Backend(instance, ip, port, instance.weight))
            else:
                why = f"{host!r} does not resolve" if port else "it has no port"
                self.left_out.add(f"{instance.service.id!r} on {instance.member.name!r}: {why}")
        return _weighted(found)

    @property
    def _lacks_answers(self) -> bool:
        """Whether the last rendering has left out a name for which no name server has answered."""
        return self._names.lacks_answers

    def refresh(self) -> bool:
        """Call this every few seconds; it returns whether an address in the file has changed."""
        return self._names.refresh()


def _is_declared(instance: Instance) -> bool:
    """Whether the member announces the instance itself, so that no rule for tags implies it."""
    return instance.service in instance.member.services


def _weighted(backends: list[Backend]) -> list[Backend]:
    """Scale the weights. As in DNS, one with the weight 0 is used only if there is no other."""
    highest = max((backend.weight for backend in backends), default=0)
    if not highest:
        return [backend._replace(weight=1) for backend in backends]
    used = [backend for backend in backends if backend.weight]
    if highest <= WEIGHT_MAX:
        return used
    scale = WEIGHT_MAX / highest
    return [backend._replace(weight=max(1, round(backend.weight * scale))) for backend in used]

"""`Ports`: where other hosts reach the ports of a container."""

import re
from collections.abc import Mapping
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from .engine import EVERYWHERE, Binding, Container
from .label_values import LabelError

NO_PORT = "none"
"""The value of `serfd.port` for an instance that accepts no connections, such as a worker."""

_PORT = re.compile("([1-9][0-9]{0,4})(?:/(tcp|udp|sctp))?")


class Endpoint(NamedTuple):
    """Where the host accepts connections for a container."""

    ip: str
    port: int
    """0, with an empty `protocol`, for an instance without a port."""
    protocol: str
    announced_port: int
    """The instance's port in the catalog. It differs from `port` if the instance is announced at
    the container's own address."""

    def __str__(self) -> str:
        return f"[{self.ip}]:{self.port}" if ":" in self.ip else f"{self.ip}:{self.port}"


class Ports:
    """The ports of one container, each named like `80/tcp`."""

    def __init__(
        self, container: Container, running: Mapping[str, Container], node_ip: str
    ) -> None:
        """`running` finds a container that shares its network."""
        self._node_ip = node_ip
        # With the network mode `container:ID`, the addresses and published ports are those of that
        # other container, the `owner`.
        kind, _, other = container.network.partition(":")
        owner = running.get(other, container) if kind == "container" else container
        self._is_on_host = owner.network == "host"
        self._is_in_swarm = container.is_swarm_task
        self._own_addresses = owner.addresses
        self._exposed = container.exposed
        self._published = owner.published
        found = container.exposed if self._is_on_host else self._published
        self.known = sorted(filter(_PORT.fullmatch, found), key=lambda port: _parsed("", port))
        """The ports that are published; in the host's network, the ports that are exposed."""
        self.numbers = sorted({_parsed("", port)[0] for port in self.known})
        """The numbers of the ports in `known`, without their protocols."""

    def only(self, label: str) -> str:
        """Return the container's only port; `label` is the one that would choose among several."""
        if len(self.numbers) == 1:
            return str(self.numbers[0])
        if self.numbers:
            listed = ", ".join(map(str, self.numbers))
            raise LabelError(f"it has the ports {listed}: choose one with the label {label}")
        hint = f"; if it needs none, set {label}={NO_PORT}"
        if self._is_on_host:
            why = f"it is in the host's network: name its port with the label {label}"
            raise LabelError(why + hint)
        raise LabelError(f"it publishes no port{self._why_none()}{hint}")

    def nowhere(self) -> Endpoint:
        """Return the endpoint of an instance without a port, which has this node's address."""
        return Endpoint(self._node_ip, 0, "", 0)

    def inner(self, port: str) -> str:
        """Return the port that is published as `port`, unless the container has `port` itself."""
        # For a container that publishes its port 80 as the host's 8080, "8080" gives "80".
        number, _, protocol = port.partition("/")
        suffix = f"/{protocol or 'tcp'}"
        if number + suffix in (*self._exposed, *self._published):
            return port
        for inner in self.known:
            outer = {str(binding.port) for binding in self._published.get(inner, ())}
            if inner.endswith(suffix) and number in outer:
                return inner if protocol else inner.removesuffix(suffix)
        return port

    def endpoint(self, label: str, port: str, *, address: str = "") -> Endpoint:
        """Return where a port of the container is reached. Raises LabelError, which names `label`.

        If the instance is announced at an `address` of its own, the port need not be published.
        """
        number, protocol = _parsed(label, port)
        for transport in [protocol] if protocol else ["tcp", "udp", "sctp"]:
            if bindings := self._published.get(f"{number}/{transport}"):
                best = min(bindings, key=self._preference)
                why = "" if address else self._why_unreachable(best)
                if why:
                    raise LabelError(f"port {number} is published only {why}")
                ip = self._node_ip if best.ip in EVERYWHERE else best.ip
                is_direct = address in self._own_addresses
                return Endpoint(ip, best.port, transport, number if is_direct else best.port)
        if self._is_on_host or address:
            ip = self._node_ip if self._is_on_host else address
            return Endpoint(ip, number, protocol or "tcp", number)
        why = f"{label} is {port!r}, but the container does not publish that port"
        inner = self.inner(port)
        if inner != port:
            why += f": name the port in the container, {inner}"
        raise LabelError(why + self._why_none())

    def _why_none(self) -> str:
        if self._published:
            return ""
        if self._is_in_swarm:
            return " (in a swarm, only ports with mode=host count)"
        return " (a macvlan or internal network publishes none)"

    def _why_unreachable(self, binding: Binding) -> str:
        ip = binding.ip
        if ip in EVERYWHERE:
            if self._is_other_family(binding):
                return f"at {ip}, but this node's address is {self._node_ip}"
            return ""
        # Only this host reaches the gateway of an engine's bridge, unless the node's own address is
        # in that subnet: then it is the LAN.
        is_private = _is_loopback(ip) or (
            bool(binding.bridge_subnet) and not _is_within(self._node_ip, binding.bridge_subnet)
        )
        return f"at {ip}, for this host" if is_private and not _is_loopback(self._node_ip) else ""

    def _is_other_family(self, binding: Binding) -> bool:
        return bool(binding.ip) and (":" in binding.ip) != (":" in self._node_ip)

    def _preference(self, binding: Binding) -> tuple[bool, ...]:
        """Rank a binding, the best lowest. Docker may bind another port for IPv6 than for IPv4."""
        is_elsewhere = binding.ip != self._node_ip and binding.ip not in EVERYWHERE
        return (
            bool(self._why_unreachable(binding)),
            _is_loopback(binding.ip),
            self._is_other_family(binding),
            is_elsewhere,
        )


def _parsed(label: str, port: str) -> tuple[int, str]:
    # An empty `label` marks a port from the engine, whose range is not checked.
    found = _PORT.fullmatch(port)
    if found is None or (label and int(found[1]) > 65_535):
        raise LabelError(f"{label} is {port[:40]!r}, expected a port like '80' or '53/udp'")
    return int(found[1]), found[2] or ""


def _is_within(ip: str, subnet: str) -> bool:
    try:
        return ip_address(ip) in ip_network(subnet, strict=False)
    except ValueError:
        return False


def _is_loopback(ip: str) -> bool:
    try:
        return ip_address(ip).is_loopback
    except ValueError:
        return False

"""`Ports`: where other hosts reach the ports of a container."""

import re
from collections.abc import Mapping
from ipaddress import ip_address
from typing import NamedTuple

from .engine import Binding, Container

_PORT = re.compile("([1-9][0-9]{0,4})(?:/(tcp|udp|sctp))?")


class LabelError(ValueError):
    """A container's labels cannot be used. The message never shows the value of a variable."""


class Endpoint(NamedTuple):
    """Where the host accepts connections for a container."""

    ip: str
    port: int
    protocol: str

    def __str__(self) -> str:
        return f"[{self.ip}]:{self.port}" if ":" in self.ip else f"{self.ip}:{self.port}"


class Ports:
    """The ports of one container, each named like `80/tcp`."""

    def __init__(self, container: Container, running: Mapping[str, Container], node: str) -> None:
        """`node` is this node's IP address."""
        self._node = node
        kind, _, other = container.network.partition(":")
        owner = running.get(other, container) if kind == "container" else container
        self._is_on_host = owner.network == "host"
        self._published = container.published or owner.published
        found = container.exposed if self._is_on_host else self._published
        self.known = sorted(filter(_PORT.fullmatch, found), key=lambda each: _parsed("", each))
        """Those that are published; in the host's network, those that are exposed."""

    def only(self, label: str) -> str:
        """Return the container's only port; `label` is the one that would choose among several."""
        numbers = sorted({_parsed("", each)[0] for each in self.known})
        if len(numbers) == 1:
            return str(numbers[0])
        if numbers:
            listed = ", ".join(map(str, numbers))
            raise LabelError(f"it has the ports {listed}: choose one with the label {label}")
        if self._is_on_host:
            raise LabelError(f"it is in the host's network: name its port with the label {label}")
        raise LabelError("it publishes no port")

    def endpoint(self, label: str, port: str, *, address: str = "") -> Endpoint:
        """Return where a port is reached; with an `address`, it need not be published."""
        number, protocol = _parsed(label, port)
        for each in [protocol] if protocol else ["tcp", "udp", "sctp"]:
            if bindings := self._published.get(f"{number}/{each}"):
                best = min(bindings, key=self._preference)
                ip = self._node if _is_everywhere(best.ip) else best.ip
                if not address and _is_loopback(ip) and not _is_loopback(self._node):
                    raise LabelError(f"port {number} is published only at {ip}, for this host")
                return Endpoint(ip, best.port, each)
        if self._is_on_host:
            return Endpoint(self._node, number, protocol or "tcp")
        if address:
            return Endpoint(address, number, protocol or "tcp")
        raise LabelError(f"{label} is {port!r}, but the container does not publish that port")

    def _preference(self, binding: Binding) -> tuple[bool, bool, bool]:
        """Docker may choose another port for IPv6 than for IPv4."""
        is_other_family = bool(binding.ip) and (":" in binding.ip) != (":" in self._node)
        is_elsewhere = binding.ip != self._node and not _is_everywhere(binding.ip)
        return _is_loopback(binding.ip), is_other_family, is_elsewhere


def _parsed(label: str, port: str) -> tuple[int, str]:
    found = _PORT.fullmatch(port)
    if found is None or (label and int(found[1]) > 65_535):
        raise LabelError(f"{label} is {port[:40]!r}, expected a port like '80' or '53/udp'")
    return int(found[1]), found[2] or ""


def _is_everywhere(ip: str) -> bool:
    return ip in ("", "0.0.0.0", "::")


def _is_loopback(ip: str) -> bool:
    try:
        return ip_address(ip).is_loopback
    except ValueError:
        return False

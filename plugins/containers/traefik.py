"""Traefik's labels, as the tags that its provider for Consul's catalog reads."""

import re
from collections.abc import Mapping

from .label_values import printable, unquoted
from .ports import Ports

_PORT_LABEL = re.compile(
    r"traefik\.(http|tcp|udp)\.services\.[^.]+\.loadbalancer\.server\.port", re.IGNORECASE
)


def routed_ports(labels: Mapping[str, str], ports: Ports) -> list[str]:
    """Return the container's ports to which Traefik is told to connect; those for HTTP first."""
    found = (_inner_port(label, labels[label], ports) for label in sorted(labels, key=str.lower))
    return [port for port in dict.fromkeys(found) if port]


def default_port(labels: Mapping[str, str], ports: Ports) -> str:
    """Return the port of an instance that names none; empty if these labels do not decide it.

    That is the first port to which Traefik is told to connect. But if the labels name several and
    the container has only one, they do not decide, and the caller uses the container's port.
    """
    routed = routed_ports(labels, ports)
    return routed[0] if len(routed) == 1 or (routed and len(ports.numbers) != 1) else ""


def tags_for_traefik(labels: Mapping[str, str], ports: Ports, address: str) -> list[str]:
    """Return a tag `LABEL=VALUE` for each of Traefik's labels.

    If the instance has an `address` of its own, its ports need not be published on the host.
    """
    tags = []
    for label in sorted(labels):
        if not label.lower().startswith("traefik."):
            continue
        # Long rules are often written on several lines of a Compose file.
        value = " ".join(labels[label].strip().splitlines())
        if port := _inner_port(label, value, ports):
            # The label names the port in the container, but Traefik connects to the host.
            value = str(ports.endpoint(label, port, address=address).announced_port)
        tags.append(f"{label}={printable(label, value)}")
    return tags


def _inner_port(label: str, value: str, ports: Ports) -> str:
    """Return the port inside the container that a label names; empty if it is no port label.

    Most labels name that port directly. Those for traefik-kop, with which Traefik connects from
    another host, name the published port, which is translated back here.
    """
    found = _PORT_LABEL.fullmatch(label)
    if found is None:
        return ""
    port = unquoted(value)
    return ports.inner(f"{port}/udp" if found[1].lower() == "udp" else port)

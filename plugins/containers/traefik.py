"""Traefik's labels, as the tags that its provider for Consul's catalog reads."""

import re
from collections.abc import Mapping

from .labels import printable
from .ports import Ports

_PORT_LABEL = re.compile(
    r"traefik\.(http|tcp|udp)\.services\.[^.]+\.loadbalancer\.server\.port", re.IGNORECASE
)


def port_for_traefik(labels: Mapping[str, str]) -> str:
    """Return the container's port to which Traefik is told to connect; empty unless it is one."""
    found = {_inner_port(label, value) for label, value in labels.items()} - {""}
    return found.pop() if len(found) == 1 else ""


def tags_for_traefik(labels: Mapping[str, str], ports: Ports, address: str) -> list[str]:
    """Return a tag `LABEL=VALUE` for each of Traefik's labels."""
    tags = []
    for label in sorted(labels):
        if not label.lower().startswith("traefik."):
            continue
        # Long rules are often written on several lines of a Compose file.
        value = " ".join(labels[label].strip().splitlines())
        if port := _inner_port(label, value):
            # The label names the port in the container, but Traefik connects to the host.
            value = str(ports.endpoint(label, port, address=address).port)
        tags.append(f"{label}={printable(label, value)}")
    return tags


def _inner_port(label: str, value: str) -> str:
    if (found := _PORT_LABEL.fullmatch(label)) is None:
        return ""
    return f"{value.strip()}/udp" if found[1].lower() == "udp" else value.strip()

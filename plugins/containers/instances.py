"""Works out which service instances the containers of this host offer."""

from collections.abc import Collection, Mapping
from functools import partial
from typing import Any, NamedTuple

from serfd.hooks import ProvidedInstance

from .crashes import Crash
from .engine import Container
from .label_values import LabelError
from .labels import Declared, declared_by_labels
from .ports import Endpoint, Ports
from .registrator import declared_for_registrator
from .traefik import routed_ports, tags_for_traefik


class Offer(NamedTuple):
    """A service instance that a container declares, with the container's crash, if any."""

    container: Container
    endpoint: Endpoint
    table: Mapping[str, Any]
    """The instance's settings, with the keys of [services.ID]."""
    crash: Crash | None

    def provided(self, *, check_port: bool) -> ProvidedInstance:
        """Return this service instance in the form that `registry.provide` takes.

        With `check_port`, an instance without a check gets one of its TCP port. That is needed
        while the engine does not answer, because its containers may have ended with it.
        """
        table = self.table
        health = self.container.health
        # The instance keeps its maintenance while its container restarts, and is announced again
        # right after a restart of serfd.
        lasting = partial(
            ProvidedInstance,
            keeps_maintenance=True,
            outlasts_restart=True,
            identity=self.container.id,
        )
        if self.crash is not None:  # its port may be another program's by now, so it has no check
            unchecked = {key: table[key] for key in table if key != "check"}
            return lasting(unchecked, "critical", self.crash.reason, has_ended=True)
        # An endpoint at the container's own address gets no check, because a host cannot reach its
        # own containers in a macvlan network.
        is_direct = self.endpoint.ip in self.container.addresses
        if (
            check_port
            and "check" not in table
            and self.endpoint.protocol == "tcp"
            and not is_direct
        ):
            check = {"tcp": str(self.endpoint), "interval": "5s", "status": "passing"}
            table = {**table, "check": check}
        if not health:
            return lasting(table)
        note = f"the container is {health}"
        return lasting(table, "passing" if health == "healthy" else "critical", note)


def offers_of(
    containers: Mapping[str, Container],
    node_ip: str,
    *,
    serving: Collection[str],
    crashes: Mapping[str, Crash],
    registrator: bool,
) -> tuple[dict[str, Offer], dict[str, str]]:
    """Return the containers' service instances by id, and their faults by container name.

    Only the containers with an id in `serving` or `crashes` have instances or faults. Of two
    containers that declare the same id, the one that comes first in `containers` keeps it. A
    crashed container gives it up silently, because it has been replaced.
    """
    offers: dict[str, Offer] = {}
    faults = {}
    # Crashed containers come last, so that their replacements get the ids.
    for container in sorted(containers.values(), key=lambda candidate: candidate.id in crashes):
        crash = crashes.get(container.id)
        if crash is None and container.id not in serving:
            continue
        try:
            own: dict[str, Offer] = {}
            ports = Ports(container, containers, node_ip)
            for declared in _declared(container, ports, registrator=registrator):
                if crash is not None and declared.id in offers:
                    continue
                other = offers.get(declared.id) or own.get(declared.id)
                if other is not None:
                    raise LabelError(f"the id {declared.id!r} is taken by {other.container.name!r}")
                own[declared.id] = Offer(
                    container, declared.endpoint, _completed(declared, node_ip), crash
                )
            offers |= own
        except LabelError as error:
            if crash is None:
                faults[container.name] = str(error)
            elif crash.is_certain:
                faults[container.name] = f"{error}; {crash.reason}"
    return offers, faults


def _declared(container: Container, ports: Ports, *, registrator: bool) -> list[Declared]:
    """Return the instances that serfd's labels declare, or else those of registrator."""
    is_one_off = container.labels.get("com.docker.compose.oneoff") == "True"
    if is_one_off and not (container.published and container.is_running):
        return []  # `docker compose run` copies a service's labels, but not its ports
    declared = declared_by_labels(container, ports)
    if declared is None:
        declared = declared_for_registrator(container, ports) if registrator else []
    if declared:
        # Only one instance gets Traefik's labels, or Traefik would send requests to the others too.
        # If the labels name exactly one port, that is its instance; else the first one with a port.
        first = next((instance for instance in declared if instance.endpoint.port), declared[0])
        address = first.table.get("address", "")
        tags = tags_for_traefik(container.labels, ports, address)
        named = routed_ports(container.labels, ports)
        routed = ports.endpoint("its port", named[0], address=address) if len(named) == 1 else None
        chosen = next((instance for instance in declared if instance.endpoint == routed), first)
        chosen.table["tags"] += tags
    return declared


def _completed(declared: Declared, node_ip: str) -> Mapping[str, Any]:
    """Return an instance's settings, with its endpoint's port and address as defaults."""
    ip = declared.endpoint.ip
    port = declared.endpoint.announced_port
    return {"port": port, "address": "" if ip == node_ip else ip, **declared.table}

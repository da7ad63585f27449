"""From running containers to the instances that they offer."""

from collections.abc import Collection, Mapping
from functools import partial
from typing import Any, NamedTuple

from serfd.hooks import ProvidedInstance

from .engine import Container
from .labels import Declared, declared_by_labels
from .ports import Endpoint, Ports
from .registrator import declared_for_registrator
from .traefik import routed_ports, tags_for_traefik
from .values import LabelError


class Offer(NamedTuple):
    """An instance of a container."""

    container: Container
    endpoint: Endpoint
    table: Mapping[str, Any]

    def provided(self, *, check_port: bool) -> ProvidedInstance:
        """Return it for the registry; with `check_port`, it gets a check if it has none.

        That is for an engine that does not answer: its containers may have ended with it, or not.
        """
        table, health = self.table, self.container.health
        # A host cannot reach its own containers in a macvlan network.
        is_direct = self.endpoint.ip in self.container.addresses
        if (
            check_port
            and "check" not in table
            and self.endpoint.protocol == "tcp"
            and not is_direct
        ):
            check = {"tcp": str(self.endpoint), "interval": "5s", "status": "passing"}
            table = {**table, "check": check}
        lasting = partial(
            ProvidedInstance, keeps_maintenance=True, outlasts_restart=True,
            identity=self.container.id,
        )  # fmt: skip
        if not health:
            return lasting(table)
        note = f"the container is {health}"
        return lasting(table, "passing" if health == "healthy" else "critical", note)


def offers_of(
    running: Mapping[str, Container], node: str, *, stopping: Collection[str], registrator: bool
) -> tuple[dict[str, Offer], dict[str, str]]:
    """Return the instances by id, and by name what is wrong with the containers that have none.

    `node` is this node's IP address. Of two containers that declare the same id, the one that comes
    first in `running` keeps it. Those with an id in `stopping` have neither instances nor faults.
    """
    offers: dict[str, Offer] = {}
    faults = {}
    for container in running.values():
        if container.id in stopping:
            continue
        try:
            own: dict[str, Offer] = {}
            ports = Ports(container, running, node)
            for each in _declared(container, ports, registrator=registrator):
                if (other := offers.get(each.id) or own.get(each.id)) is not None:
                    raise LabelError(f"the id {each.id!r} is taken by {other.container.name!r}")
                own[each.id] = Offer(container, each.endpoint, _completed(each, node))
            offers |= own
        except LabelError as error:
            faults[container.name] = str(error)
    return offers, faults


def _declared(container: Container, ports: Ports, *, registrator: bool) -> list[Declared]:
    if container.labels.get("com.docker.compose.oneoff") == "True" and not container.published:
        return []  # `docker compose run` copies a service's labels, but not its ports
    declared = declared_by_labels(container, ports)
    if declared is None:
        declared = declared_for_registrator(container, ports) if registrator else []
    if declared:
        # Only one instance gets Traefik's labels, or it would send requests to the others too.
        address = declared[0].table.get("address", "")
        tags = tags_for_traefik(container.labels, ports, address)
        named = routed_ports(container.labels, ports)
        routed = ports.endpoint("its port", named[0], address=address) if len(named) == 1 else None
        chosen = next((each for each in declared if each.endpoint == routed), declared[0])
        chosen.table["tags"] += tags
    return declared


def _completed(declared: Declared, node: str) -> Mapping[str, Any]:
    ip, port = declared.endpoint.ip, declared.endpoint.announced_port
    return {"port": port, "address": "" if ip == node else ip, **declared.table}

"""`OwnInstances`: this node's instances as the catalog has them."""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from serfd.agent.services.definitions import Definitions
from serfd.agent.services.node_health import MAINTENANCE
from serfd.checks.verdict import Health
from serfd.events import Service


class OwnInstances:
    """Immutable. An instance that has not changed stays the same object, which compares fast."""

    def __init__(self, defined: Definitions, before: "OwnInstances | None" = None) -> None:
        self._defined = defined
        self.checks: dict[str, list[str]] = {}
        """The ids of each instance's checks, and of those of `NODE`."""
        for check, each in defined.checks.items():
            self.checks.setdefault(each.instance, []).append(check)
        self.passing = {
            instance: (before and before._unchanged(instance, self)) or self._service(instance)
            for instance in sorted(defined.instances)
        }
        """The instances as if they passed, sorted by id so that equal hosts are equal."""

    def with_health(
        self, statuses: Mapping[str, Health], in_maintenance: Iterable[str]
    ) -> list[Service]:
        """Return the instances with the worst status of their checks, or in maintenance."""
        unwell = [(status, check) for check, status in statuses.items() if status]
        healths = {self._defined.checks[check].instance: it.text for it, check in sorted(unwell)}
        services = self.passing.copy()
        for instance, health in (healths | dict.fromkeys(in_maintenance, MAINTENANCE)).items():
            if instance in services:
                services[instance] = replace(services[instance], health=health)
        return list(services.values())

    def _unchanged(self, instance: str, after: "OwnInstances") -> Service | None:
        is_same = self._defined.instances.get(instance) is after._defined.instances[instance]
        if is_same and self.checks.get(instance) == after.checks.get(instance):
            return self.passing[instance]
        return None

    def _service(self, instance: str) -> Service:
        it = self._defined.instances[instance]
        return Service(
            id=instance, name=it.name, port=it.port, address=it.address, tags=it.tags,
            meta=it.meta, weight=it.weight, warning_weight=it.warning_weight,
            checks=tuple(sorted(self.checks.get(instance, ()))),
        )  # fmt: skip

"""`OwnInstances`: turns this node's `Definitions` into the `Service` values that it announces."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from serfd.config.instance_fields import declared_fields
from serfd.events import Service
from serfd.features.services.checks.verdict import Health
from serfd.features.services.definitions import Definitions, changed_keys
from serfd.features.services.node_health import MAINTENANCE


class OwnInstances(NamedTuple):
    """This node's instances at one moment; a change makes a new `OwnInstances`.

    An instance that has not changed stays the same object, which compares fast.
    """

    defined: Definitions = Definitions()
    checks: Mapping[str, list[str]] = {}
    """The ids of the checks, by instance; those of the whole node have the key "" (`NODE`)."""
    as_if_passing: Mapping[str, Service] = {}
    """Sorted by id, so that equal hosts are equal."""

    def changed_to(self, defined: Definitions) -> OwnInstances:
        """Return the `OwnInstances` for `defined`, rebuilding only the instances that differ."""
        checks = dict(self.checks)
        passing = dict(self.as_if_passing)
        changed = changed_keys(self.defined.checks, defined.checks)
        with_changed_checks = {
            version.checks[check].instance
            for version in (self.defined, defined)
            for check in changed
            if check in version.checks
        }
        for instance in with_changed_checks:
            checks.pop(instance, None)
        for check, (instance, _, _) in defined.checks.items():
            if instance in with_changed_checks:
                checks.setdefault(instance, []).append(check)
        for instance in with_changed_checks.union(
            changed_keys(self.defined.instances, defined.instances)
        ):
            if instance in defined.instances:
                settings = defined.instances[instance]
                ids = tuple(sorted(checks.get(instance, ())))
                passing[instance] = Service(
                    id=instance, name=settings.name, checks=ids, **declared_fields(settings)
                )
            else:
                passing.pop(instance, None)
        return OwnInstances(defined, checks, dict(sorted(passing.items())))

    def with_health(
        self,
        statuses: Mapping[str, Health],
        in_maintenance: Iterable[str],
        ended: Iterable[str] = (),
    ) -> list[Service]:
        """Return the instances with the worst status of their checks, or in maintenance.

        `statuses` is keyed by the ids of checks. `ended` names the instances whose programs have
        ended; they are critical and marked as ended, unless they are in maintenance.
        """
        # Passing is 0, and so false. After sorting, the worst status of an instance comes last, and
        # wins.
        unwell = [(status, check) for check, status in statuses.items() if status]
        healths = {
            self.defined.checks[check].instance: status.text for status, check in sorted(unwell)
        }
        services = dict(self.as_if_passing)
        for instance, health in (healths | dict.fromkeys(in_maintenance, MAINTENANCE)).items():
            if instance in services:
                services[instance] = replace(services[instance], health=health)
        for instance in ended:
            if instance in services and services[instance].health != MAINTENANCE:
                services[instance] = replace(services[instance], health="critical", has_ended=True)
        return list(services.values())

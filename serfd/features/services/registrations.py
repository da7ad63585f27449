"""`Registrations`: which instances and checks this node has, and where each of them comes from."""

import logging
from collections.abc import Callable, Container, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred

from serfd.agent.running_node import RunningNode
from serfd.base.errors import CommandError, ConfigError
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.features.services import last_provisions
from serfd.features.services.definitions import Definitions, validate_path
from serfd.features.services.last_provisions import LastProvisions
from serfd.features.services.own_instances import OwnInstances
from serfd.features.services.provisions import ProvidedInstance, Provisions

_log = logging.getLogger("serfd.services")


@dataclass(eq=False, repr=False)
class Registrations:
    """Unites the instances that the configuration declares, programs register and plugins provide.

    An id belongs to one of these three sources, and the others cannot change it. A method that
    raises an error has changed nothing.
    """

    _node: RunningNode
    _changed: Callable[[], None]

    def __post_init__(self) -> None:
        """`changed` is called after each change of `defined` or of a plugin's own verdicts."""
        self._ip = ""
        """The node's IP address, as the URLs of the checks in `defined` have it."""
        self.configured = Definitions()
        """The instances and checks of the tables [services.ID]."""
        self.registered = Definitions()
        """The instances and checks that programs have registered, which must be stored."""
        self.provisions = Provisions(self._check_room)
        self.defined = Definitions()
        """The instances and checks of all three sources."""
        self.instances = OwnInstances()
        """The instances of `defined`, in the form in which they are announced."""
        self._last_checked_for_room = self.instances
        """Kept because these instances are usually taken next."""
        self.resume(None)  # so nothing is stored until the daemon names a folder

    def resume(self, state_dir: Path | None) -> None:
        """Read what plugins had provided before a restart of serfd. Call `declare` next."""
        path = None if state_dir is None else state_dir / last_provisions.FILE
        self._last_provisions = LastProvisions(self._node, path, self.provisions, self._refresh)

    def stop(self) -> Deferred[Any]:
        """Store the provided instances that outlast a restart; fires when that is done."""
        return self._last_provisions.stop()

    def follow_address(self) -> None:
        """Point the checks that have only a path at the node's address, if that has changed."""
        if self._member_ip() != self._ip:
            self._refresh()

    # The configuration.

    def checked(self, tables: Mapping[str, ServiceSettings]) -> Definitions:
        """Return the definitions of the tables [services.ID]. Raises ConfigError."""
        try:
            configured = Definitions.configured(tables)
            self._check_room(self.registered.yielding_to(configured).together_with(configured))
        except ValueError as error:
            raise ConfigError(str(error)) from None
        except CommandError as error:
            count = len(self.registered.instances)
            others = f" and the {count} registered instances in services.json" if count else ""
            raise ConfigError(f"[services]{others}: {error}") from None
        return configured

    def declare(self, configured: Definitions) -> None:
        """Replace the configuration's instances by those that `checked` has returned."""
        # Programs may have come and gone since `checked`, while a reload waited for its plugins.
        registered = self.registered.yielding_to(configured)
        try:
            self._check_room(registered.together_with(configured))
        except CommandError as error:
            _log.error("[services] is not reloaded, because programs registered more: %s", error)
            return
        self._take(configured, registered)

    # Programs.

    def register(
        self, instance: str, settings: ServiceSettings, *, keep_checks: bool, take_ids: bool
    ) -> None:
        """Add or replace an instance, as `Registry.register` describes."""
        self._change(
            self.registered.with_instance(
                instance, settings, keep_checks=keep_checks, take_ids=take_ids
            )
        )

    def deregister(self, instance: str) -> None:
        """Remove a registered instance and its checks, if it exists."""
        _refuse_configured("instance", {instance}, self.configured.instances)
        self.provisions.refuse_change({instance}, ())
        instances = _without(self.registered.instances, instance)
        self._change(self.registered._replace(instances=instances).yielding_to(self.configured))

    def register_check(self, instance: str, check: ServiceCheck, *, take_ids: bool) -> None:
        """Add or replace a check of an existing instance, or of the node if `instance` is empty."""
        self.provisions.refuse_change({instance}, ())
        validate_path(check.id, check, self.defined.instances.get(instance))
        self._change(self.registered.with_checks([(check.id, instance, check)], take_ids=take_ids))

    def deregister_check(self, check: str) -> None:
        """Remove a registered check, if it exists."""
        _refuse_configured("check", {check}, self.configured.checks)
        self.provisions.refuse_change((), {check})
        self._change(self.registered._replace(checks=_without(self.registered.checks, check)))

    # Plugins.

    def provide(self, plugin: str, instances: Mapping[str, ProvidedInstance]) -> dict[str, str]:
        """Replace all instances of a plugin, and return the reason for each one that is refused."""
        if self.provisions.replace(plugin, instances):
            self._refresh()
        self._last_provisions.provided(plugin)
        return self.provisions.refusals(plugin)

    def keep_providers(self, plugins: Container[str]) -> None:
        """Remove the instances of all plugins but these."""
        for plugin in sorted(self.provisions.plugins()):
            if plugin not in plugins:
                self.provide(plugin, {})

    # Steps.

    def _refresh(self) -> None:
        self._take(self.configured, self.registered)

    def _change(self, registered: Definitions) -> None:
        """Replace the registered definitions; raise CommandError if they clash or do not fit."""
        configured = self.configured
        _refuse_configured("instance", registered.instances, configured.instances)
        _refuse_configured("check", registered.checks, configured.checks)
        self.provisions.refuse_change(registered.instances, registered.checks)
        self._check_room(registered.together_with(configured, self.provisions.definitions))
        self._take(configured, registered)

    def _take(self, configured: Definitions, registered: Definitions) -> None:
        """Make these definitions current, add the provided instances that fit, and notify."""
        for instance in sorted(registered.instances.keys() ^ self.registered.instances.keys()):
            what = "registered" if instance in registered.instances else "deregistered"
            _log.info("instance %r is %s", instance, what)
        self.configured = configured
        self._ip = self._member_ip()
        self.defined = self.provisions.admit(registered.together_with(configured)).with_urls(
            self._ip
        )
        with_urls = {check: self.defined.checks[check] for check in registered.checks}
        self.registered = registered._replace(checks=with_urls)
        self.instances = self._instances_of(self.defined)
        self._changed()

    def _member_ip(self) -> str:
        member = self._node.member(self._node.name)
        return self._ip if member is None else member.ip

    def _check_room(self, wanted: Definitions) -> None:
        self._node.check_services([*self._instances_of(wanted).as_if_passing.values()])

    def _instances_of(self, wanted: Definitions) -> OwnInstances:
        if wanted != self._last_checked_for_room.defined:
            self._last_checked_for_room = self.instances.changed_to(wanted)
        return self._last_checked_for_room


def _without[T](values: Mapping[str, T], key: str) -> dict[str, T]:
    return {k: v for k, v in values.items() if k != key}


def _refuse_configured(kind: str, ids: Iterable[str], configured: Mapping[str, object]) -> None:
    if taken := configured.keys() & ids:
        raise CommandError(f"the {kind} {min(taken)!r} is in serfd's configuration: edit it there")

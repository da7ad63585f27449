"""`Returns`: ends the withdrawals that wait for checks, as soon as those checks pass."""

from collections.abc import Callable

from serfd.agent.services.checks import Checks
from serfd.agent.services.definitions import NODE
from serfd.agent.services.maintenance import Maintenance
from serfd.agent.services.registrations import Registrations
from serfd.agent.services.withdrawals import WHOLE_NODE, Scope, Withdrawal

PROVIDERS_WAIT = 120.0
"""Seconds after serfd's start for which the node's return waits for a plugin's first instances.
After that, a container engine that is broken no longer keeps the node's other services away."""
_HELD = "held"
"""The `step` with which `runner` withdraws a service only until it knows the wanted version."""


class Returns:
    """Decides when an instance, a service or the whole node comes back from maintenance."""

    def __init__(
        self,
        registrations: Registrations,
        checks: Checks,
        maintenance: Maintenance,
        store: Callable[[], None],
    ) -> None:
        """`store` is called after each change of `maintenance`."""
        self._registrations = registrations
        self._checks = checks
        self._maintenance = maintenance
        self._store = store
        self.health_tag_users: list[object] = []
        """One entry for each resource that this node cannot take while it has health=maint."""
        self.may_hold_resources = False
        """Whether a plugin has had a resource, such as a unit or an address, since the start."""
        self.expected_providers: set[str] = set()
        """The plugins whose first instances the node's return waits for."""
        self._ended_before: dict[Scope, tuple[str, set[str]]] = {}
        """The run of the latest deploy of a scope, and the instances that have been ended since
        before it began."""

    def note_withdrawal(self, withdrawal: Withdrawal) -> None:
        """Remember which instances have ended already, if this withdrawal begins a deploy."""
        run, _ = self._ended_before.get(withdrawal.scope, (None, ()))
        if withdrawal.author == "deploy" and withdrawal.service and withdrawal.run != run:
            self._ended_before[withdrawal.scope] = withdrawal.run, self._ended()

    def awaited(self, scope: Scope, *, is_deploy: bool) -> list[str]:
        """Return the instances in a scope that must pass for it to come back, or `NODE`.

        One that has ended, such as a container of a version that crashed, does not keep the others
        away. It does so only if it has ended during the deploy that waits, or if all have ended.
        """
        instances, excused = self._maintenance.withdrawals.instances_in(scope), self._ended()
        if is_deploy:
            excused &= self._ended_before.get(scope, ("", set()))[1]
        return [each for each in instances if each not in excused] or instances

    def deciding(self, instance: str) -> list[str]:
        """Return the ids whose checks must pass for an instance, or `NODE`, to come back.

        The node needs its own checks and those of all instances that do not stay in maintenance,
        and have not ended.
        """
        if instance != NODE:
            return [instance]
        ended = self._ended()
        return [NODE, *(each for each in self._instances_in_service() if each not in ended)]

    def fault(self, instance: str) -> str:
        """Return why an instance, or `NODE`, cannot come back yet; empty if it can."""
        if instance == NODE and self.expected_providers:
            return f"plugin {min(self.expected_providers)} has not provided its instances yet"
        return next(filter(None, map(self._checks.fault, self.deciding(instance))), "")

    def may_wait_as_standby(self, withdrawal: Withdrawal) -> bool:
        """Whether the node is back from a reboot, and its instances may only lack a resource."""
        is_back = withdrawal.author == "shutdown" and withdrawal.is_ending
        is_node_well = withdrawal.scope == WHOLE_NODE and not self._checks.fault(NODE)
        return self.may_hold_resources and is_back and is_node_well

    def review(self) -> None:
        """End each withdrawal that waits for checks which pass now."""
        for _, ended in self._ended_before.values():
            if ended:  # a container that the job has started again is judged like a new one
                ended &= self._ended()
        for withdrawal in self._maintenance.ending():
            instances = self.awaited(withdrawal.scope, is_deploy=False)
            if withdrawal.author == "shutdown" and withdrawal.scope == WHOLE_NODE:
                self._review_shutdown(withdrawal)
            elif instances and not any(map(self.fault, instances)):
                self._maintenance.end(withdrawal)
                self._store()

    def _ended(self) -> set[str]:
        return set(self._registrations.provisions.ended())

    def _is_only_held(self, instance: str) -> bool:
        """Whether only `runner` withdraws an instance, and will end that without a check."""
        covering = self._maintenance.withdrawals.covering(instance)
        return {each.step for each in covering if not each.is_ending} == {_HELD}

    def _instances_in_service(self) -> list[str]:
        """Return the ids of all instances but those that stay in maintenance."""
        authors = self._maintenance.authors
        return [each for each in self._registrations.defined.instances if not authors(each)]

    def _review_shutdown(self, shutdown: Withdrawal) -> None:
        """Once the node's own checks pass, let each instance return by its checks.

        The check of a database may pass only where it is held, so the node must be able to take
        resources before that. It keeps health=maint until an instance shows that the host works,
        for readers that select by tags, unless that tag would keep it from a resource.
        """
        maintenance = self._maintenance
        if self._checks.fault(NODE) or self.expected_providers:
            return
        held = filter(self._is_only_held, self._registrations.defined.instances)
        instances = [*self._instances_in_service(), *held]
        failing = [each for each in instances if self._checks.fault(each)]
        passing = set(instances).difference(failing)
        # One that has ended may yet be started, and so is handed down, but it holds up no other.
        is_ready = self._ended().issuperset(failing) if passing else not failing
        # An instance without a check says nothing about the host. But the standby of a resource may
        # never pass its other checks, and would then keep that instance withdrawn for good.
        if not self.may_hold_resources:
            passing &= self._registrations.instances.checks.keys()
        if is_ready or passing or self.health_tag_users:
            maintenance.hand_down(shutdown, failing)
            self._store()
        elif maintenance.is_drained and not maintenance.authors(NODE):
            maintenance.set_drained(is_drained=False)
            self._store()

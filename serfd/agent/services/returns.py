"""`Returns`: ends the withdrawals that wait for checks, as soon as those checks pass."""

from collections.abc import Callable

from serfd.agent.services.checks import Checks
from serfd.agent.services.definitions import NODE
from serfd.agent.services.maintenance import Maintenance
from serfd.agent.services.registrations import Registrations
from serfd.agent.services.withdrawals import WHOLE_NODE, Withdrawal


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

    def deciding(self, instance: str) -> list[str]:
        """Return the ids whose checks must pass for an instance, or `NODE`, to come back.

        The node needs its own checks and those of all instances that do not stay in maintenance.
        """
        return [NODE, *self._instances_in_service()] if instance == NODE else [instance]

    def fault(self, instance: str) -> str:
        """Return why an instance, or `NODE`, cannot come back yet; empty if it can."""
        return next(filter(None, map(self._checks.fault, self.deciding(instance))), "")

    def may_wait_as_standby(self, withdrawal: Withdrawal) -> bool:
        """Whether the node is back from a reboot, and its instances may only lack a resource."""
        is_back = withdrawal.author == "shutdown" and withdrawal.is_ending
        is_node_well = withdrawal.scope == WHOLE_NODE and not self._checks.fault(NODE)
        return self.may_hold_resources and is_back and is_node_well

    def review(self) -> None:
        """End each withdrawal that waits for checks which pass now."""
        for withdrawal in self._maintenance.ending():
            instances = self._maintenance.withdrawals.instances_in(withdrawal.scope)
            if withdrawal.author == "shutdown" and withdrawal.scope == WHOLE_NODE:
                self._review_shutdown(withdrawal)
            elif instances and not any(map(self.fault, instances)):
                self._maintenance.end(withdrawal)
                self._store()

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
        if self._checks.fault(NODE):
            return
        instances = self._instances_in_service()
        failing = [each for each in instances if self._checks.fault(each)]
        passing = set(instances).difference(failing)
        # An instance without a check says nothing about the host. But the standby of a resource may
        # never pass its other checks, and would then keep that instance withdrawn for good.
        if not self.may_hold_resources:
            passing &= self._registrations.instances.checks.keys()
        if not failing or passing or self.health_tag_users:
            maintenance.hand_down(shutdown, failing)
            self._store()
        elif maintenance.is_drained and not maintenance.authors(NODE):
            maintenance.set_drained(is_drained=False)
            self._store()

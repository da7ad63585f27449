"""`Returns`: ends maintenance as soon as the checks for which it waits pass.

The `Registry` calls `end_ready` after it has updated the statuses of the checks.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import filterfalse
from typing import NamedTuple

from msgspec import Struct

from serfd.features.services.definitions import NODE
from serfd.features.services.maintenance import Maintenance
from serfd.features.services.registrations import Registrations
from serfd.features.services.running_checks import Checks
from serfd.features.services.withdrawals import (
    VERSION_UNKNOWN,
    WHOLE_NODE,
    Scope,
    Withdrawal,
    is_undrained,
    is_until_restart,
)
lazy from serfd.features.services.checks.rounds import Rounds

PROVIDERS_WAIT = 120.0
"""Seconds after serfd's start for which the node's return waits for a plugin's first instances.
After that, a container engine that is broken no longer keeps the node's other services away."""


class _LatestDeploy(NamedTuple):
    run: str
    exited_before: set[str]
    """The instances that had exited before the deploy began, and have not been started since."""


class Returns(Struct, eq=False):
    """Decides when an instance, a service or the whole node comes back from maintenance.

    `store` is called after each change of `maintenance`.
    """

    _registrations: Registrations
    _checks: Checks
    _maintenance: Maintenance
    _store: Callable[[], None]
    health_tag_users: list[object] = []
    """One entry for each resource that this node cannot take while it has health=maint."""
    may_hold_resources: bool = False
    """Whether a plugin has had a resource, such as a unit or an address, since the start."""
    expected_providers: set[str] = set()
    """The plugins whose first instances the node's return waits for."""
    _deploys: dict[Scope, _LatestDeploy] = {}

    def remember_exited_before_deploy(self, withdrawal: Withdrawal) -> None:
        """Remember which instances have exited already, if this withdrawal begins a deploy."""
        latest = self._deploys.get(withdrawal.scope)
        # A deploy renews its withdrawal at each step. Only the first shows the state before it.
        is_new_run = latest is None or latest.run != withdrawal.run
        if withdrawal.author == "deploy" and withdrawal.service and is_new_run:
            self._deploys[withdrawal.scope] = _LatestDeploy(withdrawal.run, self._exited())

    def awaited_in(self, scope: Scope, *, is_deploy: bool) -> list[str]:
        """Return the instances in a scope that must pass for it to come back, or `NODE`.

        An instance that has exited is left out, so that it does not keep the others in maintenance.
        There are two exceptions: it has exited during the deploy that asks (`is_deploy`), or all
        instances in the scope have exited.
        """
        instances = self._maintenance.withdrawals.instances_in(scope)
        excused = self._exited()
        # A deploy whose beginning was not noted, as after a restart of serfd, excuses nothing.
        if is_deploy:
            excused &= self._deploys[scope].exited_before if scope in self._deploys else set()
        return [instance for instance in instances if instance not in excused] or instances

    def checks_that_must_pass(self, instances: Iterable[str]) -> Iterator[tuple["Rounds", str]]:
        """Yield each check that must pass for these instances, or `NODE`, with what runs it."""
        for instance in instances:
            for checked in self._ids_that_must_pass(instance):
                yield from self._checks.of(checked)

    def recheck(self, instances: Iterable[str]) -> None:
        """Run the checks that must pass for these instances now; earlier results do not count."""
        for rounds, check in self.checks_that_must_pass(instances):
            rounds.recheck(check)

    def why_not_ready(self, instance: str) -> str:
        """Return why an instance, or `NODE`, cannot come back yet; empty if it can."""
        if instance == NODE and self.expected_providers:
            return f"plugin {min(self.expected_providers)} has not provided its instances yet"
        return next(filter(None, map(self._checks.fault, self._ids_that_must_pass(instance))), "")

    def may_wait_as_standby(self, withdrawal: Withdrawal) -> bool:
        """Whether the node is back from a reboot, and its instances may only lack a resource."""
        is_back = withdrawal.author == "shutdown" and withdrawal.is_ending
        is_node_well = withdrawal.scope == WHOLE_NODE and not self._checks.fault(NODE)
        return self.may_hold_resources and is_back and is_node_well

    def end_ready(self, reboot_overdue_at: float) -> None:
        """End each withdrawal that waits for checks which pass now."""
        for deploy in self._deploys.values():
            if deploy.exited_before:  # a container that the job restarts is judged like a new one
                deploy.exited_before.intersection_update(self._exited())
        ending = self._maintenance.ending()
        if any(map(is_undrained, ending)):
            self._trust_lasting_reports(reboot_overdue_at)
        for withdrawal in ending:
            # If this is empty, no check can show that the scope works, and the withdrawal stays.
            instances = self.awaited_in(withdrawal.scope, is_deploy=False)
            if withdrawal.author == "shutdown" and withdrawal.scope == WHOLE_NODE:
                self._end_shutdown_if_ready(withdrawal)
            elif instances and not any(map(self.why_not_ready, instances)):
                self._maintenance.end(withdrawal)
                self._store()

    def _ids_that_must_pass(self, instance: str) -> list[str]:
        """Return the ids whose checks must pass for an instance, or `NODE`, to come back.

        The node needs its own checks and those of all instances that do not stay in maintenance,
        and have not exited.
        """
        if instance != NODE:
            return [instance]
        exited = self._exited()
        return [NODE, *(other for other in self._instances_in_service() if other not in exited)]

    def _exited(self) -> set[str]:
        return set(self._registrations.provisions.ended())

    def _only_awaits_version(self, instance: str) -> bool:
        """Whether an instance stays withdrawn only until the node knows the wanted version."""
        covering = self._maintenance.withdrawals.covering(instance)
        steps = {withdrawal.step for withdrawal in covering if not withdrawal.is_ending}
        return steps == {VERSION_UNKNOWN}

    def _instances_in_service(self) -> list[str]:
        return list(filterfalse(self._maintenance.authors, self._registrations.defined.instances))

    def _trust_lasting_reports(self, overdue_at: float) -> None:
        """Let those reports from before a reboot count that are still valid at `overdue_at`.

        Their successors may come too late. Any other report is renewed in time, and could expire
        while its program is still starting. Maintenance that somebody has asked for needs new ones.
        """
        covering = self._maintenance.withdrawals.covering
        for instance in (NODE, *self._registrations.defined.instances):
            withdrawals = covering(instance) + covering(NODE)
            if any(map(is_until_restart, withdrawals)) or not any(map(is_undrained, withdrawals)):
                continue
            for rounds, check in self._checks.of(instance):
                if rounds._has_report_valid_at(check, overdue_at):
                    rounds.recheck(check)

    def _end_shutdown_if_ready(self, shutdown: Withdrawal) -> None:
        """After a reboot, end the whole node's maintenance once the node's own checks pass.

        Each instance that still fails gets a withdrawal of its own, and returns when it passes.

        The node keeps the tag health=maint until a passing instance shows that the host works,
        because some readers select members by that tag. It does not wait for that if the tag would
        keep it from taking a resource: the check of a database may pass only on the member that
        holds it. For the same reason, a node that keeps the tag no longer counts as drained.
        After an `UNDRAINED_SHUTDOWN`, it waits for no instance.
        """
        maintenance = self._maintenance
        if self._checks.fault(NODE) or self.expected_providers:
            return
        # An instance that is held until the node knows of any missed deploy will return without a
        # look at its checks. So it is judged here too, and gets its own withdrawal if it fails.
        unversioned = filter(self._only_awaits_version, self._registrations.defined.instances)
        instances = [*self._instances_in_service(), *unversioned]
        failing = list(filter(self._checks.fault, instances))
        passing = set(instances).difference(failing)
        # The node is ready if nothing fails, or if something passes and only exited instances fail.
        # Those may yet be started, so they get withdrawals of their own too.
        is_ready = self._exited().issuperset(failing) if passing else not failing
        # From here on, `passing` is the evidence that the host works. An instance without a check
        # is none, except on a possible standby of a resource: that may never pass its other checks,
        # and would then keep this instance withdrawn for good.
        if not self.may_hold_resources:
            passing &= self._registrations.instances.checks.keys()
        if is_undrained(shutdown):
            # An instance's part would replace the withdrawal that somebody has asked for.
            asked = filter(is_until_restart, maintenance.withdrawals)
            failing = sorted(set(failing) - {withdrawal.instance for withdrawal in asked})
        if is_undrained(shutdown) or is_ready or passing or self.health_tag_users:
            maintenance.split_among_instances(shutdown, failing)
            self._store()
        elif maintenance.is_drained and not maintenance.authors(NODE):
            # The tag stays, but the node may take resources again, unless another author, such as
            # an operator, has withdrawn it too.
            maintenance.set_drained(is_drained=False)
            self._store()

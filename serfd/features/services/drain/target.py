"""`DrainTarget`: what a drain puts into maintenance, and what keeps it from returning to use."""

from twisted.internet.defer import Deferred

from serfd.base.errors import CommandError
from serfd.events import Instance, health_in
from serfd.features.services.definitions import NODE
from serfd.features.services.drain.context import DrainContext
from serfd.features.services.withdrawals import WHOLE_NODE, Withdrawal


class DrainTarget:
    """The instance, service or node that a drain or a return acts on. Its instances may change.

    An operator names the target, and the return then ends the withdrawals of all authors. Any other
    author, such as a deploy, passes its `Withdrawal`. Its return ends only that withdrawal, and
    does not wait for instances that other authors keep withdrawn.
    """

    def __init__(self, context: DrainContext, subject: str | Withdrawal) -> None:
        """`subject` is an instance's id, a service's name, empty for the node, or a `Withdrawal`.

        Raises LookupError for an unknown instance.
        """
        self._context = context
        self._registry = registry = context.registry
        self.own_withdrawal = subject if isinstance(subject, Withdrawal) else None
        """None if an operator has named the target."""
        if isinstance(subject, Withdrawal):
            registry.check_withdrawal(subject)
            self.scope = subject.scope
        else:
            self.scope = registry.scope_of(subject)
        kind = "the service " if self.scope.service else ""
        self.description = f"{kind}{self.scope.name!r}" if self.scope.name else "this node"

    def instances(self) -> list[Instance]:
        """Return the target's instances as this node announces them."""
        return self._context.own(self.scope)

    def is_broken(self) -> bool:
        """Whether the target's instances fail their checks already, so that they serve nobody.

        A drain then need not wait for a reader that keeps listing them for lack of better ones.
        """
        healths = {instance.health for instance in self.instances()}
        # A whole service also counts as broken if some or all of its instances are withdrawn
        # already, or if it has none.
        return healths <= {"critical", "maint"} if self.scope.service else healths == {"critical"}

    def ids_to_confirm(self, *, is_withdrawn: bool) -> list[str]:
        """Return the ids of the instances whose change readers must confirm, or `NODE`."""
        if is_withdrawn:
            # Readers may still list an instance that went a moment ago. So with none left they are
            # asked all the same, under the name of the scope.
            return self._ids() or [self.scope.name]
        return [instance for instance in self._ids() if not self._other_authors(instance)]

    # Withdrawing.

    def check_withdrawn(self) -> None:
        """Raise CommandError if somebody has ended the maintenance of a drained instance."""
        if not all(map(self._registry.authors, self._ids())):
            raise CommandError(f"the maintenance of {self.description} was ended meanwhile")

    # Returning.

    def release(self) -> Deferred[None]:
        """End the target's maintenance at once; fires when the change is stored on disk."""
        if self.own_withdrawal is not None:
            return self._registry.release(self.own_withdrawal)
        return self._registry.set_maintenance(self.scope.name, enable=False)

    def ids_that_must_pass(self) -> list[str]:
        """Return the ids of the instances whose checks must pass before the target returns.

        A deploy leaves out the instances that an operator has withdrawn too: they stay withdrawn
        anyway, and the operator may have stopped them.
        """
        is_deploy = self.own_withdrawal is not None and self.own_withdrawal.author == "deploy"
        awaited = self._registry.returns.awaited_in(self.scope, is_deploy=is_deploy)
        return [instance for instance in awaited if "operator" not in self._other_authors(instance)]

    def why_checks_fail(self) -> str:
        """Return why the target's checks do not pass, or an empty string if they do.

        Raises CommandError if the target is an instance that has been removed.
        """
        if not self._ids():
            if self.scope.service:
                return f"there is no instance of {self.scope.service}"
            # The instance does not exist now. If it still has a withdrawal, it is expected back,
            # like a stopped container. Otherwise its withdrawal has ended with it.
            if all(withdrawal.scope != self.scope for withdrawal in self._registry.withdrawals()):
                raise CommandError(f"the instance {self.description} was removed meanwhile")
            return "its plugin has not provided it yet"
        faults = map(self._registry.returns.why_not_ready, self.ids_that_must_pass())
        return next(filter(None, faults), "")

    def why_unusable(self) -> str:
        """Return why readers would not use the target's instances now, or an empty string.

        Raises CommandError if the target has been removed or withdrawn again during its return.
        """
        fault = self.why_checks_fail()
        registry = self._registry
        ids = self.ids_to_confirm(is_withdrawn=False)
        # Ending withdrawals have no authors here, so this one must be new.
        if any(map(registry.authors, ids)):
            raise CommandError(f"the maintenance of {self.description} was begun again meanwhile")
        # Without `ids`, other authors keep everything withdrawn: readers have nothing to see.
        if fault or not ids:
            return fault
        withdrawn = registry.maintenance()
        if self.scope != WHOLE_NODE and NODE in withdrawn:
            return "the whole node is in maintenance"
        if health_in(self._context.node.tags) == "critical":
            return "the checks of the whole node do not pass"
        # The checks pass, but readers go by what this node announces, which can lag behind. An
        # instance whose program has ended, or that stays withdrawn, is not waited for.
        is_late = any(
            not (
                instance.is_healthy
                or instance.service.has_ended
                or instance.service.id in withdrawn
            )
            for instance in self.instances()
        )
        if is_late or any(map(registry.is_ending, ids)):
            return "its health is not announced yet"
        return ""

    def maintenance_note(self, *, has_begun: bool = True) -> str:
        """Return a sentence for the end of an error message: whether maintenance is on now.

        `has_begun` says whether the drain had withdrawn anything before the error. The sentence is
        empty if a deploy or another plugin has asked for the drain, because that decides for
        itself whether maintenance stays on.
        """
        if self.own_withdrawal is not None:
            return ""
        if not has_begun:
            return ". Maintenance has not begun"
        registry = self._registry
        ids = self._ids()
        # Without an instance to look at, the withdrawals of the scope itself must tell.
        is_ending = any(
            withdrawal.is_ending
            for withdrawal in registry.withdrawals()
            if withdrawal.scope == self.scope
        )
        if any(map(registry.is_ending, ids)) if ids else is_ending:
            return ". Maintenance will end when the checks pass"
        is_on = not ids or any(map(registry.authors, ids))
        return ". Maintenance stays on" if is_on else ". Maintenance has ended"

    def _ids(self) -> list[str]:
        return self._registry.instances_in(self.scope)

    def _other_authors(self, instance: str) -> set[str]:
        """Return who has withdrawn `instance` or the node, besides this target's own author.

        An operator's return ends the withdrawals of all authors, so for that there are no others.
        """
        if self.own_withdrawal is None:
            return set()
        authors = self._registry.authors(instance) | self._registry.authors(NODE)
        return authors - {self.own_withdrawal.author}

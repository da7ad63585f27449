"""`DrainTarget`: what one drain or return withdraws, and what stands in the way of its return."""

from twisted.internet.defer import Deferred

from serfd.agent.drain.context import DrainContext
from serfd.agent.services.definitions import NODE
from serfd.agent.services.node_health import TAG
from serfd.agent.services.withdrawals import WHOLE_NODE, Withdrawal, requested
from serfd.errors import CommandError
from serfd.events import Instance


class DrainTarget:
    """A scope, with the instances that it has at each moment.

    An operator gives a name, and ends the withdrawals of all authors. Any other author gives its
    `Withdrawal`, ends only that, and does not wait for instances that others keep withdrawn.
    """

    def __init__(self, context: DrainContext, subject: str | Withdrawal) -> None:
        """Raises as `Registry.set_maintenance`."""
        self._context = context
        self._registry = registry = context.registry
        self.own = subject if isinstance(subject, Withdrawal) else None
        if isinstance(subject, Withdrawal):
            registry.check_withdrawal(subject)
            self.scope = subject.scope
        else:
            self.scope = registry.scope_of(subject)
        kind = "the service " if self.scope.service else ""
        self.what = f"{kind}{self.scope.name!r}" if self.scope.name else "this node"
        """Its name in a sentence."""

    def instances(self) -> list[Instance]:
        """Return its instances as this node announces them."""
        return self._context.own(self.scope)

    def is_broken(self) -> bool:
        """Whether it serves no request anyway, even if a reader with nothing better keeps it."""
        healths = {each.health for each in self.instances()}
        return healths <= {"critical", "maint"} if self.scope.service else healths == {"critical"}

    def changed(self, *, is_withdrawn: bool) -> list[str]:
        """Return the ids that readers are asked about; the node's is empty."""
        if is_withdrawn:
            # Readers may still list an instance that has gone a moment ago.
            return self._ids() or [self.scope.name]
        return [each for each in self._ids() if not self._is_held_by_others(each)]

    # Withdrawing.

    def withdrawal(
        self, reason: str, *, by: str, until_restart: bool, until_gone: bool
    ) -> Withdrawal:
        """Return the withdrawal that a drain will begin. Raises as `Registry.withdraw` would."""
        asked = self.own or requested(
            self.scope, reason, until_restart=until_restart, until_gone=until_gone, by=by
        )
        self._registry.check_withdrawal(asked)
        return asked

    def check_withdrawn(self) -> None:
        """Raise CommandError if one of its instances has been returned."""
        if not all(map(self._registry.authors, self._ids())):
            raise CommandError(f"the maintenance of {self.what} was ended meanwhile")

    # Returning.

    def release(self) -> Deferred[None]:
        """End the withdrawal; fires when that is stored."""
        if self.own is not None:
            return self._registry.release(self.own)
        return self._registry.set_maintenance(self.scope.name, enable=False)

    def checked(self) -> list[str]:
        """Return the ids whose checks must pass. What an operator holds may be broken."""
        if self.own is None:
            return self._ids()
        return [each for each in self._ids() if "operator" not in self._others(each)]

    def fault(self) -> str:
        """Return why its checks do not pass; empty if they do. Raises CommandError."""
        if not self._ids():
            if self.scope.service:
                return f"there is no instance of {self.scope.service}"
            if all(each.scope != self.scope for each in self._registry.withdrawals()):
                raise CommandError(f"the instance {self.what} was removed meanwhile")
            return "its plugin has not provided it yet"
        return next(filter(None, map(self._registry.check_fault, self.checked())), "")

    def obstacle(self) -> str:
        """Return why readers would not use its instances now. Raises CommandError."""
        fault, registry = self.fault(), self._registry
        ids = self.changed(is_withdrawn=False)
        if any(map(registry.authors, ids)):
            raise CommandError(f"the maintenance of {self.what} was begun again meanwhile")
        if fault or not ids:
            return fault
        withdrawn = registry.maintenance()
        if self.scope != WHOLE_NODE and NODE in withdrawn:
            return "the whole node is in maintenance"
        if self._context.node.tags.get(TAG) == "critical":
            return "the checks of the whole node do not pass"
        is_late = any(
            not it.is_healthy and it.service.id not in withdrawn for it in self.instances()
        )
        if is_late or any(map(registry.is_ending, ids)):
            return "its health is not announced yet"
        return ""

    def consequence(self, *, has_begun: bool = True) -> str:
        """Return the end of an error's message: what holds now. An author decides that itself."""
        if self.own is not None:
            return ""
        if not has_begun:
            return ". Maintenance has not begun"
        registry, ids = self._registry, self._ids()
        is_ending = any(it.is_ending for it in registry.withdrawals() if it.scope == self.scope)
        if any(map(registry.is_ending, ids)) if ids else is_ending:
            return ". Maintenance will end when the checks pass"
        is_on = not ids or any(map(registry.authors, ids))
        return ". Maintenance stays on" if is_on else ". Maintenance has ended"

    def _ids(self) -> list[str]:
        return self._registry.instances_in(self.scope)

    def _others(self, instance: str) -> set[str]:
        """Return the other authors who keep an instance away, also with its whole node."""
        assert self.own is not None
        return (self._registry.authors(instance) | self._registry.authors(NODE)) - {self.own.author}

    def _is_held_by_others(self, instance: str) -> bool:
        return self.own is not None and bool(self._others(instance))

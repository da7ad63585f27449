"""`WithdrawalSet`: who has withdrawn what on this node. A pure class; `Maintenance` acts on it.

An instance is in maintenance while at least one withdrawal covers it. Each author has at most one
withdrawal for a scope, and ends only its own; an operator can also end all that cover a scope.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, Literal, NamedTuple, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from serfd.errors import CommandError
from serfd.features.services.definitions import NODE

WITHDRAWALS_MAX = 4096
"""The most withdrawals that one node may have, counting those whose instances are gone."""

VERSION_UNKNOWN: Final = "held"
"""The `step` of a withdrawal that lasts until this node knows that it has not missed a deploy.
It then ends without waiting for a check."""

Author: TypeAlias = Literal["operator", "deploy", "shutdown"]
_PRECEDENCE: tuple[Author, ...] = ("operator", "deploy", "shutdown")


class Scope(NamedTuple):
    """What a withdrawal covers: one instance, a whole service, or the node if both are empty."""

    instance: str = ""
    service: str = ""
    """The name of the service in lower case; empty unless the scope is a whole service."""

    @property
    def name(self) -> str:
        """The id of the instance or the name of the service; empty for the node."""
        return self.instance or self.service

    def includes(self, instance: str, service: str) -> bool:
        """Whether the scope covers `instance` of `service`. The node's scope covers only `NODE`."""
        return service.lower() == self.service if self.service else instance == self.instance


WHOLE_NODE = Scope()


class Withdrawal(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A record of who has put what into maintenance. Without `instance` or `service`: the node."""

    author: Author
    """Who withdrew: `operator`, `deploy`, or `shutdown` (which ends after serfd's next start)."""
    instance: str = ""
    """The id of the withdrawn instance; empty for a service or the node."""
    service: str = ""
    """The withdrawn service: all its instances on this node, also those that appear later."""
    reason: str = ""
    """Why maintenance began, as text for people."""
    run: str = ""
    """The id of a deploy's run."""
    job: str = ""
    """The name of a deploy's job."""
    step: str = ""
    """How far a deploy has come: `draining`, `running`, `checking`, `failed` or `interrupted`."""
    is_ending: bool = False
    """Whether the withdrawal ends as soon as the checks pass."""
    returned: tuple[str, ...] = ()
    """The ids of instances of `service` that an operator has taken out of maintenance singly."""
    outlasts_instance: bool = False
    """Whether the withdrawal stays while `instance` is gone; set from `keeps_maintenance`."""
    is_from_node: bool = False
    """Whether this instance's withdrawal replaces the whole node's withdrawal for a shutdown."""
    by: str = ""
    """Who asked for the withdrawal, if known, such as `ada on n1`."""
    until_gone: bool = False
    """Whether the withdrawal ends when `instance` goes or is replaced, despite
    `keeps_maintenance`."""
    identity: str = ""
    """With `until_gone`, the covered instance's `identity`, by which serfd notices a
    replacement."""

    @property
    def scope(self) -> Scope:
        """The instance, service or node that is withdrawn."""
        return Scope(self.instance, self.service.lower())

    @property
    def is_lasting(self) -> bool:
        """Whether the withdrawal stays until somebody ends it."""
        return self.author != "shutdown" and not self.is_ending

    @property
    def is_unattended(self) -> bool:
        """Whether the withdrawal should end by itself, so that `return_timeout` applies."""
        return self.author != "operator" or self.is_ending


def requested(
    scope: Scope, reason: str, *, until_restart: bool, until_gone: bool = False, by: str = ""
) -> Withdrawal:
    """Return the withdrawal that `serfctl maint -enable` and its equivalents ask for."""
    return Withdrawal(
        author="shutdown" if until_restart else "operator",
        instance=scope.instance,
        service=scope.service,
        reason=reason,
        by=by,
        until_gone=until_gone,
    )


class WithdrawalSet:
    """All withdrawals (reasons for maintenance) on this node, and the instances they cover."""

    def __init__(
        self, withdrawals: Iterable[Withdrawal] = (), services: Mapping[str, str] = {}
    ) -> None:
        """`services` maps instance ids to service names, as `services_of_covered` last returned."""
        self._all = {(each.scope, each.author): each for each in withdrawals}
        self._services = dict(services)
        """The service of each instance that exists, is awaited, or is outlasted by a withdrawal."""
        self._present: Collection[str] = ()
        self._returning: Collection[str] = ()
        self._identities: Mapping[str, str] = {}

    def __iter__(self) -> Iterator[Withdrawal]:
        """Yield all withdrawals, sorted by scope; within a scope, an operator's comes first."""
        return iter(sorted(self._all.values(), key=lambda each: (each.scope, _rank(each))))

    def of(self, scope: Scope) -> list[Withdrawal]:
        """Return the withdrawals that have exactly this scope."""
        return [self._all[scope, by] for by in _PRECEDENCE if (scope, by) in self._all]

    def covering(self, instance: str) -> list[Withdrawal]:
        """Return the withdrawals that cover an instance or `NODE`, the lasting ones first."""
        found = self.of(Scope(instance))
        if service := self._services.get(instance):
            found += [it for it in self.of(Scope(service=service)) if instance not in it.returned]
        return sorted(found, key=_rank)

    def by_instance(self) -> dict[str, Withdrawal]:
        """Return the foremost withdrawal of each instance in maintenance, by id or `NODE`."""
        if not self._all:
            return {}
        named = {scope.instance for scope, _ in self._all if not scope.service}
        found = {each: self.covering(each) for each in sorted({*named, *self._services})}
        return {instance: covering[0] for instance, covering in found.items() if covering}

    def services_of_covered(self) -> dict[str, str]:
        """Return the service name of each withdrawn instance, by id, where the name is known."""
        return {each: self._services[each] for each in self.by_instance() if each in self._services}

    def instances_in(self, scope: Scope) -> list[str]:
        """Return the instances that exist in a scope; for the node, `NODE`."""
        if scope == WHOLE_NODE:
            return [NODE]
        return sorted(each for each in self._present if scope.includes(each, self._services[each]))

    def scope_named(self, name: str) -> Scope | None:
        """Return the instance or the service that a name stands for; None if it is unknown.

        A scope that has instances wins over one that is only withdrawn, and then an instance's id
        wins over a service's name.
        """
        instance = Scope(name)
        service = Scope(service=name.lower())
        existing = [scope for scope in (instance, service) if self.instances_in(scope)]
        withdrawn = [scope for scope in (instance, service) if self.of(scope)]
        return next(iter(existing + withdrawn), None)

    def within(self, scope: Scope) -> list[Withdrawal]:
        """Return the withdrawals of a scope, and those of single instances that belong to it."""
        return [
            each
            for each in self
            if each.scope == scope
            or (each.is_from_node and scope == WHOLE_NODE)
            or (each.instance and scope.includes(each.instance, self._service_of(each.instance)))
        ]

    def is_booting(self) -> bool:
        """Whether the node has started after a shutdown, and not all its checks have passed yet."""
        return any(it.author == "shutdown" and it.is_ending for it in self.within(WHOLE_NODE))

    def add(self, withdrawal: Withdrawal) -> None:
        """Add a withdrawal in place of any with its author and scope. Raises CommandError."""
        key = withdrawal.scope, withdrawal.author
        if key not in self._all and len(self._all) >= WITHDRAWALS_MAX:
            raise CommandError(f"this node has {WITHDRAWALS_MAX} withdrawals already: the limit")
        outlasts = withdrawal.instance in self._returning and not withdrawal.is_from_node
        if withdrawal.instance and withdrawal.instance not in self._present:
            outlasts = any(each.outlasts_instance for each in (withdrawal, *self.of(key[0])))
        if withdrawal.until_gone:
            identity = withdrawal.identity or self._identities.get(withdrawal.instance, "")
            withdrawal, outlasts = replace(withdrawal, identity=identity), False
        self._all[key] = replace(withdrawal, outlasts_instance=outlasts)

    def remove(self, withdrawal: Withdrawal) -> bool:
        """Remove the withdrawal with this one's author and scope; return whether there was one."""
        return self._all.pop((withdrawal.scope, withdrawal.author), None) is not None

    def exempt(self, instance: str) -> list[Withdrawal]:
        """Exempt an instance from the withdrawals of its whole service, and return them.

        A withdrawal ends when none of its instances is left.
        """
        found = [each for each in self.covering(instance) if each.service]
        for each in found:
            returned = {*each.returned, instance}
            instances = self.instances_in(each.scope)
            if returned.issuperset(instances):
                self.remove(each)
            else:
                self.add(replace(each, returned=tuple(sorted(returned.intersection(instances)))))
        return found

    def follow(
        self,
        services: Mapping[str, str],
        *,
        awaited: Collection[str],
        returning: Collection[str],
        identities: Mapping[str, str],
    ) -> list[Withdrawal]:
        """Record which instances exist now; remove and return the withdrawals of those that went.

        Args:
            services: the name of each instance's service, by the id of the instance.
            awaited: instances that their plugin has not provided since serfd's start.
            returning: instances that may go and come back, and whose withdrawals outlast them.
            identities: the `identity` of each provided instance that has one, by its id.
        """
        self._present = set(services)
        self._returning = returning
        self._identities = identities
        ended = []
        for each in [each for each in self._all.values() if each.instance]:
            is_replaced = each.identity not in ("", identities.get(each.instance))
            is_gone = each.instance not in services or is_replaced
            if is_gone and each.instance not in awaited and not each.outlasts_instance:
                self.remove(each)
                ended.append(each)
            elif each.instance in services:
                self.add(each)
        named = (*awaited, *(scope.instance for scope, _ in self._all))
        kept = {each: self._services[each] for each in named if each in self._services}
        self._services = kept | {instance: name.lower() for instance, name in services.items()}
        return ended

    def _service_of(self, instance: str) -> str:
        return self._services.get(instance, "")


def _rank(withdrawal: Withdrawal) -> tuple[bool, bool, int]:
    return withdrawal.is_ending, not withdrawal.is_lasting, _PRECEDENCE.index(withdrawal.author)

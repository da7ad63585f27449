"""`WithdrawalSet`: who has withdrawn what on this node. A pure class; `Maintenance` acts on it.

An instance is in maintenance while at least one withdrawal covers it. Each author has at most one
withdrawal for a scope, and ends only its own; an operator can also end all that cover a scope.

A deploy withdraws the service `web`, and meanwhile an operator withdraws its instance `web-1` to
look into a fault. The deploy finishes and ends its own withdrawal, so `web-2` returns and `web-1`
stays out. With a single flag for each instance, the deploy would send clients to `web-1` again.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, Literal, NamedTuple, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from serfd.base.errors import CommandError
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
    were_up: tuple[str, ...] = ()
    """For a shutdown, the ids of the instances that are expected back. Each has time to start, even
    if it appears late."""
    were_down: tuple[str, ...] = ()
    """For a shutdown, the ids of the instances that were down before it. They count as down for as
    long as they are critical."""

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


UNDRAINED_SHUTDOWN: Final = Withdrawal(author="shutdown", reason="shutdown", step="undrained")
"""The withdrawal that serfd begins by itself when the machine shuts down. Nobody has asked for it,
so after the boot it holds back only what would otherwise raise an alert."""


def is_undrained(withdrawal: Withdrawal) -> bool:
    """Whether this is an `UNDRAINED_SHUTDOWN`, or an instance's part of one."""
    return withdrawal.step == UNDRAINED_SHUTDOWN.step


def is_until_restart(withdrawal: Withdrawal) -> bool:
    """Whether somebody, such as serfd-drain, has asked for this withdrawal until the restart."""
    return withdrawal.author == "shutdown" and not is_undrained(withdrawal)


def awaiting(part: Withdrawal) -> Withdrawal:
    """Return an instance's part of a shutdown as it is kept while the instance does not exist.

    The instance may never come, so the node does not count as booting because of it.
    """
    return replace(part, step=UNDRAINED_SHUTDOWN.step)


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
    """All withdrawals on this node, and the instances that they cover."""

    def __init__(
        self, withdrawals: Iterable[Withdrawal] = (), services: Mapping[str, str] = {}
    ) -> None:
        """`services` maps instance ids to service names, as `services_of_covered` last returned."""
        self._all = {_key(withdrawal): withdrawal for withdrawal in withdrawals}
        self._services = dict(services)
        """The service of each instance that exists, is awaited, or is outlasted by a withdrawal."""
        self._existing_ids: Collection[str] = ()
        self._keeping_maintenance: Collection[str] = ()
        self._identities: Mapping[str, str] = {}

    def __iter__(self) -> Iterator[Withdrawal]:
        """Yield all withdrawals, sorted by scope; within a scope, an operator's comes first."""
        return iter(sorted(self._all.values(), key=lambda found: (found.scope, _rank(found))))

    def of(self, scope: Scope) -> list[Withdrawal]:
        """Return the withdrawals that have exactly this scope."""
        return [self._all[scope, author] for author in _PRECEDENCE if (scope, author) in self._all]

    def covering(self, instance: str) -> list[Withdrawal]:
        """Return the withdrawals that cover an instance or `NODE`, the lasting ones first."""
        found = self.of(Scope(instance))
        if service := self._services.get(instance):
            for withdrawal in self.of(Scope(service=service)):
                if instance not in withdrawal.returned:
                    found.append(withdrawal)
        return sorted(found, key=_rank)

    def by_instance(self) -> dict[str, Withdrawal]:
        """Return the foremost withdrawal of each instance in maintenance, by id or `NODE`."""
        if not self._all:
            return {}
        named = {scope.instance for scope, _ in self._all if not scope.service}
        foremost = {}
        for instance in sorted({*named, *self._services}):
            if covering := self.covering(instance):
                foremost[instance] = covering[0]
        return foremost

    def services_of_covered(self) -> dict[str, str]:
        """Return the service name of each withdrawn instance, by id, where the name is known."""
        return self._known_services(self.by_instance())

    def instances_in(self, scope: Scope) -> list[str]:
        """Return the instances that exist in a scope; for the node, `NODE`."""
        if scope == WHOLE_NODE:
            return [NODE]
        return sorted(
            instance
            for instance in self._existing_ids
            if scope.includes(instance, self._services[instance])
        )

    def scope_named(self, name: str) -> Scope | None:
        """Return the instance or the service that a name stands for; None if it is unknown.

        A scope that has instances wins over one that is only withdrawn, and then an instance's id
        wins over a service's name.
        """
        candidates = [Scope(instance=name), Scope(service=name.lower())]
        for scope in candidates:
            if self.instances_in(scope):
                return scope
        for scope in candidates:
            if self.of(scope):
                return scope
        return None

    def within(self, scope: Scope) -> list[Withdrawal]:
        """Return the withdrawals of a scope, and those of single instances that belong to it."""
        return [withdrawal for withdrawal in self if self._is_within(withdrawal, scope)]

    def is_booting(self) -> bool:
        """Whether the node is back from a drained shutdown, and not all checks have passed yet."""
        return any(
            is_until_restart(withdrawal) and withdrawal.is_ending
            for withdrawal in self.within(WHOLE_NODE)
        )

    def add(self, withdrawal: Withdrawal) -> None:
        """Add a withdrawal in place of any with its author and scope. Raises CommandError."""
        key = _key(withdrawal)
        if key not in self._all and len(self._all) >= WITHDRAWALS_MAX:
            raise CommandError(f"this node has {WITHDRAWALS_MAX} withdrawals already: the limit")
        if withdrawal.until_gone and not withdrawal.identity:
            identity = self._identities.get(withdrawal.instance, "")
            withdrawal = replace(withdrawal, identity=identity)
        self._all[key] = replace(withdrawal, outlasts_instance=self._outlasts_instance(withdrawal))

    def remove(self, withdrawal: Withdrawal) -> bool:
        """Remove the withdrawal with this one's author and scope; return whether there was one."""
        return self._all.pop(_key(withdrawal), None) is not None

    def exempt(self, instance: str) -> list[Withdrawal]:
        """Exempt an instance from the withdrawals of its whole service, and return them.

        A withdrawal ends when none of its instances is left.
        """
        of_service = [withdrawal for withdrawal in self.covering(instance) if withdrawal.service]
        for withdrawal in of_service:
            returned = {*withdrawal.returned, instance}
            existing = self.instances_in(withdrawal.scope)
            if returned.issuperset(existing):
                self.remove(withdrawal)
            else:
                # Ids of instances that have gone are dropped, so the list cannot grow without
                # limit.
                returned.intersection_update(existing)
                self.add(replace(withdrawal, returned=tuple(sorted(returned))))
        return of_service

    def follow(
        self,
        services: Mapping[str, str],
        *,
        awaited: Collection[str],
        keeping_maintenance: Collection[str],
        identities: Mapping[str, str],
    ) -> list[Withdrawal]:
        """Record which instances exist now; remove and return the withdrawals of those that went.

        Args:
            services: the name of each instance's service, by the id of the instance.
            awaited: instances that their plugin has not provided since serfd's start.
            keeping_maintenance: instances that may go and come back; their withdrawals stay.
            identities: the `identity` of each provided instance that has one, by its id.
        """
        self._existing_ids = set(services)
        self._keeping_maintenance = keeping_maintenance
        self._identities = identities
        ended = []
        of_instances = [withdrawal for withdrawal in self._all.values() if withdrawal.instance]
        for withdrawal in of_instances:
            has_lost_instance = self._has_lost_instance(withdrawal, awaited)
            if has_lost_instance and withdrawal.is_from_node:
                # After a boot, a unit may remove the old container, and create a new one.
                self.add(awaiting(withdrawal))
            elif has_lost_instance:
                self.remove(withdrawal)
                ended.append(withdrawal)
            elif withdrawal.instance in self._existing_ids:
                self.add(withdrawal)  # brings `outlasts_instance` and `identity` up to date
        # The services of awaited and withdrawn instances are kept while those do not exist.
        kept = self._known_services([*awaited, *(scope.instance for scope, _ in self._all)])
        self._services = kept | {instance: name.lower() for instance, name in services.items()}
        return ended

    def _is_within(self, withdrawal: Withdrawal, scope: Scope) -> bool:
        if withdrawal.scope == scope:
            return True
        # What is left of the node's withdrawal for a reboot still belongs to the node, unlike other
        # withdrawals of its instances.
        if withdrawal.is_from_node and scope == WHOLE_NODE:
            return True
        if not withdrawal.instance:
            return False
        return scope.includes(withdrawal.instance, self._services.get(withdrawal.instance, ""))

    def _outlasts_instance(self, withdrawal: Withdrawal) -> bool:
        """Whether a withdrawal that is being added is to stay while its instance is gone."""
        if withdrawal.until_gone:
            return False
        if withdrawal.instance and withdrawal.instance not in self._existing_ids:
            # Only the withdrawals remember whether an instance that is gone may come back.
            others = self.of(withdrawal.scope)
            return withdrawal.outlasts_instance or any(other.outlasts_instance for other in others)
        return withdrawal.instance in self._keeping_maintenance and not withdrawal.is_from_node

    def _has_lost_instance(self, withdrawal: Withdrawal, awaited: Collection[str]) -> bool:
        """Whether a withdrawal must end because its instance is gone or has been replaced."""
        if withdrawal.outlasts_instance or withdrawal.instance in awaited:
            return False
        if withdrawal.instance not in self._existing_ids:
            return True
        # Only a withdrawal with `until_gone` has an identity, and so notices a replacement.
        if not withdrawal.identity:
            return False
        return withdrawal.identity != self._identities.get(withdrawal.instance)

    def _known_services(self, instances: Iterable[str]) -> dict[str, str]:
        """Return the service name of each of `instances`, by id, where the name is known."""
        return {name: self._services[name] for name in instances if name in self._services}


def _key(withdrawal: Withdrawal) -> tuple[Scope, Author]:
    return withdrawal.scope, withdrawal.author


def _rank(withdrawal: Withdrawal) -> tuple[bool, bool, int]:
    """Return a withdrawal's place among those of one instance: the lowest is the foremost."""
    return withdrawal.is_ending, not withdrawal.is_lasting, _PRECEDENCE.index(withdrawal.author)

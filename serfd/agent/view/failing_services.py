"""`FailingServices`: the services whose instances all fail their checks at once.

With the setting `serve_when_all_fail`, `Watches` uses this to keep serving such instances.
"""

from collections import Counter
from collections.abc import Iterable, Sequence

from serfd.agent.view.catalog import Catalog, ServiceRule
from serfd.agent.view.selection import Selection
from serfd.events import Member, Status


class FailingServices:
    """Counts the instances that could be served, one change of a member at a time.

    Those are the ones on living members that are not in maintenance and have not ended.
    """

    def __init__(self, rules: Sequence[ServiceRule], members: Iterable[Member]) -> None:
        self._catalog = Catalog(rules)
        self._selections_by_service = [
            (rule.name.lower(), Selection(tags=rule.tags)) for rule in rules if rule.name
        ]
        self._members_by_service: dict[str, set[str]] = {}
        """For each service, the living members that any plugin may list in it."""
        self._healthy: Counter[str] = Counter()
        self._critical: Counter[str] = Counter()
        self.names: set[str] = set()
        """The services with critical instances and no healthy one, in lower case."""
        for member in members:
            self.replace(None, member)

    def replace(self, old: Member | None, new: Member | None) -> None:
        """Update the counts for a member that changes from `old` to `new`; None if it is absent."""
        for member, step in ((old, -1), (new, 1)):
            if member is not None and member.status is Status.ALIVE:
                self._index(member, is_present=step > 0)
                for instance in self._catalog.instances([member]):
                    if instance.health != "maint" and not instance.service.has_ended:
                        self._count(
                            instance.service.name.lower(), step, is_healthy=instance.is_healthy
                        )

    def members_with(self, services: Iterable[str]) -> list[str]:
        """Return the members that are served differently if these services begin or end to fail."""
        return sorted(
            {name for service in services for name in self._members_by_service.get(service, ())}
        )

    def _index(self, member: Member, *, is_present: bool) -> None:
        """Add or remove a member under each service that it may belong to."""
        # A catalog uses only the first rule for a name, and each plugin puts its own rules first.
        # So `self._catalog` may miss a member that a plugin lists, and all rules are tried here.
        by_rule = {
            name for name, wanted in self._selections_by_service if wanted.has_tags(member.tags)
        }
        for service in self._catalog.names_of(member) | by_rule:
            names = self._members_by_service.setdefault(service, set())
            if is_present:
                names.add(member.name)
            else:
                names.remove(member.name)
            if not names:
                del self._members_by_service[service]

    def _count(self, name: str, step: int, *, is_healthy: bool) -> None:
        add_count(self._healthy if is_healthy else self._critical, name, step)
        if name in self._critical and name not in self._healthy:
            self.names.add(name)
        else:
            self.names.discard(name)


def add_count(counter: Counter[str], name: str, step: int) -> None:
    """Change a count; one that reaches 0 is removed."""
    counter[name] += step
    if not counter[name]:
        del counter[name]

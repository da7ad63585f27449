"""`FailingServices`: the services whose instances all fail their checks at once."""

from collections import Counter
from collections.abc import Iterable, Sequence

from serfd.agent.view.catalog import Catalog, ServiceRule
from serfd.events import Member, Status


class FailingServices:
    """Counts the instances on living members and outside maintenance, one change at a time."""

    def __init__(self, rules: Sequence[ServiceRule], members: Iterable[Member]) -> None:
        self._catalog = Catalog(rules)
        self._healthy: Counter[str] = Counter()
        self._critical: Counter[str] = Counter()
        self.names: set[str] = set()
        """In lower case."""
        for member in members:
            self.replace(None, member)

    def replace(self, old: Member | None, new: Member | None) -> None:
        """Take the change of a member."""
        for member, step in ((old, -1), (new, 1)):
            if member is not None and member.status is Status.ALIVE:
                for each in self._catalog.instances([member]):
                    if each.health != "maint":
                        self._count(each.service.name.lower(), step, is_healthy=each.is_healthy)

    def _count(self, name: str, step: int, *, is_healthy: bool) -> None:
        counter = self._healthy if is_healthy else self._critical
        counter[name] += step
        if not counter[name]:
            del counter[name]
        if name in self._critical and name not in self._healthy:
            self.names.add(name)
        else:
            self.names.discard(name)

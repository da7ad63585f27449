"""`MemberOrder`: says which runs must wait for earlier runs about the same member.

Each handler has its own queue of runs, and the queues work side by side. Suppose that `add.sh` runs
for joins and `remove.sh` for leaves:

1. n2 leaves, and a slow `remove.sh` begins for it. `MemberOrder.add` notes that run.
2. n2 and n3 join in one event. If `add.sh` began for both now, it would end first, and `remove.sh`
   would then take the living n2 off the list.
3. So `split` divides the event. The run for n3 starts now, and that for n2 waits for `remove.sh`.
4. A third handler, `log.sh` for `*`, gets both events in its one queue, so `MemberOrder` adds no
   wait for it. The scripts of one event still run one after the other.
"""

from collections.abc import Iterable, Iterator, Sequence, Set
from typing import TypeVar

from .handlers import ONLY_BY_NAME
from .run import Run

T = TypeVar("T")


class MemberOrder:
    """Keeps each member's changes in order across handlers, so that no join overtakes a leave.

    A handler that gets both of two changes, as one for `*` does, sees them in order by itself. So
    this class neither delays it nor makes others wait for it. The changes of a member's services
    keep their place among its changes only within each handler.
    """

    def __init__(self) -> None:
        self._latest: dict[str, dict[tuple[str, str], tuple[Run, Set[str]]]] = {}
        """By member, and then by queue and kind of event: the latest run that is not over, and the
        queues of all runs for the same event."""

    def split(self, named: Iterable[tuple[str, T]], runs: Sequence[Run]) -> list[list[T]]:
        """Group an event's parts by the runs that they wait for, so that none delays another.

        A part is a member or a change of a service. `named` has each with the name of its member,
        and `runs` are all of the event's runs.
        """
        queues = {run.queue for run in runs}
        groups: dict[frozenset[Run], list[T]] = {}
        for name, part in named:
            awaited = (other for run in runs for other in self._awaited(name, run, queues))
            groups.setdefault(frozenset(awaited), []).append(part)
        return list(groups.values())

    def add(self, run: Run, names: Sequence[str], queues: Set[str]) -> None:
        """Record a run about these members, and let it wait for the earlier runs about them.

        `queues` are those of all the event's runs.
        """
        key = run.queue, run.event
        # A run inherits the waits of the previous script of the same event.
        earlier = dict.fromkeys(run.before.after if isinstance(run.before, Run) else ())
        for name in dict.fromkeys(names):
            earlier |= dict.fromkeys(self._awaited(name, run, queues))
            self._latest.setdefault(name, {})[key] = run, queues
        run.after += earlier

        def remove(**_: object) -> None:
            for name in names:
                latest = self._latest.get(name, {})
                if key in latest and latest[key][0] is run:
                    del latest[key]
                    if not latest:
                        del self._latest[name]

        run.when_over.append(remove)

    def _awaited(self, name: str, run: Run, queues: Set[str]) -> Iterator[Run]:
        """Yield the runs about a member that a new run could overtake, and must not."""
        for other, its_queues in self._latest.get(name, {}).values():
            if other.queue == run.queue:
                # A queue keeps its own order, except that it lets later runs pass one that still
                # waits for a run in its `after`.
                if other._may_be_passed:
                    yield other
            elif run.event in ONLY_BY_NAME or other.event in ONLY_BY_NAME:
                continue  # these are the events about services, which keep no order across queues
            elif other.queue not in queues and run.queue not in its_queues:
                yield other  # neither of the two handlers gets both events

"""`ServiceChanges`: turns the changes of members into changes of instances.

Two rules limit the number of events. While this node distrusts its member list, nothing is
reported; afterwards, only what differs from the last report. And the instances of a failed member
are held back while further members are about to fail, so that a rack which loses power is one
event.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass
from math import inf
from typing import Any

from msgspec.structs import replace
from twisted.internet.task import deferLater

from serfd.agent.listeners import Listeners
from serfd.agent.view.catalog import Catalog
from serfd.agent.view.failing_services import add_count
from serfd.agent.view.watches import Watch, Watches
from serfd.config.instance_fields import declared_fields
from serfd.events import SERVICES_TAG, Instance, Member, ServiceChange, ServiceEvent, Status
from serfd.system.timer import Timer

QUIET_TIME = 1.0
"""Seconds without a further failure before the instances of failed members are reported."""
GATHER_MAX = 30.0
"""The most seconds that the report of a failed member's instances is held back while other members
are suspected of having failed too."""

_Instances = Mapping[tuple[str, str, str], Instance]
"""The instances of one member, by `Instance.key`."""


@dataclass(eq=False, repr=False)
class ServiceChanges:
    """Tells listeners when instances in the cluster appear, go or change."""

    _watches: Watches
    clock: Any
    _: KW_ONLY
    wall_clock: Callable[[], float]
    has_suspects: Callable[[], bool]

    def __post_init__(self) -> None:
        self._listeners: Listeners[[ServiceEvent]] = Listeners()
        self._update_listeners: Listeners[[ServiceEvent]] = Listeners()
        self._watch: Watch | None = None
        self._rules = self._watches.rules
        self._catalog = Catalog(self._rules)
        self._has_looked = self._reports_first_look = False
        self._reported_by_member: dict[str, _Instances] = {}
        self._total_counts: Counter[str] = Counter()
        self._healthy_counts: Counter[str] = Counter()
        self._unfetched: set[str] = set()
        """The members that were there before this node, and whose services have yet to arrive."""
        self._unreported_failures: set[str] = set()
        self._first_failure = self._last_failure = -inf
        self._timer = Timer(self.clock, self._report_changes)

    def follow(
        self,
        listener: Callable[[ServiceEvent], object],
        *,
        reports_existing: bool = False,
        updates: bool = False,
    ) -> Callable[[], None]:
        """Call `listener` when instances appear, go or change health, until the result is called.

        If the first listener passes `reports_existing`, the instances in the first trusted member
        list are reported as having appeared. With `updates`, the events are instead about instances
        whose address, port, tags, weight or metadata have changed.
        """
        listeners = self._update_listeners if updates else self._listeners

        end = listeners.add(listener, self._stop_without_listeners)
        if self._watch is None:
            self._has_looked = False
            self._reports_first_look = reports_existing
            self._watch = watch = Watch(self._watches, Catalog.LISTED, trusted=True)

            def report_if_due() -> None:
                if watch.take_due():
                    self._report_changes()

            watch.start(lambda: deferLater(self.clock, 0, report_if_due))
            self._report_changes()
        return end

    @property
    def is_gathering(self) -> bool:
        """Whether the instances of failed members will be reported shortly."""
        return self._timer.is_set

    def _stop_without_listeners(self) -> None:
        if self._listeners or self._update_listeners:
            return
        self._timer.cancel()
        if self._watch is not None:
            self._watch.stop()
        self._watch = None
        self._reported_by_member.clear()
        self._total_counts.clear()
        self._healthy_counts.clear()
        self._unreported_failures.clear()
        self._unfetched.clear()

    def _report_changes(self) -> None:
        """Compare the changed members' instances with the last report, and call the listeners."""
        self._timer.cancel()
        if self._watch is None or not self._watches.trust():
            return
        changed = self._watch.changes()
        members = self._watch.by_name
        is_first, self._has_looked = not self._has_looked, True
        names = set(changed)
        # New rules can change which services the tags of any member imply.
        if self._rules != self._watches.rules:
            self._catalog = Catalog(self._watches.rules)
            self._rules = self._watches.rules
            names |= members.keys()
        # The instances of these members are new only to this node. A member stays in the set until
        # its services have been fetched.
        there_before = self._unfetched | {
            name
            for name, (old, new) in changed.items()
            if is_first or (old is None and new is not None and new.since is None)
        }
        self._unfetched = {name for name in there_before if _lacks_services(members.get(name))}
        # All members are recorded before any event is made, so that each change has the final
        # counts of its service. A first look that is not reported must record them too.
        pairs = [
            pair
            for name in sorted(self._members_to_report(names, members))
            for pair in self._record_instances(name, members)
        ]
        if is_first and not self._reports_first_look:
            return
        for listeners, is_wanted in (
            (self._listeners, _is_change),
            (self._update_listeners, _is_update),
        ):
            if not listeners:
                continue
            if chosen := [pair for pair in pairs if is_wanted(*pair)]:
                event = ServiceEvent(tuple(self._change(*pair, there_before) for pair in chosen))
                listeners.call(event)

    def _members_to_report(self, names: Iterable[str], members: Mapping[str, Member]) -> set[str]:
        """Return the changed members to report now; failed ones wait to be reported together."""
        now = self.clock.seconds()
        due = set()
        for name in names:
            has_failed = name in members and members[name].status is Status.FAILED
            # A failed member without reported instances has nothing to hold back. One that comes
            # back in time leaves `_unreported_failures` below, and its failure is never reported.
            if has_failed and name in self._reported_by_member:
                self._first_failure = self._first_failure if self._unreported_failures else now
                self._last_failure = now
                self._unreported_failures.add(name)
            else:
                self._unreported_failures.discard(name)
                due.add(name)
        if self._unreported_failures:
            is_quiet = now >= self._last_failure + QUIET_TIME and not self.has_suspects()
            if is_quiet or now >= self._first_failure + GATHER_MAX:
                due, self._unreported_failures = due | self._unreported_failures, set()
            else:
                # A new timer, because the testing kit replaces `clock` while it holds the hooks.
                self._timer = Timer(self.clock, self._report_changes)
                self._timer.set(QUIET_TIME)
        return due

    def _record_instances(
        self, name: str, members: Mapping[str, Member]
    ) -> Iterator[tuple[Instance | None, Instance | None]]:
        """Yield each instance of the member as a pair of old and new."""
        before = self._reported_by_member.pop(name, {})
        after = self._instances(members.get(name))
        if after:
            self._reported_by_member[name] = after
        for instances, step in ((before, -1), (after, 1)):
            for (_, service, _), instance in instances.items():
                add_count(self._total_counts, service, step)
                add_count(self._healthy_counts, service, step if instance.is_healthy else 0)
        for key in sorted({*before, *after}):
            yield before.get(key), after.get(key)

    def _instances(self, member: Member | None) -> _Instances:
        if member is None:
            return {}
        bare = replace(member, services=())  # or each instance would carry its siblings
        instances = (Instance(bare, service) for service in self._catalog.services_of(member))
        return {instance.key: instance for instance in instances}

    def _change(
        self, old: Instance | None, new: Instance | None, there_before: set[str]
    ) -> ServiceChange:
        instance = new or old
        assert instance is not None
        member, service, _ = instance.key
        return ServiceChange(
            before=old,
            after=new,
            time=self.wall_clock(),
            is_initial=member in there_before,
            healthy=self._healthy_counts[service],
            total=self._total_counts[service],
        )


def _is_change(old: Instance | None, new: Instance | None) -> bool:
    return old is None or new is None or old.health != new.health


def _is_update(old: Instance | None, new: Instance | None) -> bool:
    if old is None or new is None:
        return False
    # An instance without an address of its own moves with its member.
    if old.member.addr != new.member.addr and old.host != new.host:
        return True
    # Of the other fields only the declared ones count, and not the health, for example.
    is_same = old.service == new.service
    return not is_same and declared_fields(old.service) != declared_fields(new.service)


def _lacks_services(member: Member | None) -> bool:
    return member is not None and SERVICES_TAG in member.tags and not member.services

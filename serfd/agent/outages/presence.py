"""`Presence`: counts the instances of the services that should have a certain number of them."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from serfd.agent.outages.outage import DOWN_TAG
from serfd.events import Instance, Member, health_in

RESTART_TIME = 15.0
"""Seconds that a restart of serfd or of a container may take without an alert. For this long, a
failed member is pending, and a healthy instance that has vanished still counts as present."""
REMEMBERED_MAX = 64
"""The most members that are remembered for one service as having lost an instance, or served."""


class Gap(Struct, frozen=True):
    """Instances of one service have vanished from one member."""

    present: int
    """How many the member had before."""
    since: float
    was_withdrawn: bool
    """Whether they were in maintenance, as during a deploy that replaces them, or a shutdown."""


class _OnMember(NamedTuple):
    """The instances of one service on one living member."""

    healthy: int = 0
    withdrawn: int = 0
    has_own_maintenance: bool = False
    """As opposed to the maintenance of their whole member."""


class _ServiceState(Struct):
    """What is known of one service. Each mapping is by the name of the member."""

    by_member: dict[str, _OnMember] = {}
    gaps: dict[str, Gap] = {}
    lost: dict[str, int] = {}
    """How many instances a member had before it lost one that no longer counts as present."""
    rebooted_at: dict[str, float] = {}
    """When a reboot last withdrew instances that have not returned yet. Each of them inherits that
    maintenance, which then looks like an operator's."""


@dataclass
class InstanceCounts:
    """The instances of one service at one moment. The counters are by member."""

    healthy: Counter[str] = field(default_factory=Counter)
    withdrawn: Counter[str] = field(default_factory=Counter)
    """Those on living or missing members."""
    awaited: Counter[str] = field(default_factory=Counter)
    """Those that have vanished, and still count as present."""
    planned: Counter[str] = field(default_factory=Counter)
    taken_out: set[str] = field(default_factory=set)
    """The members on which a person has put the service into maintenance."""
    restarts_until: float = -inf
    """Until when an instance that was healthy when it vanished may only be restarting."""
    valid_until: float = inf
    """When time alone will change the counts."""

    @property
    def present(self) -> int:
        """How many instances are present."""
        return self.healthy.total() + self.withdrawn.total() + self.awaited.total()


class Presence(Struct, eq=False):
    """Follows the living members one change at a time, and remembers what has vanished."""

    _services: dict[str, _ServiceState] = {}
    _taken_out: set[str] = set()
    _failed_deploys: dict[str, set[str]] = {}
    """By living member, the services with a `DOWN_TAG` there."""

    def begin(self, services: Collection[str]) -> None:
        """Count these services from now on. All living members must be passed to `replace` anew."""
        self._services = {name: self._services.get(name) or _ServiceState() for name in services}
        for state in self._services.values():
            state.by_member.clear()
        self._taken_out.clear()
        self._failed_deploys.clear()

    def memory(self, service: str) -> tuple[dict[str, Gap], dict[str, int]]:
        """Return what has vanished of a service, and what is lost, as `restore` takes it."""
        state = self._services[service]
        return dict(sorted(state.gaps.items())[:REMEMBERED_MAX]), dict(state.lost)

    def restore(self, service: str, gaps: Mapping[str, Gap], lost: Mapping[str, int]) -> None:
        """Continue with an earlier `memory`. Call this between `begin` and `replace`."""
        self._services[service] = _ServiceState(gaps=dict(gaps), lost=dict(lost))

    def forget_losses(self, service: str) -> None:
        """Forget which members have lost an instance, because others have made up for them."""
        self._services[service].lost.clear()

    def replace(
        self,
        name: str,
        new: Member | None,
        now: float,
        *,
        before: Sequence[Instance],
        after: Sequence[Instance],
    ) -> bool:
        """Take the change of a member and its instances; return whether a count may have changed.

        `new` is None if the member is no longer alive.
        """
        if not self._services:
            return False
        was_out = name in self._taken_out
        was_down = self._failed_deploys.pop(name, set())
        self._taken_out.discard(name)
        if is_out := new is not None and is_taken_out(new):
            self._taken_out.add(name)
        if down := set() if new is None else _failed_deploys(new):
            self._failed_deploys[name] = down
        # `key[1]` is the name of the instance's service in lower case.
        services = {instance.key[1] for instance in (*before, *after)} & self._services.keys()
        for service in services:
            had = [instance for instance in before if instance.key[1] == service]
            has = [instance for instance in after if instance.key[1] == service]
            _replace_instances(self._services[service], name, now, had=had, has=has)
        # While a person kept the member in maintenance, the gaps of withdrawn instances did not
        # expire. Now that this has ended, their time starts anew.
        if was_out and not is_out:
            for state in self._services.values():
                if name in state.gaps:
                    state.gaps[name] = replace(state.gaps[name], since=now)
        return bool(services) or is_out is not was_out or down != was_down

    def count(
        self,
        service: str,
        away: Iterable[Instance],
        missing: Mapping[str, Member],
        now: float,
        return_timeout: float,
    ) -> InstanceCounts:
        """Count the instances of a service, and turn its expired gaps into losses.

        `missing` are the members that have failed or are rebooting, and `away` are the service's
        instances on them that count as in maintenance.
        """

        def is_out(name: str) -> bool:
            return name in self._taken_out or (name in missing and is_taken_out(missing[name]))

        # The tag of a failed deploy makes maintenance unplanned, unless a person has taken over.
        def has_failed_deploy(name: str) -> bool:
            marked = (
                _failed_deploys(missing[name])
                if name in missing
                else self._failed_deploys.get(name, ())
            )
            return service in marked and not is_out(name)

        state = self._services[service]
        counts = InstanceCounts()
        with_own_maintenance = set()
        for name, on_member in state.by_member.items():
            counts.healthy[name] = on_member.healthy
            counts.withdrawn[name] = on_member.withdrawn
            if on_member.has_own_maintenance:
                with_own_maintenance.add(name)
        for instance in away:
            counts.withdrawn[instance.member.name] += 1
            if instance.service.health == "maint":
                with_own_maintenance.add(instance.member.name)
        counts.healthy = +counts.healthy  # The unary plus drops the members with a count of 0.
        counts.withdrawn = +counts.withdrawn
        planned = counts.withdrawn.copy()
        for name, gap in list(state.gaps.items()):
            # An instance that vanished during maintenance gets as long as a reboot or a deploy may
            # take, and has no limit while a person keeps its member in maintenance.
            until = gap.since + (return_timeout if gap.was_withdrawn else RESTART_TIME)
            if gap.was_withdrawn and is_out(name):
                until = inf
            if now >= until:
                _record_loss(state, name, state.gaps.pop(name).present)
                continue
            # Instances that the member still has, or has again, must not count twice.
            awaited = max(0, gap.present - counts.healthy[name] - counts.withdrawn[name])
            counts.awaited[name] = awaited
            counts.valid_until = min(counts.valid_until, until)
            if gap.was_withdrawn:
                planned[name] += awaited
            else:
                counts.restarts_until = max(counts.restarts_until, until)
        for name, at in list(state.rebooted_at.items()):
            if now >= at + return_timeout:
                del state.rebooted_at[name]
            else:
                counts.valid_until = min(counts.valid_until, at + return_timeout)
        # If a person takes out a member that has lost its instance, the instance counts as planned,
        # though not as present. That lets the person end the outage of the service.
        planned |= Counter({name: had for name, had in state.lost.items() if is_out(name)})
        counts.planned.update(
            {name: n for name, n in planned.items() if not has_failed_deploy(name)}
        )
        # Maintenance that an instance has inherited from a reboot is not a person's decision.
        with_own_maintenance -= state.rebooted_at.keys()
        counts.taken_out = {
            name for name in counts.planned if name in with_own_maintenance or is_out(name)
        }
        return counts


def is_taken_out(member: Member) -> bool:
    """Whether a person has put the whole member into maintenance, which then has no time limit."""
    return health_in(member.tags) == "maint" and not member.unattended


def _replace_instances(
    state: _ServiceState,
    member: str,
    now: float,
    *,
    had: Sequence[Instance],
    has: Sequence[Instance],
) -> None:
    """Update `state` for a member whose instances of one service change from `had` to `has`."""
    healthy = sum(instance.is_healthy for instance in has)
    withdrawn = [instance for instance in has if _is_present(instance) and not instance.is_healthy]
    state.by_member.pop(member, None)
    if healthy or withdrawn:
        has_own_maintenance = any(instance.service.health == "maint" for instance in withdrawn)
        state.by_member[member] = _OnMember(healthy, len(withdrawn), has_own_maintenance)
    # An instance that is withdrawn only with its whole member, for a reboot, may get maintenance of
    # its own when the member returns. Note that now, and forget it when none is withdrawn.
    if any(instance.member.unattended and instance.service.health != "maint" for instance in has):
        state.rebooted_at[member] = now
    elif has and not withdrawn:
        state.rebooted_at.pop(member, None)
    # A loss is made good when the member has as many instances as before, in any health.
    if len(has) >= state.lost.get(member, inf):
        del state.lost[member]
    # A gap closes when the instances are back. After maintenance one healthy instance suffices: a
    # deploy may start the new container first and remove the old one while both are withdrawn, so
    # the old number is never reached again.
    gap = state.gaps.get(member)
    if gap is not None and (len(has) >= gap.present or (gap.was_withdrawn and healthy)):
        del state.gaps[member]
    # If instances that counted as present have vanished, they leave a gap; an open gap keeps its
    # start. If only others have, such as critical ones, they are lost at once.
    was_present = list(filter(_is_present, had))
    if len(has) < len(was_present) and member not in state.gaps:
        was_withdrawn = not (healthy or any(instance.is_healthy for instance in was_present))
        state.gaps[member] = Gap(len(was_present), now, was_withdrawn)
    elif len(was_present) <= len(has) < len(had):
        _record_loss(state, member, len(had))


def _record_loss(state: _ServiceState, member: str, had: int) -> None:
    # `pop` moves the member to the end, so the oldest loss is the first to be forgotten.
    state.lost[member] = max(had, state.lost.pop(member, 0))
    if len(state.lost) > REMEMBERED_MAX:
        del state.lost[next(iter(state.lost))]


def _failed_deploys(member: Member) -> set[str]:
    return {tag.removeprefix(DOWN_TAG) for tag in member.tags if tag.startswith(DOWN_TAG)}


def _is_present(instance: Instance) -> bool:
    return instance.is_healthy or (instance.health == "maint" and not instance.is_overdue)

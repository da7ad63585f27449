"""`Presence`: counts the instances of the services that should have a certain number of them.

An instance is *present* if it is healthy, or *withdrawn*: in maintenance that is not overdue.
Maintenance is *attended* if a person began it. Otherwise it is for a reboot or a deploy, and is
*overdue* after `return_timeout`. An instance that vanishes leaves a `Gap`, and still counts as
present for a while; after that it is *lost*. An instance is *planned* if it is present only because
of maintenance, and that is not the maintenance of a failed deploy.

`OutageRules` feeds this class. It does no I/O, and all times are monotonic seconds.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from serfd.agent.outages.values import DOWN_TAG
from serfd.events import Instance, Member, health_in

RESTART_TIME = 15.0
"""Seconds for which a healthy instance that has vanished still counts as present, so that a restart
of its container or of serfd raises nothing."""
REMEMBERED_MAX = 64
"""The most members that are remembered for one service as having lost an instance, or served."""


class Gap(Struct, frozen=True):
    """Instances of one service have vanished from one member."""

    present: int
    """How many the member had before."""
    since: float
    was_withdrawn: bool
    """Whether they were in maintenance, as during a deploy that replaces them, or a shutdown."""


class _Share(NamedTuple):
    """The instances of one service on one living member."""

    healthy: int = 0
    withdrawn: int = 0
    """Those in maintenance that is not overdue."""
    is_drained: bool = False
    """Whether one has maintenance of its own, unlike that of its whole member."""


@dataclass
class _Counted:
    """What is known of one service. Each mapping is by the name of the member."""

    shares: dict[str, _Share] = field(default_factory=dict)
    gaps: dict[str, Gap] = field(default_factory=dict)
    lost: dict[str, int] = field(default_factory=dict)
    """How many instances a member had before it lost one that no longer counts as present."""
    rebooted_at: dict[str, float] = field(default_factory=dict)
    """When a reboot last withdrew instances that have not returned yet. Each of them inherits that
    maintenance, which then looks like an operator's."""


@dataclass
class Census:
    """The instances of one service at one moment. The counters are by member."""

    healthy: Counter[str] = field(default_factory=Counter)
    withdrawn: Counter[str] = field(default_factory=Counter)
    """Those in maintenance that is not overdue, on living or missing members."""
    awaited: Counter[str] = field(default_factory=Counter)
    """Those that have vanished, and still count as present."""
    planned: Counter[str] = field(default_factory=Counter)
    taken_out: set[str] = field(default_factory=set)
    """The members on which a person has put the service into maintenance."""
    restarts_until: float = -inf
    """Until when an instance that was healthy when it vanished may only be restarting."""
    valid_until: float = inf
    """When time alone will change the census."""

    @property
    def present(self) -> int:
        """How many instances are present."""
        return self.healthy.total() + self.withdrawn.total() + self.awaited.total()


class Presence:
    """Follows the living members one change at a time, and remembers what has vanished."""

    def __init__(self) -> None:
        self._services: dict[str, _Counted] = {}
        self._attended: set[str] = set()
        """The living members that a person has put into maintenance as a whole."""
        self._left_down: dict[str, set[str]] = {}
        """By living member, the services whose maintenance there is not planned (`DOWN_TAG`)."""

    def begin(self, services: Collection[str]) -> None:
        """Count these services from now on. All living members must be passed to `replace` anew."""
        self._services = {name: self._services.get(name) or _Counted() for name in services}
        for counted in self._services.values():
            counted.shares.clear()
        self._attended.clear()
        self._left_down.clear()

    def memory(self, service: str) -> tuple[dict[str, Gap], dict[str, int]]:
        """Return what has vanished of a service, and what is lost, as `restore` takes it."""
        counted = self._services[service]
        return dict(sorted(counted.gaps.items())[:REMEMBERED_MAX]), dict(counted.lost)

    def restore(self, service: str, gaps: Mapping[str, Gap], lost: Mapping[str, int]) -> None:
        """Continue with an earlier `memory`. Call this between `begin` and `replace`."""
        self._services[service] = _Counted(gaps=dict(gaps), lost=dict(lost))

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
        was_attended = name in self._attended
        was_down = self._left_down.pop(name, set())
        self._attended.discard(name)
        if is_attended := new is not None and is_taken_out(new):
            self._attended.add(name)
        if down := set() if new is None else _left_down(new):
            self._left_down[name] = down
        # `key[1]` is the name of the instance's service in lower case.
        services = {instance.key[1] for instance in (*before, *after)} & self._services.keys()
        for service in services:
            had = [instance for instance in before if instance.key[1] == service]
            has = [instance for instance in after if instance.key[1] == service]
            _replace(self._services[service], name, now, had=had, has=has)
        # While a person kept the member in maintenance, the gaps of withdrawn instances did not
        # expire. Now that this has ended, their time starts anew.
        if was_attended and not is_attended:
            for counted in self._services.values():
                if name in counted.gaps:
                    counted.gaps[name] = replace(counted.gaps[name], since=now)
        return bool(services) or is_attended is not was_attended or down != was_down

    def count(
        self,
        service: str,
        away: Iterable[Instance],
        missing: Mapping[str, Member],
        now: float,
        return_timeout: float,
    ) -> Census:
        """Return the census of a service, and turn its expired gaps into losses.

        `missing` are the members that have failed or are rebooting, and `away` are the service's
        instances on them that count as in maintenance.
        """

        def is_attended(name: str) -> bool:
            return name in self._attended or (name in missing and is_taken_out(missing[name]))

        # The tag of a failed deploy makes maintenance unplanned, unless a person has taken over.
        def is_left_down(name: str) -> bool:
            marked = _left_down(missing[name]) if name in missing else self._left_down.get(name, ())
            return service in marked and not is_attended(name)

        counted = self._services[service]
        census = Census()
        # The members on which an instance has maintenance of its own, not just its member's.
        drained = {name for name, share in counted.shares.items() if share.is_drained}
        census.healthy.update({name: share.healthy for name, share in counted.shares.items()})
        census.withdrawn.update({name: share.withdrawn for name, share in counted.shares.items()})
        for instance in away:
            census.withdrawn[instance.member.name] += 1
            if instance.service.health == "maint":
                drained.add(instance.member.name)
        census.healthy = +census.healthy  # The unary plus drops the members with a count of 0.
        census.withdrawn = +census.withdrawn
        planned = census.withdrawn.copy()
        for name, gap in list(counted.gaps.items()):
            # An instance that vanished during maintenance gets as long as a reboot or a deploy may
            # take, and has no limit while a person keeps its member in maintenance.
            until = gap.since + (return_timeout if gap.was_withdrawn else RESTART_TIME)
            if gap.was_withdrawn and is_attended(name):
                until = inf
            if now >= until:
                _note_loss(counted, name, counted.gaps.pop(name).present)
                continue
            # Instances that the member still has, or has again, must not count twice.
            awaited = max(0, gap.present - census.healthy[name] - census.withdrawn[name])
            census.awaited[name] = awaited
            census.valid_until = min(census.valid_until, until)
            if gap.was_withdrawn:
                planned[name] += awaited
            else:
                census.restarts_until = max(census.restarts_until, until)
        for name, at in list(counted.rebooted_at.items()):
            if now >= at + return_timeout:
                del counted.rebooted_at[name]
            else:
                census.valid_until = min(census.valid_until, at + return_timeout)
        # If a person takes out a member that has lost its instance, the instance counts as planned,
        # though not as present. That lets the person end the outage of the service.
        planned |= Counter({name: had for name, had in counted.lost.items() if is_attended(name)})
        census.planned.update({name: n for name, n in planned.items() if not is_left_down(name)})
        # Maintenance that an instance has inherited from a reboot is not a person's decision.
        drained -= counted.rebooted_at.keys()
        census.taken_out = {name for name in census.planned if name in drained or is_attended(name)}
        return census


def is_taken_out(member: Member) -> bool:
    """Whether a person has put the whole member into maintenance, which then has no time limit."""
    return health_in(member.tags) == "maint" and not member.unattended


def _replace(
    counted: _Counted, member: str, now: float, *, had: Sequence[Instance], has: Sequence[Instance]
) -> None:
    """Update `counted` for a member whose instances of one service change from `had` to `has`."""
    healthy = sum(instance.is_healthy for instance in has)
    withdrawn = [instance for instance in has if _is_present(instance) and not instance.is_healthy]
    counted.shares.pop(member, None)
    if healthy or withdrawn:
        is_drained = any(instance.service.health == "maint" for instance in withdrawn)
        counted.shares[member] = _Share(healthy, len(withdrawn), is_drained)
    # An instance that is withdrawn only with its whole member, for a reboot, may get maintenance of
    # its own when the member returns. Note that now, and forget it when none is withdrawn.
    if any(instance.member.unattended and instance.service.health != "maint" for instance in has):
        counted.rebooted_at[member] = now
    elif has and not withdrawn:
        counted.rebooted_at.pop(member, None)
    # A loss is made good when the member has as many instances as before, in any health.
    if len(has) >= counted.lost.get(member, inf):
        del counted.lost[member]
    # A gap closes when the instances are back. After maintenance one healthy instance suffices: a
    # deploy may start the new container first and remove the old one while both are withdrawn, so
    # the old number is never reached again.
    gap = counted.gaps.get(member)
    if gap is not None and (len(has) >= gap.present or (gap.was_withdrawn and healthy)):
        del counted.gaps[member]
    # If instances that counted as present have vanished, they leave a gap; an open gap keeps its
    # start. If only others have, such as critical ones, they are lost at once.
    was_present = list(filter(_is_present, had))
    if len(has) < len(was_present) and member not in counted.gaps:
        was_withdrawn = not (healthy or any(instance.is_healthy for instance in was_present))
        counted.gaps[member] = Gap(len(was_present), now, was_withdrawn)
    elif len(was_present) <= len(has) < len(had):
        _note_loss(counted, member, len(had))


def _note_loss(counted: _Counted, member: str, had: int) -> None:
    # `pop` moves the member to the end, so the oldest loss is the first to be forgotten.
    counted.lost[member] = max(had, counted.lost.pop(member, 0))
    if len(counted.lost) > REMEMBERED_MAX:
        del counted.lost[next(iter(counted.lost))]


def _left_down(member: Member) -> set[str]:
    return {tag.removeprefix(DOWN_TAG) for tag in member.tags if tag.startswith(DOWN_TAG)}


def _is_present(instance: Instance) -> bool:
    return instance.is_healthy or (instance.health == "maint" and not instance.is_overdue)

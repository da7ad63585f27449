"""Faults that the simulator lacks: of single links, whole machines, programs, disks and clocks."""

from contextlib import ExitStack
from dataclasses import dataclass
from math import inf

from twisted.internet.defer import CancelledError

from serfd.base.errors import CommandError
from serfd.features.failover.feature import FailoverFeature
from serfd.features.services.drain.feature import DrainFeature
from serfd.features.services.feature import ServicesFeature
from serfd.sim.faults import Kind
from serfd.sim.truth import Spell
from tests.sweep.audits import Span

LINK = "loses all that it sends to"
PACKETS = "loses all UDP"
SUSPEND = "is suspended"
PROGRAM = "has a bad program"
DISK = "has a full disk"
CLOCK = "has a wrong clock"
MAINTENANCE = "is in maintenance"
DRAINED = "drained"
"""What maintenance is `about` if the machine also gives up its resources."""


@dataclass
class Mishap:
    """One of these faults, and the time for which it lasted."""

    kind: str
    who: str
    since: float
    until: float = inf
    about: object = None
    """The machines that it cannot reach; the program and what it does; or the clock's error."""
    is_in_rush: bool = False
    """Whether it is one of the concurrent drains of `drain_all`."""

    def spells(self):
        """Return what the mishap is to the audits that know only the simulator's faults."""
        alike = {
            LINK: [(Kind.MUTE, self.who), *((Kind.DEAF, key) for key in self._targets)],
            PACKETS: [(Kind.PARTITION, self.who)],
            CLOCK: [(Kind.CLOCK, self.who)],
        }
        return [
            Spell(kind, (key,), self.since, self.until) for kind, key in alike.get(self.kind, ())
        ]

    def excludes(self, plan):
        """Whether the machine is no candidate meanwhile."""
        return self.kind == MAINTENANCE and (plan.minds_health or self.about == DRAINED)

    @property
    def may_delay_handover(self):
        """A `gained` that fails has begun in time all the same."""
        return self.kind not in (DISK, CLOCK) and self.about != ("gained", "fails")

    @property
    def _targets(self):
        return self.about if self.kind == LINK else ()


class Mishaps:
    """Each public method but `current` is an action of a plan."""

    def __init__(self, fleet):
        self._fleet = fleet
        self.all = []
        self.rushes = []
        """The times from the first of concurrent drains to the end of their maintenance."""

    def current(self, kind, key):
        """Return the mishap of this kind that a machine has now, if any."""
        now = (one for one in self.all if one.until == inf)
        return next((one for one in now if (one.kind, one.who) == (kind, key)), None)

    def cut_links(self, seconds, source, *targets):
        """Lose what one machine sends to some others. They all still reach the rest."""
        self._begin(LINK, source, seconds, targets).enter_context(
            self._fleet.cut([source], targets)
        )

    def cut_links_both_ways(self, seconds, source, *targets):
        self.cut_links(seconds, source, *targets)
        for target in targets:
            self.cut_links(seconds, target, source)

    def cut_holder_from_candidates(self, seconds):
        for key in self._fleet.holders():
            others = [other for other in self._fleet.plan.candidates if other != key]
            self.cut_links_both_ways(seconds, key, *others)

    def block_udp(self, seconds, key):
        others = [other for other in self._fleet.machines if other != key]
        stack = self._begin(PACKETS, key, seconds)
        stack.enter_context(self._fleet.cut([key], others, packets_only=True))
        stack.enter_context(self._fleet.cut(others, [key], packets_only=True))

    def suspend(self, seconds, key):
        """Unlike a paused daemon, a suspended machine finds no packets waiting when it wakes."""
        if self._fleet.machines[key].takes_orders:
            self._begin(SUSPEND, key, seconds).enter_context(self._fleet.partition([key]))
            self._fleet.pause(key, seconds)

    def spoil_program(self, seconds, program, how):
        """Let `gained` or `lost` of the holder fail or hang, and give it a reason to run."""
        for key in self._fleet.holders():
            if not self.current(PROGRAM, key):
                self._begin(PROGRAM, key, seconds, (program, how))
                self._fleet.reload(key, "owner")

    def fill_disk(self, seconds, key):
        if not self.current(DISK, key):
            self._begin(DISK, key, seconds)

    def set_clock(self, seconds, key, error):
        """Step the wall clock by `error` seconds, and correct it later."""
        if not self.current(CLOCK, key):
            self._begin(CLOCK, key, seconds, error)

    def drain(self, seconds, key):
        self.maintain(seconds, key, DRAINED)

    def drain_all(self, seconds, apart, *keys):
        """Let several operators drain a machine each, without force, so many seconds apart."""
        fleet = self._fleet
        self.rushes.append(rush := Span("", "drains", fleet.now, fleet.now + seconds))
        for place, key in enumerate(keys):
            fleet.after(place * apart, self._drain_with_care, key, rush.until)

    def maintain(self, seconds, key, about=None):
        machine = self._fleet.machines[key]
        if machine.takes_orders and not self.current(MAINTENANCE, key):
            mishap = self._note(MAINTENANCE, key, seconds, about)
            agent = machine.daemon.agent
            if about == DRAINED:
                beginning = _drain(agent, force=True, timeout=30.0)
            else:
                beginning = ServicesFeature.of(agent).registry.set_maintenance("", enable=True)
            beginning.addErrback(self._failed, key)
            self._plan_end(machine, mishap, seconds)

    def _drain_with_care(self, key, until):
        """Such a drain may wait before it changes anything, and only then is it a mishap."""
        fleet, machine = self._fleet, self._fleet.machines[key]

        def ordered(order):
            if order.is_drained and not self.current(MAINTENANCE, key):
                seconds = max(0.0, until - fleet.now)
                mishap = self._note(MAINTENANCE, key, seconds, DRAINED)
                mishap.is_in_rush = True
                self._plan_end(machine, mishap, seconds)

        if machine.takes_orders and not self.current(MAINTENANCE, key):
            fleet.record.note(key, "is to be drained")
            agent = machine.daemon.agent
            unfollow = FailoverFeature.of(agent).resources.follow(-len(self.rushes), ordered)
            draining = _drain(agent, force=False, timeout=until - fleet.now)
            draining.addErrback(self._failed, key).addCallback(lambda _: unfollow())

    def _failed(self, failure, key):
        if not failure.check(CommandError, CancelledError):
            self._fleet.after(0, failure.raiseException)
        self._fleet.record.note(key, "cannot finish the command:", failure.getErrorMessage())

    def _plan_end(self, machine, mishap, seconds):
        def finish():
            if mishap.until < inf:
                return
            if not machine.takes_orders:
                self._fleet.after(1.0, finish)
                return
            self._end_maintenance(machine)
            self._end(mishap)

        if self.current(DISK, machine.name):
            self._end_when_forgotten(machine, mishap)
        self._fleet.after(seconds, finish)

    # On a full disk a change of maintenance holds, but the command fails, and says that a restart
    # would undo it.

    def _end_when_forgotten(self, machine, mishap):
        if mishap.until < inf:
            return
        if (
            machine.takes_orders
            and not ServicesFeature.of(machine.daemon.agent).registry.maintenance()
        ):
            self._end(mishap)
            # The daemon that has forgotten it may have acted since its start, before this look.
            if (started_at := self._fleet.processes[machine.name].started_at) > mishap.since:
                mishap.until = started_at
        else:
            self._fleet.after(0.1, lambda: self._end_when_forgotten(machine, mishap))

    def _end_maintenance(self, machine):
        """The operator repeats the command until the end is stored."""

        def repeat():
            if not machine.takes_orders:
                self._fleet.after(1.0, repeat)
            elif not self.current(MAINTENANCE, machine.name):
                self._end_maintenance(machine)

        ending = ServicesFeature.of(machine.daemon.agent).registry.set_maintenance("", enable=False)
        ending.addErrback(lambda _: self._fleet.after(1.0, repeat))

    def _begin(self, kind, key, seconds, about=None):
        """Note a mishap; return the stack of what must be undone at its end."""
        stack = ExitStack()
        stack.callback(self._end, self._note(kind, key, seconds, about))
        self._fleet.after(seconds, stack.close)
        return stack

    def _note(self, kind, key, seconds, about):
        self.all.append(Mishap(kind, key, self._fleet.now, about=about))
        self._fleet.record.note(key, kind, f"{about or ''} for {seconds:.1f} s".strip())
        return self.all[-1]

    def _end(self, mishap):
        mishap.until = self._fleet.now
        self._fleet.record.note(mishap.who, f"no longer {mishap.kind}")


def _drain(agent, *, force, timeout):
    return DrainFeature.of(agent).drains.drain(
        "", reason="", keep=0, force=force, until_restart=False, timeout=timeout, delay=0.0,
        progress=None,
    )  # fmt: skip

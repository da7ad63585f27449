"""One run of the sweep: the story of a seed, the wait until all is well again, and the audit."""

import re
import traceback
from dataclasses import replace
from datetime import datetime
from hashlib import sha256
from itertools import combinations, product
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory

from serfd.events import UserEvent
from serfd.features.failover.election.rendezvous import hash_of, rank
from serfd.protocol.serf.joins import PAST_WINDOW
from serfd.sim.faults import Fault, Kind
from serfd.sim.inflict import inflict
from serfd.sim.process import MET, End
from serfd.sim.truth import Shares, Spell, Truth
from serfd.system.logs.formats import details_of
from serfd.testing.virtual_machine import EPOCH
from tests.sweep import deploy_audits, mirrors, operators
from tests.sweep.audits import REACTION, RECOVERY, Audit, Complaint
from tests.sweep.fitness import Fitness
from tests.sweep.fleet import Fleet
from tests.sweep.links import ROUND_TRIP
from tests.sweep.mishaps import DISK, MAINTENANCE
from tests.sweep.outputs import MONITORING, File
from tests.sweep.ownership import TIMEOUT, Outage, Ownership
from tests.sweep.plan import TURN, WARM_UP
from tests.sweep.stand_ins import IN_MEMORY, logging_to

SETTLING_MAX = 180.0
"""Seconds after the story until all must be well."""
CATCH_UP = 300.0
"""The default of `catch_up`: seconds until a turn that waits for a quorum is logged as missed."""
RESTORED = 60.0
"""Seconds in which a generated file comes back without a reload."""
SETTLED = 32.0
"""Seconds after which the first reporters rely on each other."""
ECHO = 5.0
"""Seconds after its start in which a node without a snapshot ignores gossip until it joins."""


class Run:
    """Plays a plan, and has the complaints."""

    def __init__(self, plan):
        self.plan, self.shares = plan, Shares()
        self.outage = Outage()
        """The longest one."""
        self._met_at = inf if plan.half else 0.0
        self._torn = set()
        """The machines that have lost the end of their snapshot."""
        with TemporaryDirectory(prefix="sweep-", dir=IN_MEMORY) as folder:
            self.fleet = fleet = Fleet(plan, Path(folder))
            with logging_to(fleet):
                try:
                    self._play()
                    self.complaints = sorted(self._audit())
                except Exception:  # noqa: BLE001 - it must not end a sweep of thousands of seeds
                    self.complaints = [Complaint(fleet.now, f"error: {traceback.format_exc(-6)}")]
                for daemon in filter(None, (one.daemon for one in fleet.machines.values())):
                    daemon.end()

    def _play(self):
        fleet, plan = self.fleet, self.plan
        fleet.boot()
        fleet.watch(WARM_UP - fleet.now)
        fleet.record.note("all", MET)
        for step in plan.steps:
            if isinstance(step, Fault):
                fleet.after(step.at, self._inflict, step)
            else:
                actors = fleet.mishaps, fleet.deploys, fleet.mirrors, fleet
                actor = next(one for one in actors if hasattr(one, step.method))
                fleet.after(step.at, getattr(actor, step.method), *step.arguments)
        self._watch(plan.seconds)
        ended_at, calm = fleet.now, 0
        while calm < 2 and fleet.now < ended_at + self._settling_max():
            self._watch(4)
            calm = 0 if any(self._unsettled(self._new_audit())) else calm + 1

    def _settling_max(self):
        up = {process.key for process in self.fleet.running} & set(self.plan.candidates)
        lacks_quorum = self.plan.job_has_quorum and len(up) < self._quorum
        return CATCH_UP + TURN if lacks_quorum else SETTLING_MAX

    def _watch(self, seconds):
        for _ in range(seconds):
            self.fleet.watch(1)
            if self._met_at == inf and self.fleet.all_list_all():
                self._met_at = self.fleet.now

    def _inflict(self, fault):
        fleet = self.fleet
        if not all(fleet.machines[key].takes_orders for key in fault.who):
            return
        if fault.kind is Kind.STALE_DISK:
            self._torn.update(fault.who)
        if fault.kind in (Kind.LEAVE, Kind.RETURN):
            back_after = fault.lasts if fault.kind is Kind.RETURN else inf
            fleet.stop_daemon(fault.who[0], leaves=True, back_after=back_after)
        else:
            inflict(fleet, fault, None)

    def _new_audit(self, shares=None):
        truth = self._truth()
        truth.spells += [spell for one in self.fleet.mishaps.all for spell in one.spells()]
        return Audit(truth, self.fleet.now, shares)

    def _truth(self):
        """Return the faults without the mishaps."""
        truth = Truth(self.fleet.history)
        if half := self.plan.half:
            for side in half, self.plan.names[len(half) :]:
                truth.spells.append(Spell(Kind.PARTITION, tuple(side), 0.0, self._met_at))
        return truth

    def _truth_for_leases(self):
        """The times that a lease promises hold while a round trip takes a sixteenth of it."""
        truth = self._truth()
        truth.spells += self.fleet.slow_links
        return truth

    @property
    def _quorum(self):
        return len(self.plan.candidates) // 2 + 1 if self.plan.has_quorum else 1

    def _audit(self):
        fleet, plan, audit = self.fleet, self.plan, self._new_audit(self.shares)
        yield from self._unsettled(audit)
        order = rank("db", plan.prefer, {key: hash_of(key) for key in plan.candidates})
        ownership = Ownership(fleet, self._truth_for_leases(), self.shares, order)
        self.outage = ownership.longest_outage()
        if plan.has_quorum:
            yield from ownership.complaints()
        else:
            programs = plan.takes["gained"] + plan.takes["lost"]
            holdings = list(map(self._until_given_up, fleet.holdings))
            yield from audit.two_holders(holdings, has_quorum=False, programs=programs)
            partial = [spell for one in fleet.mishaps.all for spell in one.spells()]
            out = [one for one in fleet.mishaps.all if one.excludes(plan)]
            yield from audit.no_holder(fleet.holdings, plan.candidates, self._quorum, partial, out)
        yield from operators.complaints(fleet, self._truth_for_leases(), self.shares)
        yield from Fitness(fleet, self._truth_for_leases()).complaints(self.shares)
        forced = [one for one in fleet.mishaps.all if one.kind == MAINTENANCE]
        yield from deploy_audits.complaints(fleet.deploys.log, audit, plan.healthy_min, forced)
        yield from deploy_audits.brakes(fleet, audit, forced)
        yield from self._backends()
        yield from fleet.mirrors.false_ends(audit)
        yield from audit.overlaps(one for one in fleet.programs if one.what in ("once", "long"))
        for at, record in fleet.log:
            details = details_of(record) or ""
            if "Traceback" in details and not details.rstrip().endswith(mirrors.REFUSAL):
                yield Complaint(at, f"error: {record.name}: {record.getMessage()}\n{details}")

    def _until_given_up(self, held):
        """A stop that has failed keeps other members waiting for `timeout`, and no longer."""
        stops = held.runs(self.fleet.programs, "lost")
        limits = [one.since + TIMEOUT for one in stops if one.has_failed]
        return replace(held, until=min([held.until, *limits]))

    def _unsettled(self, audit):
        """Yield what must be put right in the end. The run goes on until there is nothing."""
        fleet, plan, now = self.fleet, self.plan, self.fleet.now
        up = {process.key for process in fleet.running}
        if not fleet.all_list_all() or fleet.network.is_disturbed:
            yield Complaint(now, f"apart: {fleet.disagreement or 'there are several clusters'}")
        holders = [key for key in sorted(up) if fleet.machines[key].holding]
        if len(holders) != (len(up & set(plan.candidates)) >= self._quorum):
            yield Complaint(now, f"holders in the end: {holders}")
        followers = [key for key in sorted(up) if fleet.machines[key].following]
        if plan.has_follower and followers != holders:
            yield Complaint(now, f"followers in the end: {followers}, but {holders} hold")
        healthy = up & set(plan.backends)
        monitors = plan.readers_by_default(MONITORING)
        for reader, listed in fleet.listings[-1][1].items():
            can_know = healthy and len(up) > 1
            expected = healthy
            if reader in monitors and listed is not None:
                gone = listed & set(plan.backends) - up
                expected = healthy | {key for key in gone if not audit.saw_leave(reader, key, now)}
            if audit.shares.judges("lists are exact in the end", can_know) and listed != expected:
                yield Complaint(now, f"list in the end: {reader} has {listed and sorted(listed)}")
        full_disks = [one for one in fleet.mishaps.all if one.kind == DISK]
        quorum = self._quorum if plan.job_has_quorum else 0
        yield from audit.turns(*self._turns(), plan.candidates, full_disks, quorum)
        yield from deploy_audits.versions_in_the_end(fleet, audit)
        yield from fleet.mirrors.unsettled(audit, WARM_UP + plan.seconds)
        heard = {process: _heard(process) for process in fleet.started}
        for check in self._posts, self._new_events, self._old_events:
            yield from check(audit, heard)

    def _backends(self):
        def cannot_list(reader, now):
            return any(who == reader and since <= now <= until for who, since, until in excused)

        def may_drop(reader, backend, now):
            is_in_maintenance = any(
                one.who == backend and one.since <= now <= one.until + RECOVERY
                for one in maintenances
            )
            may_be_displaced = backend in plan.movers and len(plan.movers) > 1
            return is_in_maintenance or may_be_displaced or cannot_list(reader, now)

        def judge(readers):
            listings = [
                (now, {reader: lists[reader] for reader in lists if reader in readers})
                for now, lists in fleet.listings
            ]
            return audit.backends(
                listings, plan.backends, plan.names, cannot_list, servers, monitors
            )

        fleet, plan, audit = self.fleet, self.plan, self._new_audit(self.shares)
        excused = [*self._spoiled(), *self._early_joins()]
        maintenances = [one for one in fleet.mishaps.all if one.kind == MAINTENANCE]
        servers = [key for key, one in fleet.machines.items() if not isinstance(one.output, File)]
        monitors = plan.readers_by_default(MONITORING)
        yield from audit.targets(fleet.listings, monitors, may_drop)
        hosts_files = plan.readers_by_default({"hosts"})
        yield from judge(hosts_files)
        for one in maintenances:  # the other outputs drop such a backend
            audit.truth.spells.append(Spell(Kind.MUTE, (one.who,), one.since, one.until))
        yield from judge(set(plan.names) - hosts_files)

    def _spoiled(self):
        """Yield the machines that have lost their file or cannot write it, and for which time."""
        for at, who, _, _ in self.fleet.happened("loses its file"):
            reloads = [one.time for one in self.fleet.happened("reloads") if one.who == who]
            until = min([self._restored_by(who, at), *(one for one in reloads if one > at)])
            yield who, at, until + REACTION
        for one in self.fleet.mishaps.all:
            if one.kind == DISK and isinstance(self.fleet.machines[one.who].output, File):
                yield one.who, one.since, self._restored_by(one.who, one.until)

    def _early_joins(self):
        """Yield the daemons that have met others before a slow member, and the time in between.

        Say n1 and n2 restart, and meet each other. Neither can tell whether n0 is dead or slow
        until its state can have arrived: TCP takes one round trip to connect, and one to ask.
        """
        fleet = self.fleet
        for slow, process in product(fleet.slow_links, fleet.started):
            met_at, (key,) = fleet.met_at(process), slow.who
            if process.key != key and slow.since <= met_at <= slow.until:
                yield process.key, met_at, min(fleet.met_at(process, key), met_at + 2 * ROUND_TRIP)

    def _restored_by(self, key, since):
        """Return when a daemon has had the time to write its file; it has none while paused."""
        until = since + RESTORED
        for pause in sorted(
            self._truth().during(since, inf, {Kind.PAUSE}), key=lambda it: it.since
        ):
            if key in pause.who and pause.since <= until:
                until += pause.until - max(since, pause.since)
        return until

    def _turns(self):
        """Return the runs of each turn of the story, and the turns that are logged as missed."""
        times = range(2 * TURN, int(WARM_UP + self.plan.seconds), TURN)
        by_id = {sha256(f"once at {EPOCH + at:.0f}".encode()).hexdigest()[:16]: at for at in times}
        runs, missed = {at: [] for at in times}, set()
        for time, who, line in self.fleet.once_runs:
            (identity,) = re.findall("[0-9a-f]{16}", line)
            if identity in by_id:
                runs[by_id[identity]].append((time, who))
        for line in (record.getMessage() for _, record in self.fleet.log):
            if line.startswith(("Job 'once' has missed", "Job 'once' may have missed")):
                dates = map(datetime.fromisoformat, re.findall(r"[\d-]+T[\d:]+Z", line))
                ends = [date.timestamp() - EPOCH for date in dates]
                missed.update(turn for turn in times if ends[0] <= turn <= ends[-1])
        return runs, missed

    def _posts(self, audit, heard):
        """Each user event and each crash is posted; by reporters without a fault, only once."""
        fleet, candidates, judges = self.fleet, set(self.plan.candidates), audit.shares.judges
        reporters = [one for one in fleet.running if one.key in candidates]
        reloads = fleet.happened("reloads", about="webhook")
        for name, (at, _) in fleet.sent.items():
            posts = fleet.posts[name]
            has_reporter = any(name in heard[one] for one in reporters)
            if judges("events are posted", has_reporter) and not posts:
                yield Complaint(at, f"lost post: {name}")
            last = posts[-1][0] if posts else at
            steady = candidates - audit.truth.ailing(at - RECOVERY, last)
            steady -= {one.who for one in reloads if at - RECOVERY <= one.time <= last}
            if any(
                one.who[1:] for one in audit.truth.during(at - RECOVERY, last, {Kind.PARTITION})
            ):
                steady.clear()  # each group takes the other for failed
            posters = [who for _, who in posts if who in steady]
            if judges("events are not posted twice", steady and at > SETTLED) and posters[1:]:
                yield Complaint(at, f"repeated post: {name}, by {' and '.join(posters)}")
        for gone in fleet.ended(End.CRASHED):
            saw = any(fleet.has_seen(one, gone) for one in reporters)
            if judges("crashes are posted", saw) and not fleet.posts[gone.key]:
                yield Complaint(gone.ended_at, f"lost post: the crash of {gone.key}")

    def _new_events(self, audit, heard):
        """A node handles every event that is sent after it has joined."""
        running, judges = self.fleet.running, audit.shares.judges
        for (name, (at, sender)), process in product(self.fleet.sent.items(), running):
            if process.started_at < at:
                is_known = any(name in heard[one] for one in running)
                joined_at = max(self.fleet.joined_at.get(one, inf) for one in (process, sender))
                is_due = is_known and joined_at < at
                if judges("events are handled", is_due) and name not in heard[process]:
                    yield Complaint(at, f"lost event: {process.key} never handles {name}")

    def _old_events(self, audit, heard):
        """A restarted node handles no event that its snapshot, or every other node, has seen."""
        fleet, judges = self.fleet, audit.shares.judges

        def knows(process, name, time):
            """It has handled the event, or has learned at its join that it is a past one."""
            if heard[process].get(name, inf) < time:
                return True
            return self.fleet.met_at(process) < time and is_past(name, process)

        def is_past(name, process):
            joined_at = self.fleet.met_at(process)
            others = [
                one for one in fleet.started
                if one is not process and one.started_at <= joined_at <= (one.ended_at or inf)
            ]  # fmt: skip
            # A member that answers a join cannot know whether the joiner has got in through another
            # one a moment before. So its state omits the digests of the last second's events, which
            # may be new to the joiner: twice rather than never (docs/spec/choices.md).
            before = min(process.started_at, joined_at - PAST_WINDOW)
            return all(knows(one, name, before) for one in others)

        def had_nobody_to_ask(name, process, *, rejoins):
            """Until it has joined, a node takes gossiped events for new ones, to lose none."""
            at, start = heard[process].get(name, inf), process.started_at
            blocks = audit.truth.during(start, start, {Kind.NO_STREAMS})
            ends = [it.until for it in blocks if process.key in it.who]
            return (start if rejoins else start + ECHO) <= at <= max([fleet.met_at(process), *ends])

        for old, new in combinations(fleet.started, 2):
            if old.key != new.key:
                continue
            left = audit.truth.ailing(old.ended_at, new.started_at, {Kind.LEAVE})
            rejoins = self.plan.snapshots and old.key not in left
            has_snapshot = rejoins and old.key not in self._torn
            for name, at in heard[old].items():
                is_saved = has_snapshot and at + REACTION < old.ended_at
                is_due = is_saved or (
                    is_past(name, new) and not had_nobody_to_ask(name, new, rejoins=rejoins)
                )
                if judges("events are not handled again", is_due) and name in heard[new]:
                    yield Complaint(new.started_at, f"repeated event: {name} on {new.key}")


def _heard(process):
    """Return when a process handled each of the story's events."""
    return {
        event.payload.decode(): at
        for at, event in process.events
        if isinstance(event, UserEvent) and event.name == "alert"
    }

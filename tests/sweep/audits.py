"""Compares what plugins did with what really happened; for the sweep and for the nemesis.

No audit asks a node for its opinion. Each yields complaints, and counts what it exempts.
"""

from dataclasses import dataclass
from itertools import combinations, permutations
from math import inf
from typing import NamedTuple

from serfd.sim.faults import Kind
from serfd.sim.truth import AFTERMATH, ALL, DOWN, SILENT, Shares

REACTION = 1.0
"""Seconds that count as "at once"."""
STARTUP = 12.0
"""Seconds in which a daemon that starts has joined, has run its checks, and is listed."""
DETECTION = 40.0
"""Seconds in which a healthy node has noticed a crash."""
PER_CRASH = 4.0
"""Seconds more for each member that is down beyond two: the survivors probe them one by one."""
RECOVERY = 60.0
"""Seconds in which healthy nodes have found each other again."""
ORDERLY = frozenset({Kind.LEAVE, Kind.BOUNCE})
"""A leave and a restart: the network is healthy, and the plugins are stopped."""


class Complaint(NamedTuple):
    """Something that must not happen."""

    at: float
    what: str


@dataclass
class Span:
    """The time for which a machine ran a program, or held a thing."""

    who: str
    what: str
    since: float
    until: float = inf
    has_failed: bool = False

    def runs(self, programs, what):
        """Return the runs of one program that began on the same machine during this time."""
        return [
            run for run in programs
            if (run.who, run.what) == (self.who, what) and self.since <= run.since < self.until
        ]  # fmt: skip


class Audit:
    def __init__(self, truth, end, shares=None):
        self.truth, self.end = truth, end
        self.shares = shares or Shares()

    def two_holders(self, holdings, *, has_quorum, programs):
        """No two machines hold at once; without a quorum, only on a healthy network.

        A holder is exempt from the moment its daemon freezes or dies, until the daemon has had the
        time to release: `programs` is how long `gained` and `lost` take together.
        """
        judged = []
        for held in holdings:
            until = min(held.until, self.end)
            if has_quorum:
                spells = self.truth.during(held.since, until, {Kind.PAUSE, Kind.CRASH})
                spells, after = [one for one in spells if held.who in one.who], programs + REACTION
            else:
                spells, after = self.truth.during(0, until, ALL - ORDERLY), RECOVERY
            parts = without((held.since, until), [(s.since, s.until + after) for s in spells])
            judged += [Span(held.who, held.what, *part) for part in parts]
            check = f"seconds of holding, {'with' if has_quorum else 'without'} a quorum: alone"
            self._count(check, parts, until - held.since)
        for one, other in combinations(judged, 2):
            since, until = max(one.since, other.since), min(one.until, other.until)
            if since < until:
                both = f"{one.who} and {other.who} hold {one.what} for {until - since:.2f} s"
                yield Complaint(since, f"two holders{' (no quorum)' * (not has_quorum)}: {both}")

    def no_holder(self, holdings, candidates, quorum, partly_reachable=(), excluded=()):
        """A quorum of candidates that are well is not without a holder for `RECOVERY` seconds.

        A holder that is down, frozen or cut off from that quorum does not count. The spells
        in `partly_reachable` are no such cut: TCP or other members still show that it lives.
        `excluded` are the mishaps during which a machine is no candidate.
        """
        cuts = [s for s in self.truth.spells if s.kind in SILENT and s not in partly_reachable]
        served, well = [], []
        for held in holdings:
            holes = [(one.since, one.until) for one in cuts if held.who in one.who]
            served += without((held.since, held.until), holes)
        for group in combinations(candidates, quorum):
            spells = [one for one in self.truth.spells if set(one.who) & set(group)]
            spells += [one for one in excluded if one.who in group]
            for part in without((0, self.end), [(one.since, one.until) for one in spells]):
                well.append(part)
                for since, until in without(part, served):
                    if until - since > RECOVERY:
                        why = f"for {until - since:.0f} s, though {' '.join(group)} are well"
                        yield Complaint(since, f"no holder: {why}")
        whole = 0, self.end
        due = [(since + RECOVERY, until) for since, until in well if since + RECOVERY < until]
        self._count("seconds: candidates are well", without(whole, without(whole, well)), self.end)
        examined = without(whole, without(whole, due))
        self._count("seconds: there is a holder", examined, self.end, least=0.0)

    def backends(
        self, listings, backends, members, exempt=lambda reader, now: False, servers=(), monitors=()
    ):
        """No healthy backend is missing from a file or an answer, and no dead one stays in it.

        A reader that loses its network or restarts must keep its list, or answer with an error.
        Only one that is cut off together with others may drop the backends of the other side.
        No reader lists a dead backend again that it has dropped, whatever happens to it.
        `servers` are the readers that answer requests; the others write a file.
        `monitors` keep failed backends, and so must drop only those that they have seen leave.
        """
        truth, judges, had = self.truth, self.shares.judges, {}
        for now, lists in listings:
            unsettled = truth.ailing(now - RECOVERY, now)
            recent = truth.during(now - AFTERMATH, now, SILENT | {Kind.SLOW, Kind.NO_STREAMS})
            down = truth.during(now, now, DOWN)
            noticed = now - DETECTION - PER_CRASH * len(down[2:])
            dead = {one.who[0] for one in down if one.since < noticed}
            able = set(members) - truth.ailing(now - STARTUP, now, DOWN)
            able -= truth.ailing(now - RECOVERY, now, SILENT - DOWN | {Kind.NO_STREAMS})
            for reader, listed in lists.items():
                is_judged = not exempt(reader, now)
                has_company = any(one != reader and one not in unsettled for one in members)
                is_well = is_judged and now > STARTUP and reader not in unsettled and has_company
                # No empty file is written.
                has_list = reader in servers or not unsettled.issuperset(backends)
                if is_well and has_list and listed is None:
                    yield Complaint(now, f"no answer: {reader} is well, but lists no backends")
                may_be_last = reader not in servers and able.isdisjoint(backends)
                can_drop = is_judged and {reader} < able and not may_be_last  # no file is emptied
                for backend in backends:
                    if backend in dead and (
                        reader not in monitors or self.saw_leave(reader, backend, now)
                    ):
                        is_dropped = is_judged and reader in had and backend not in had[reader]
                        is_due = (can_drop or is_dropped) and listed is not None
                        judges("dead backends are not listed", is_due)
                        if is_due and backend in listed:
                            yield Complaint(now, f"dead backend: {reader} lists {backend}")
                    own = [one for one in recent if backend in one.who]
                    if any(one.until > now for one in own):
                        continue
                    apart = any(reader in one.who and one.who[1:] for one in recent)
                    is_kept = backend in had.get(reader, ()) and not own and not apart
                    is_due = is_judged and (is_kept or (is_well and backend not in unsettled))
                    is_due = judges("healthy backends are listed", is_due and listed is not None)
                    if is_due and backend not in listed:
                        yield Complaint(now, f"missing backend: {reader} does not list {backend}")
                if listed is not None:
                    had[reader] = listed

    def saw_leave(self, reader, backend, now):
        """Whether a backend is gone because it has left, and no fault kept that from a reader."""
        for leave in self.truth.during(now, now, {Kind.LEAVE}):
            if backend in leave.who:
                around = self.truth.during(leave.since - AFTERMATH, leave.since + STARTUP)
                faults = [one for one in around if one is not leave]
                return all(one.who and not {reader, backend} & set(one.who) for one in faults)
        return False

    def targets(self, listings, monitors, may_drop):
        """A monitor keeps each target whatever fails, so that `up == 0` can fire for it.

        It may drop one that has left, or for which `may_drop(reader, backend, now)` holds. A
        monitor that has left itself returns as a new member, and has to learn the targets again.
        """
        had = {}
        for now, lists in listings:
            left = self.truth.ailing(now - RECOVERY, now, {Kind.LEAVE})
            for reader in sorted(monitors):
                listed = lists.get(reader)
                if listed is None:
                    continue
                for backend in sorted(had.get(reader, ())):
                    is_due = left.isdisjoint((backend, reader))
                    is_due = is_due and not may_drop(reader, backend, now)
                    if self.shares.judges("targets stay listed", is_due) and backend not in listed:
                        yield Complaint(now, f"dropped target: {reader} no longer lists {backend}")
                had[reader] = listed

    def turns(self, runs, missed, candidates, full_disks=(), quorum=0):
        """Each turn of a `once` job runs once; after a fault twice, or it is logged as missed.

        `runs`: for the time of each turn, when it was run and by which machine. With a `quorum`,
        no partition excuses a second run, and a turn may be missed while too few members are up.
        """
        truth, judges = self.truth, self.shares.judges
        for at, its_runs in runs.items():
            machines = [who for _, who in its_runs]
            faults = truth.during(at - RECOVERY, at + AFTERMATH, ALL - ORDERLY)
            is_orderly = not any(not one.who or set(one.who) & set(candidates) for one in faults)
            witnesses = set(candidates) - truth.ailing(at - STARTUP, at + RECOVERY, DOWN)
            must_run = is_orderly and len(witnesses) >= quorum
            is_silent = not machines and (must_run or at not in missed)
            if judges("turns of a job: run, or logged", witnesses) and is_silent:
                yield Complaint(at, "lost turn: nobody runs it")
            # Without a quorum, each side of a partition runs it; a single machine is no side.
            # A fault that begins after a run does not explain it.
            last = max((time for time, _ in its_runs), default=at)
            splits = truth.during(at - RECOVERY, last, {Kind.PARTITION})
            is_split = any(one.who[1:] for one in splits)
            # But n1 is half of a pair if n3 was away when it was cut off, even after n3's return.
            cut_at = min([at, *(one.since for one in truth.during(at, last, SILENT - DOWN))])
            absent = truth.ailing(at - AFTERMATH, last, SILENT)
            absent |= truth.ailing(cut_at - AFTERMATH, cut_at, SILENT)
            absent &= set(candidates)
            is_single = judges(
                f"turns of a job{' with a quorum' if quorum else ''}: not twice",
                quorum or is_orderly or not (is_split or len(absent) > 1),
            )
            is_own_repeat = any(
                who == other and not self._is_forgotten(who, first, second, full_disks, candidates)
                for (first, who), (second, other) in combinations(its_runs, 2)
            )
            if (is_single and len(machines) > 1) or is_own_repeat:
                yield Complaint(at, f"repeated turn: {' and '.join(machines)} run it")

    def _is_forgotten(self, key, at, by, full_disks, candidates):
        """Whether a machine could neither save a run nor tell of it, and has since restarted."""
        is_unsaved = any(one.who == key and one.since <= at < one.until for one in full_disks)
        silent = self.truth.ailing(at, at, SILENT)
        is_alone = key in silent or set(candidates) <= {key, *silent}
        return is_unsaved and is_alone and key in self.truth.ailing(at, by, DOWN)

    def overlaps(self, runs):
        """A job does not overlap itself on a machine."""
        last = {}
        for run in runs:
            self.shares.judges("runs of a job: no overlap", condition=True)
            if run.since < last.get((run.who, run.what), 0):
                yield Complaint(run.since, f"overlap: {run.who} starts `{run.what}`, which runs")
            last[run.who, run.what] = run.until

    def _count(self, check, parts, seconds, **least):
        judged = sum(until - since for since, until in parts)
        self.shares.count(check, judged=round(judged), cases=round(seconds), **least)


def without(whole, holes):
    """Return the parts of an interval that none of the others covers."""
    (since, until), parts = whole, []
    for start, end in sorted(holes):
        parts.append((since, min(start, until)))
        since = max(since, end)
    return [(start, end) for start, end in [*parts, (since, until)] if start < end]


def count_excuses(truth, shares, keys, times):
    """Record in `shares` how much the check for false failures was able to judge."""
    # Each ordered pair of running places among `keys` is one case at each time. It is exempt if
    # a fault would have excused the first for declaring the second failed.
    for now in times:
        for pair in permutations(set(keys) - truth.ailing(now, now, DOWN), 2):
            shares.judges("no false failure, by pair and second", not truth.excuse(*pair, now))

"""Audits the four properties of docs/spec/leases.md, for a resource with a majority quorum.

They are judged by what the network, the machines and the programs really did.
"""

from itertools import combinations, pairwise, product
from math import inf
from typing import NamedTuple

from serfd.sim.faults import Kind
from serfd.sim.truth import DOWN
from tests.sweep.audits import REACTION, Complaint, Span, without
from tests.sweep.fitness import Fitness
from tests.sweep.mishaps import LINK, MAINTENANCE, PACKETS, PROGRAM

LEASE, ALLOWANCE, TIMEOUT = 4.0, 3.0, 30.0
"""The defaults of the settings, which the plans keep."""
REQUEST = 1.05 * LEASE + ALLOWANCE
"""Seconds for which a holder's request lasts, and so for which a crashed voter may lack one."""
PROGRESS = LEASE + ALLOWANCE + 2.0
"""Seconds after the last fault in which somebody holds."""
RANK_TIMEOUT, OFFER = 2.0, 2.0
"""With `rank`, the seconds more for the scores, and for each better candidate that is silent."""
MEETING = 1.5
"""Seconds for which a daemon's join may go on if one of its addresses is silent."""
HANDOVER = 0.3
"""Seconds that count as one round trip."""
STEP = LEASE / 16
"""Seconds for which a candidate lets a better one go first. One of them fits into `HANDOVER`."""
UNRELIABLE = frozenset({Kind.LOSS, Kind.SLOW, Kind.JUMBLE})
"""While these last, nobody can say which machines exchange packets in time."""
HARMLESS = DOWN | {MAINTENANCE, Kind.NO_STREAMS}
"""These stop no packet between two running daemons."""
_STEPS = ("gained", "lost")


class Outage(NamedTuple):
    """A time without a holder, in which a candidate could exchange packets with a majority."""

    seconds: float = 0.0
    since: float = 0.0
    cause: str = ""


class Ownership:
    def __init__(self, fleet, truth, shares, rank):
        """`truth` has only the simulator's faults. `rank` is higher for a better candidate."""
        self._fleet, self._truth, self._shares, self._rank = fleet, truth, shares, rank
        self._plan, self._mishaps, self._end = fleet.plan, fleet.mishaps.all, fleet.now
        self._voters = fleet.plan.candidates
        self._fitness = Fitness(fleet, truth)
        self._quorum = len(self._voters) // 2 + 1
        self._ranking = RANK_TIMEOUT + OFFER * len(self._voters[1:]) if self._plan.scores else 0.0
        self._reloads = fleet.happened("reloads", about="owner")
        times = {0.0, self._end, *(one.time for one in self._reloads)}
        for one in *truth.spells, *self._mishaps:
            times.update((one.since, min(one.until, self._end)))
        times.update(at for one in fleet.moves for at in (one.since, one.until))
        times.update(one.ended_at for one in fleet.started if not one.is_running)
        times.update(at for one, at in fleet.joined_at.items() if one.key in self._voters)
        self._joins = [
            Span(one.key, other, one.started_at, self._knows_at(one, other))
            for one, other in product(fleet.started, self._voters)
            if one.key in self._voters and one.key != other
        ]
        """The times in which a new daemon cannot know another voter, and so does not answer it."""
        times.update(one.until for one in self._joins)
        self._periods = list(pairwise(sorted(times)))
        """The times in which no fault begins or ends."""

    def _knows_at(self, process, other):
        """A daemon knows all voters once it has joined, unless one of the two lacks TCP."""
        met_at = self._fleet.met_at(process)
        if {process.key, other} & self._truth.ailing(process.started_at, met_at, {Kind.NO_STREAMS}):
            met_at = max(met_at, self._fleet.met_at(process, other))
        return min(met_at, self._end_of(process))

    def _end_of(self, process):
        return self._end if process.is_running else process.ended_at

    def complaints(self):
        yield from self._exclusion()
        yield from self._progress()
        yield from self._stability_and_handover()

    def longest_outage(self):
        """Nothing is exempt here, not even the waits that the properties allow. Needs no quorum."""
        gaps = []
        for since, until in self._periods:
            if any(self._is_able(key, since) for key in self._voters):
                holdings = [
                    (one.since, one.until)
                    for one in self._fleet.holdings
                    if self._has_quorum(one.who, since, is_lucky=True)
                ]
                for start, end in without((since, until), holdings):
                    goes_on = gaps and gaps[-1][1] == start
                    gaps.append((gaps.pop()[0] if goes_on else start, end))
        if not gaps:
            return Outage()
        since, until = max(gaps, key=lambda gap: gap[1] - gap[0])
        return Outage(until - since, since, self._cause(since, until))

    def _cause(self, since, until):
        """Name the wait that the protocol demands, and the faults that began or ended just then."""
        free_at, wait = max(self._waits(until), default=(0.0, ""))
        causes = [wait] if self._plan.has_quorum and free_at > since else []
        faults = [(one, str(one)) for one in self._truth.spells]
        faults += [(one, f"{one.who} {one.kind}") for one in self._mishaps]
        for fault, what in sorted(faults, key=lambda each: each[0].since):
            if since - REQUEST <= fault.since < until or since - REQUEST <= fault.until < until:
                end = f" to {fault.until:.1f}" if fault.until < inf else ""
                causes.append(f"{what} (at {fault.since:.1f}{end} s)")
        return "; ".join(causes) or "no fault"

    def _exclusion(self):
        """No two hold, unless one's daemon is frozen or dead, or its stop overruns its time."""
        judged, takes = [], self._plan.takes
        for held in self._fleet.holdings:
            until = min(held.until, self._end)
            holes = [
                (one.since, one.until + takes["gained"] + takes["lost"] + REACTION)
                for one in self._truth.during(held.since, until, {Kind.PAUSE, Kind.CRASH})
                if held.who in one.who
            ]
            holes += [(overrun, until)] if (overrun := self._overrun_at(held)) < until else []
            parts = without((held.since, until), holes)
            judged += [Span(held.who, held.what, *part) for part in parts]
            self._count("seconds of holding, with a quorum: alone", parts, until - held.since)
        for one, other in combinations(judged, 2):
            since, until = max(one.since, other.since), min(one.until, other.until)
            if since < until:
                both = f"{one.who} and {other.who} hold {one.what} for {until - since:.2f} s"
                yield Complaint(since, f"two holders: {both}")

    def _overrun_at(self, held):
        """Return when a stop that failed has had its time: `timeout`, if the voters hear of it."""
        stops = [one for one in held.runs(self._fleet.programs, "lost") if one.has_failed]
        if not stops:
            return inf
        began = stops[0].since
        # `allowance` is for the whole group, whose follower stops first.
        followers = [
            one.since for one in held.runs(self._fleet.programs, "down") if one.since <= began
        ]
        group_began = max(followers) if followers and began - max(followers) < ALLOWANCE else began
        for since, until in self._periods:
            if until > began and since < began + TIMEOUT and not self._has_quorum(held.who, since):
                return max(since, group_began + ALLOWANCE)
        return began + TIMEOUT

    def _progress(self):
        """If a candidate can exchange packets with a quorum, somebody holds in `PROGRESS`."""
        calm, judged, seconds = [], [], 0.0
        for since, until in self._periods:
            able = [key for key in self._voters if self._is_able(key, since)]
            due = max(since, self._free_at(until)) + PROGRESS + self._ranking
            if not able:
                continue
            seconds += until - since
            if due >= until:
                continue
            calm.append((since, until))
            judged.append((due, until))
            served = list(self._served(since))
            for start, end in without((due, until), served):
                if start == due or end - start > self._longest_handover(able, since):
                    why = f"for {end - start:.2f} s too long, though {able[0]} has a quorum"
                    yield Complaint(start, f"no holder: {why}")
        self._count("seconds with a quorum: in a calm that reaches a deadline", calm, seconds)
        self._count("seconds with a quorum: there is a holder", judged, seconds, least=0.0)

    def _longest_handover(self, able, time):
        """A successor waits a step for each silent candidate, and one more if that is new to it."""
        silent = max(sum(not self._links(key, it, time) for it in self._voters) for key in able)
        return HANDOVER + STEP * silent

    def _served(self, time):
        """Yield when the machines hold that may have a quorum at this time."""
        for held in self._fleet.holdings:
            if self._has_quorum(held.who, time):
                yield held.since, held.until
            elif self._has_quorum(held.who, time, is_lucky=True):
                yield held.since, held.until + PROGRESS + self._ranking  # its luck may end

    def _free_at(self, until):
        """Return until when the voters must assume that somebody starts or stops the resource."""
        return max((at for at, _ in self._waits(until)), default=0.0)

    def _waits(self, until):
        """Yield the end of each such wait that has begun by then, and its reason."""
        # n2 bids, n1 grants it, and n2 is cut off. n1 cannot know whether its vote has arrived.
        for bid in self._fleet.bids:
            silent_at = self._loses_quorum_at(bid.who, bid.since, bid.since + REACTION)
            if silent_at < until:
                yield silent_at + TIMEOUT, f"{bid.who} fell silent during its bid"
        for run in self._fleet.programs:
            is_unsure = run.what == "gained" or (run.what == "lost" and run.has_failed)
            if is_unsure and run.since < until:
                for silent_at in self._quorum_losses(
                    run.who, run.since, self._over_at(run) + LEASE
                ):
                    if silent_at < until:
                        yield silent_at + TIMEOUT, f"{run.who} fell silent during `{run.what}`"
                if run.has_failed:
                    yield min(run.until, run.since + TIMEOUT), f"`{run.what}` failed on {run.who}"
        for _, wait in self._fitness.restart_waits():
            if wait.since < until and not self._is_back(wait, until):
                yield wait.until, f"{wait.who} is restarting, with `wait_for_restart`"
        for process in self._fleet.without_state:
            is_voter = process.key in self._voters and process.started_at < until
            if is_voter and not self._has_asked_all(process, until):
                yield process.started_at + TIMEOUT, f"{process.key} started without its votes"

    def _is_back(self, wait, until):
        """Whether a holder that has stopped has a new daemon, which can take the resource again."""
        since = max(since for since, _ in self._periods if since < until)
        starts = (one.started_at for one in self._fleet.started if one.key == wait.who)
        return any(wait.since < at <= since for at in starts) and self._is_able(wait.who, since)

    def _over_at(self, run):
        """A `gained` that has failed is repeated, so the start goes on until the next program."""
        if run.what != "gained" or not run.has_failed:
            return run.until
        fleet = self._fleet
        ends = [one.since for one in fleet.programs if one.who == run.who and one.what in _STEPS]
        ends += [one.until for one in fleet.holdings if one.who == run.who]
        return min((at for at in ends if at >= run.until), default=self._end)

    def _has_asked_all(self, process, before):
        """A voter without its state may have forgotten a request, and only its maker can tell.

        A witness asks nobody. It needs a holder, or a candidate that hears from all voters.
        """
        for since, until in self._periods:
            is_long = process.started_at <= since < min(until - REACTION, before)
            if is_long and self._reaches_all(process.key, since):
                askers = (key for key in self._voters if self._is_able(key, since))
                is_held = any(one.since <= since < one.until for one in self._fleet.holdings)
                if is_held or any(self._reaches_all(key, since) for key in askers):
                    return True
        return False

    def _reaches_all(self, one, time):
        return all(
            self._links(one, key, time) and self._has_joined(key, time) for key in self._voters
        )

    def _stability_and_handover(self):
        """A fit holder lets go only for an operator or a better candidate, who starts at once."""
        judges = self._shares.judges
        for held in self._fleet.holdings:
            stops = held.runs(self._fleet.programs, "lost")
            if not stops:
                continue
            at, key = stops[0].since, held.who
            if key in self._truth.ailing(held.since, at, {Kind.CRASH}):
                continue  # a new daemon stops what its predecessor has left running
            last_term = at - LEASE - REACTION, at
            is_renewed = self._loses_quorum_at(key, *last_term) == inf
            is_cut_off = self._loses_quorum_at(key, *last_term, is_lucky=True) < inf
            is_ordered = self._is_ordered_to_stop(key, at)
            judges("holders that let go had a reason", is_renewed or is_cut_off or is_ordered)
            if not (is_renewed or is_ordered):
                continue
            if not is_ordered and not self._has_better_rival(key, at):
                yield Complaint(at, f"disturbed holder: {key} lets go, though it has a quorum")
            elif self._has_successor(held) and judges(
                "orderly moves are handovers", self._is_undisturbed(held, at)
            ):
                yield from self._handover(held, at)

    def _handover(self, held, at):
        later = [one for one in self._fleet.holdings if one.until > held.until]
        successor = min(later, key=lambda one: one.since, default=Span("", "", self._end))
        if (gap := successor.since - held.until) > HANDOVER:
            yield Complaint(held.until, f"slow handover: {gap:.2f} s after {held.who}")
        elif successor.who == held.who and self._has_reloaded(held.who, held.until):
            return  # a reload restarts a resource where it is, and compares no scores
        elif self._plan.scores and not self._has_cause_to_move(held.who, at):
            yield Complaint(held.until, f"a reload moves it from {held.who} to {successor.who}")
        elif (scores := self._plan.scores) and not self._is_moved(held.until):
            times = held.until - REACTION, held.until
            able = [key for key in self._voters if all(self._is_able(key, at) for at in times)]
            fit = [key for key in able if not self._fitness.may_be_unfit(key, *times)]
            best = max((key for key in fit if key != held.who), key=scores.get, default=None)
            if best and scores[best] > scores[successor.who]:
                yield Complaint(held.until, f"wrong successor: {successor.who}, not {best}")

    def _is_moved(self, at, *, away_from=""):
        moves = (one for one in self._fleet.moves if one.who != away_from)
        return any(one.since <= at <= one.until + LEASE for one in moves)

    def _has_reloaded(self, key, at):
        return any(one.who == key and at - TIMEOUT <= one.time <= at for one in self._reloads)

    def _is_ordered_to_stop(self, key, at):
        return self._has_reloaded(key, at) or self._has_cause_to_move(key, at)

    def _has_cause_to_move(self, key, at):
        takes_to_start = self._plan.takes["gained"]  # `lost` waits for it
        return (
            key in self._truth.ailing(at - REACTION, at, DOWN)
            or any(self._mishap(MAINTENANCE, key, time) for time in (at - TIMEOUT, at))
            or self._mishap(PROGRAM, key, at)
            or self._fitness.may_be_unfit(key, at - takes_to_start, at)
            or any(self._is_moved(time, away_from=key) for time in (at - takes_to_start, at))
        )

    def _has_better_rival(self, key, at):
        """A candidate whose packets are late or partly lost may reach a quorum all the same."""
        better = [other for other in self._voters if self._rank(other) > self._rank(key)]
        times = [since for since, until in self._periods if until > at - LEASE and since <= at]
        return not (self._plan.sticky or self._plan.scores) and any(
            self._is_able(other, time, is_lucky=True) for other in better for time in times
        )

    def _has_successor(self, held):
        until = held.until + HANDOVER
        others = [key for key in self._voters if key != held.who]
        waits = (wait for _, wait in self._fitness.restart_waits() if wait.who == held.who)
        if any(held.since <= wait.since <= held.until for wait in waits):
            return False
        return until < self._end and any(self._is_able(key, until) for key in others)

    def _is_undisturbed(self, held, at):
        """Whether the voters' network is whole, and only the holder's own stop is news."""
        since, until = at, held.until + HANDOVER
        others = [key for key in self._voters if key != held.who]
        voters = set(self._voters)
        spells = [one for one in self._truth.spells if not one.who or voters & set(one.who)]
        for fault in (*spells, *(one for one in self._mishaps if one.may_delay_handover)):
            if fault.since > until or fault.until < since:
                continue
            is_own_stop = fault.kind in (Kind.LEAVE, Kind.BOUNCE, MAINTENANCE) and (
                held.who in fault.who
            )
            is_old = fault.since < since and until < fault.until
            if not (is_own_stop or (is_old and fault.kind in HARMLESS)):
                return False
        if any(one.who in others and since <= one.time <= until for one in self._reloads):
            return False
        if self._plan.scores and not self._truth.ailing(at - MEETING, at, DOWN).isdisjoint(others):
            return False  # its score is waited for until it has joined, or is known to be down
        # If all voters answer, it does not matter what one of them may have forgotten.
        if self._truth.ailing(at, at, DOWN).isdisjoint(others):
            return True
        starts = (one.started_at for one in self._fleet.without_state if one.key in self._voters)
        return self._free_at(until) < at and not any(at - REQUEST < one <= until for one in starts)

    # What was true at a moment.

    def _is_able(self, key, time, *, is_lucky=False):
        """Whether a machine is a candidate, and exchanges packets with a quorum."""
        maintenance = self._mishap(MAINTENANCE, key, time)
        is_unfit = (maintenance and maintenance.excludes(self._plan)) or key == self._plan.witness
        has_quorum = self._has_quorum(key, time, is_lucky=is_lucky)
        return not is_unfit and has_quorum and self._has_joined(key, time)

    def _has_joined(self, key, time):
        process = [one for one in self._fleet.started if one.key == key and one.started_at <= time]
        return bool(process) and self._fleet.joined_at.get(process[-1], inf) <= time

    def _has_quorum(self, key, time, *, is_lucky=False):
        linked = [self._links(key, other, time, is_lucky=is_lucky) for other in self._voters]
        return sum(linked) >= self._quorum

    def _loses_quorum_at(self, key, since, until, *, is_lucky=False):
        return next(self._quorum_losses(key, since, until, is_lucky=is_lucky), inf)

    def _quorum_losses(self, key, since, until, *, is_lucky=False):
        """Yield each fault after which a machine has no quorum. Until then a voter may hear it."""
        for start, end in self._periods:
            is_within = end > since and start <= until
            if is_within and not self._has_quorum(key, start, is_lucky=is_lucky):
                yield max(start, since)

    def _links(self, one, other, time, *, is_lucky=False):
        """Whether two machines' daemons run and exchange packets: surely, or at least with luck."""
        pair = {one, other}
        is_joining = any(
            it.since <= time < it.until and {it.who, it.what} == pair for it in self._joins
        )
        if is_joining and not is_lucky:
            return False
        for spell in self._truth.during(time, time):
            if spell.until <= time or (spell.who and pair.isdisjoint(spell.who)):
                continue
            if spell.kind in DOWN or spell.kind is Kind.PAUSE:
                return False
            is_cut = spell.kind in (Kind.PARTITION, Kind.DEAF, Kind.MUTE)
            is_unsure = spell.kind in UNRELIABLE and not is_lucky
            if one != other and (is_unsure or (is_cut and spell.separates(one, other))):
                return False
        return one == other or not any(
            mishap.since <= time < mishap.until
            and mishap.who in pair
            and (mishap.kind == PACKETS or (mishap.kind == LINK and pair & set(mishap.about)))
            for mishap in self._mishaps
        )

    def _mishap(self, kind, key, time):
        current = (one for one in self._mishaps if one.since <= time < one.until)
        return next((one for one in current if (one.kind, one.who) == (kind, key)), None)

    def _count(self, check, parts, seconds, **least):
        judged = sum(until - since for since, until in parts)
        self._shares.count(check, judged=round(judged), cases=round(seconds), **least)

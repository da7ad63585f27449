"""Audits the settings `requires`, `give_up_after` and `wait_for_restart`."""

from itertools import groupby
from math import inf

from serfd.sim.faults import Kind
from tests.sweep.audits import REACTION, Complaint, Span, without
from tests.sweep.deploys import TICK
from tests.sweep.mishaps import DRAINED

REST = 60.0
"""Seconds for which a machine is unfit after it has given up a start."""
CALM = 15.0
"""Seconds after a fault from which these audits judge."""
DEFAULT_GIVE_UP = 60.0
"""Seconds after which a holder gives up a failing start, if the plan sets no `give_up_after`."""
HAND_OVER = 3.0
"""Seconds in which a holder has heard that another candidate is fit, and has let go."""


class Fitness:
    """When the candidates were unfit, by what their instances and programs did."""

    def __init__(self, fleet, truth):
        self._fleet, self._plan, self._truth = fleet, fleet.plan, truth
        self._failing = list(self._failing_requirements()) if self._plan.requires else []
        self._given_up = list(self._failing_starts())

    def may_be_unfit(self, key, since, until):
        """Whether a machine was unfit at any moment of this time, or others may have thought so."""
        return any(
            one.who == key and one.since - REACTION <= until and since <= one.until + after
            for spans, after in ((self._failing, REACTION), (self._given_up, REST + REACTION))
            for one in spans
        )

    def restart_waits(self):
        """Yield each orderly stop of a holder, and the time for which others may have to wait."""
        if not (seconds := self._plan.wait_for_restart):
            return
        for stop in self._truth.during(0, inf, {Kind.BOUNCE}):
            for held in self._fleet.holdings:
                is_holder = held.who in stop.who and held.since <= stop.since <= held.until
                if is_holder and not self._is_drained(held.who, stop.since):
                    yield stop, Span(held.who, "restart", stop.since, held.until + seconds)

    def complaints(self, shares):
        yield from self._unfit_holders(shares)
        yield from self._restarts(shares)

    def _unfit_holders(self, shares):
        """An unfit holder lets go if another candidate is fit."""
        takes = self._plan.takes
        allowed = HAND_OVER + takes["gained"] + takes["lost"]
        for unfit in (*self._failing, *self._given_up):
            for held in (one for one in self._fleet.holdings if one.who == unfit.who):
                whole = max(held.since, unfit.since), min(held.until, unfit.until, self._fleet.now)
                for other in self._plan.candidates:
                    if other in (held.who, self._plan.witness):
                        continue
                    for part in without(whole, self._unfit_times(other)):
                        yield from self._overdue(held.who, other, part, allowed, shares)

    def _overdue(self, key, other, part, allowed, shares):
        holes = [(one.since, one.until + CALM) for one in self._faults(key, other)]
        calm = without(part, holes)
        shares.count(
            "seconds of an unfit holder beside a fit candidate: it lets go",
            judged=round(sum(until - since for since, until in calm)),
            cases=round(part[1] - part[0]), least=0.0,
        )  # fmt: skip
        for since, until in calm:
            if until - since > allowed:
                yield Complaint(since, f"unfit holder: {key} stays, though {other} is fit")

    def _restarts(self, shares):
        """Nobody else starts while the daemon of a fit holder is away, until the wait has ended."""
        for stop, wait in self.restart_waits():
            until = min(stop.until, wait.since + self._plan.wait_for_restart)
            since = wait.since - CALM
            is_calm = not any(
                one is not stop and one.since <= until and since <= one.until
                for one in self._faults(*self._plan.candidates)
            )
            is_staying = not self.may_be_unfit(wait.who, since, wait.since - 2 * REACTION)
            is_staying &= not self._was_stopping(wait)
            check = "restarts of a holder with `wait_for_restart`: the others wait"
            shares.count(check, judged=int(is_calm and is_staying), cases=1, least=0.0)
            for held in self._fleet.holdings if is_calm and is_staying else ():
                if held.who != wait.who and wait.since < held.since < until:
                    yield Complaint(held.since, f"no wait: {held.who} takes over from {wait.who}")

    def _was_stopping(self, wait):
        """Whether the holder had let go before, or was about to when its start had ended."""
        return any(
            one.who == wait.who and one.since < wait.since < one.until
            for one in self._fleet.programs
            if one.what in ("gained", "lost", "down")
        )

    def _faults(self, *keys):
        """Return the faults of these machines and of the whole network."""
        spells = [one for one in self._truth.spells if not one.who or set(one.who) & set(keys)]
        if self._plan.has_quorum:
            spells += [
                one for one in self._truth.spells
                if one not in spells and set(one.who) & set(self._plan.candidates)
            ]  # fmt: skip
        return spells + [one for one in self._fleet.mishaps.all if one.may_delay_handover]

    def _is_drained(self, key, time):
        drains = (one for one in self._fleet.mishaps.all if one.about == DRAINED)
        return any(one.who == key and one.since <= time < one.until for one in drains)

    def _unfit_times(self, key):
        times = [(one.since - REACTION, one.until) for one in self._failing if one.who == key]
        return times + [(one.since, one.until + REST) for one in self._given_up if one.who == key]

    def _failing_requirements(self):
        samples = self._fleet.deploys.log.samples
        for key in self._plan.candidates:
            for passes, run in groupby(samples, lambda it: it.healths.get(key) == "passing"):  # noqa: B023 - used up here
                if not passes:
                    times = [one.at for one in run]
                    yield Span(key, "requires", times[0], times[-1] + TICK)

    def _failing_starts(self):
        """Yield the times from `give_up_after` until a start succeeds or the holding ends."""
        give_up_after = self._plan.give_up_after or DEFAULT_GIVE_UP
        for held in self._fleet.holdings:
            starts = held.runs(self._fleet.programs, "gained")
            if failed := [one for one in starts if one.has_failed]:
                since = max(failed[0].until, failed[0].since + give_up_after)
                later = starts[starts.index(failed[0]) :]
                ends = [one.until for one in later if not one.has_failed]
                if since - REACTION < (until := min([held.until, *ends])):
                    yield Span(held.who, "give_up_after", since, until)

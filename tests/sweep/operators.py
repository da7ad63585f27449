"""Audits what operators are promised, with or without a quorum: moves, drains, groups, programs."""

from serfd.sim.faults import Kind
from tests.sweep.audits import REACTION, Complaint, without
from tests.sweep.mishaps import DRAINED

CALM = 10.0
"""Seconds after a fault from which concurrent drains are judged."""
GAP_MAX = 3.0
"""Seconds between two holders in a handover, which may wait for a silent `rank`."""

_RESOURCE_OF = {"gained": "db", "lost": "db", "up": "ip", "down": "ip"}


def complaints(fleet, truth):
    for move in fleet.moved:
        if not any(one.who == move.who and _overlap(one, move) for one in fleet.holdings):
            yield Complaint(move.until, f"false success: {move.who} does not hold after a move")
    for drain in (one for one in fleet.mishaps.all if one.about == DRAINED):
        yield from _drain(drain, fleet, truth)
    for rush in fleet.mishaps.rushes:
        yield from _rush(rush, fleet, truth)
    for follower in fleet.followings:
        yield from _order(follower, fleet, truth)
    yield from _one_program_at_a_time(fleet)


def _drain(drain, fleet, truth):
    """A drained machine starts nothing, for as long as its daemon has kept running."""
    for held in fleet.holdings:
        is_during = held.who == drain.who and drain.since + REACTION < held.since < drain.until
        if is_during and drain.who not in truth.ailing(drain.since, held.since, {Kind.CRASH}):
            yield Complaint(held.since, f"drained holder: {held.who} starts the thing")


def _rush(rush, fleet, truth):
    """Drains that are not forced leave no gap but handovers, until anything else happens."""
    others = [
        one
        for one in (*truth.spells, *fleet.mishaps.all)
        if one.until > rush.since - CALM and not getattr(one, "is_in_rush", False)
    ]
    until = min([rush.until, fleet.now, *(one.since for one in others)])
    held = [(one.since, one.until) for one in fleet.holdings]
    for since, end in without((rush.since, until), held):
        if since > rush.since and end - since > GAP_MAX:
            yield Complaint(since, f"drained away: nobody holds for {end - since:.2f} s")


def _order(follower, fleet, truth):
    """A follower starts after `gained` has ended on its machine, and stops before `lost` begins."""
    key, until = follower.who, min(follower.until, fleet.now)
    runs = [one for one in fleet.programs if one.who == key and one.what in ("gained", "lost")]
    last = max((one for one in runs if one.since <= follower.since), key=_since, default=None)
    if last is None or last.what != "gained" or last.has_failed or last.until > follower.since:
        yield Complaint(follower.since, f"wrong order: {key} starts the follower too early")
    for at in (one.since for one in runs if one.what == "lost"):
        # After a crash, a new daemon does not know what runs. After a pause, time is up.
        is_excused = key in truth.ailing(follower.since, at, {Kind.CRASH, Kind.PAUSE})
        if follower.since < at < until and not is_excused:
            yield Complaint(at, f"wrong order: {key} stops the leader first")


def _one_program_at_a_time(fleet):
    """A resource's programs follow each other on a machine, whichever daemon has started them."""
    last = {}
    for run in (one for one in fleet.programs if one.what in _RESOURCE_OF):
        where = run.who, _RESOURCE_OF[run.what]
        if (before := last.get(where)) and run.since < before.until:
            both = f"{run.who} starts `{run.what}` during `{before.what}`"
            yield Complaint(run.since, f"two programs: {both}")
        last[where] = run


def _since(span):
    return span.since


def _overlap(one, other):
    return one.since <= other.until and other.since <= one.until

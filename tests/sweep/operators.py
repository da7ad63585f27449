"""Audits what operators are promised, with or without a quorum: moves, drains, groups, programs."""

from serfd.sim.faults import Kind
from tests.sweep.audits import REACTION, Complaint, without
from tests.sweep.mishaps import DRAINED

CALM = 10.0
"""Seconds after a fault from which concurrent drains are judged."""
GAP_MAX = 3.0
"""Seconds between two holders in a handover, which may wait for a silent `rank`."""

_RESOURCE_OF = {"gained": "db", "lost": "db", "up": "ip", "down": "ip"}


def complaints(fleet, truth, shares):
    for move in fleet.moved:
        shares.judges("moves that report success: the target holds", condition=True)
        if not any(one.who == move.who and _overlap(one, move) for one in fleet.holdings):
            yield Complaint(move.until, f"false success: {move.who} does not hold after a move")
    for drain in (one for one in fleet.mishaps.all if one.about == DRAINED):
        yield from _drain(drain, fleet, truth, shares)
    for rush in fleet.mishaps.rushes:
        yield from _rush(rush, fleet, truth, shares)
    for follower in fleet.followings:
        yield from _order(follower, fleet, truth, shares)
    yield from _one_program_at_a_time(fleet, shares)


def _drain(drain, fleet, truth, shares):
    """A drained machine starts nothing that it did not have, while its daemon keeps running."""
    end = min(drain.until, fleet.now)
    since, until = drain.since + REACTION, _first(truth, drain.who, drain.since, end, {Kind.CRASH})
    _count(
        shares, "seconds of a drain: the machine starts nothing", until - since, end - drain.since
    )
    for held in fleet.holdings:
        if held.who == drain.who and since < held.since < until and not _is_reloaded(held, fleet):
            yield Complaint(held.since, f"drained holder: {held.who} starts the thing")


def _is_reloaded(held, fleet):
    """Whether a reload has ended the holding before this one, on the same machine."""
    last = max((one for one in fleet.holdings if one.since < held.since), key=_since, default=None)
    if last is None or last.who != held.who:
        return False
    reloads = fleet.happened("reloads", about="owner")
    ends = (one for one in fleet.programs if one.who == held.who and one.what == "lost")
    stop = min((one.since for one in ends if one.since >= last.since), default=held.since)
    return any(one.who == held.who and last.since <= one.time <= stop for one in reloads)


def _rush(rush, fleet, truth, shares):
    """Drains that are not forced leave no gap but handovers, until anything else happens."""
    others = [
        one
        for one in (*truth.spells, *fleet.mishaps.all)
        if one.until > rush.since - CALM and not getattr(one, "is_in_rush", False)
    ]
    over = min(rush.until, fleet.now)
    until = min([over, *(one.since for one in others)])
    check = "seconds of concurrent drains: there is a holder"
    _count(shares, check, until - rush.since, over - rush.since, least=0.0)
    held = [(one.since, one.until) for one in fleet.holdings]
    for since, end in without((rush.since, until), held):
        if since > rush.since and end - since > GAP_MAX:
            yield Complaint(since, f"drained away: nobody holds for {end - since:.2f} s")


def _order(follower, fleet, truth, shares):
    """A follower starts after `gained` has ended on its machine, and stops before `lost` begins."""
    key, until = follower.who, min(follower.until, fleet.now)
    runs = [one for one in fleet.programs if one.who == key and one.what in ("gained", "lost")]
    last = max((one for one in runs if one.since <= follower.since), key=_since, default=None)
    if last is None or last.what != "gained" or last.has_failed or last.until > follower.since:
        yield Complaint(follower.since, f"wrong order: {key} starts the follower too early")
    # After a crash, a new daemon does not know what runs. After a pause, time is up.
    judged = _first(truth, key, follower.since, until, {Kind.CRASH, Kind.PAUSE})
    check = "seconds of a follower: its leader runs"
    _count(shares, check, judged - follower.since, until - follower.since)
    for at in (one.since for one in runs if one.what == "lost"):
        if follower.since < at < judged:
            yield Complaint(at, f"wrong order: {key} stops the leader first")


def _one_program_at_a_time(fleet, shares):
    """A resource's programs follow each other on a machine, whichever daemon has started them."""
    last = {}
    for run in (one for one in fleet.programs if one.what in _RESOURCE_OF):
        where, seconds = (run.who, _RESOURCE_OF[run.what]), min(run.until, fleet.now) - run.since
        _count(shares, "seconds of a resource's programs: one at a time", seconds, seconds)
        if (before := last.get(where)) and run.since < before.until:
            both = f"{run.who} starts `{run.what}` during `{before.what}`"
            yield Complaint(run.since, f"two programs: {both}")
        last[where] = run


def _first(truth, key, since, until, kinds):
    """Return when a machine's first such fault of this time began, or else the end of the time."""
    return min([until, *(it.since for it in truth.during(since, until, kinds) if key in it.who)])


def _count(shares, check, judged, seconds, **least):
    shares.count(check, judged=round(max(0.0, judged)), cases=round(seconds), **least)


def _since(span):
    return span.since


def _overlap(one, other):
    return one.since <= other.until and other.since <= one.until

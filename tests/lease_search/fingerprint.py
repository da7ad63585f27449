"""Tells states apart. Two worlds with the same fingerprint have the same future.

Times are taken relative to each node's clock, and the numbers of ballots are replaced by their
order, so that a cluster in which nothing happens returns to a state that is known.
"""

from math import inf

from serfd.gossip.ballots import Ballot
from tests.lease_search.world import ALLOWANCE, START_MAX, TERM, TICK

LEASE_FIELDS = {
    "name", "_key", "_session", "terms", "view", "work", "stuck_until", "mark", "mark_since",
    "mark_max", "phase", "due", "heard", "_now", "_since", "_first", "_number", "_sent", "_sent_at",
    "_surveyed_at", "_content", "_asked", "_requested", "_own", "_own_until", "_last_holder",
    "_given_back_at", "_free_since", "_able_since", "_collisions", "_collided_with", "_has_held",
    "_woke_at", "_questions", "_older_questions",
}  # fmt: skip
"""Those that have been considered here; a test compares them with the class. Some never change in
the search, or only matter beside older releases or before a member has settled."""
OLD = TERM + 2 * TICK
"""The lease compares no age with a longer time."""
REMEMBERED = 1.05 * TERM + ALLOWANCE


def fingerprint(world):
    orders = {name: _order(world, node) for name, node in world.nodes.items()}
    return hash(
        (
            tuple(_node(world, node, orders[node.name]) for node in world.nodes.values()),
            tuple(_packet(world, packet, orders) for packet in world.flight),
            world.cuts,
            frozenset(world.disturbed.items()),
            world.waiting,
            world.may_be_starting,
            world.has_forgotten,
            world.is_orderly,
            min(world.faults, 2),
        )
    )


def _order(world, node):
    """Return what matters about each number of a node's ballots that still occurs."""
    lease = node.lease
    if lease is None:
        return {}
    numbers = {heard.vote.ballot.number for heard in lease.heard.values()}
    for source, to, message, _ in world.flight:
        asker, ballot = (source, message) if isinstance(message, Ballot) else (to, message.ballot)
        if asker == node.name and ballot.session == node.session:
            numbers.add(ballot.number)
    now, order = world.now(node), {}
    for place, number in enumerate(sorted(numbers)):
        sent = lease._sent.get(number)
        order[number] = place, number >= lease._first, sent and _age(now, sent.at)
    return order


def _age(now, at, most=OLD):
    """Python hashes -1 like -2, and so the result is never negative."""
    return 1e6 if at == inf else 1e5 + round(min(now - at, most), 4)


def _left(now, until):
    return round(min(max(0.0, until - now), 1e5), 4)


def _node(world, node, order):
    machine = (
        node.work, node.work_left, node.is_drained, node.is_ending, node.was_holding,
        node.was_frozen, node.stalled, node.down, node.session, min(node.answered, OLD / TICK),
        min(node.drained_for, OLD / TICK), min(node.since_start, 3),
    )  # fmt: skip
    if node.lease is None:
        return machine, repr(node.memory)
    now = world.now(node)
    return machine, _lease(node.lease, now, order), _voter(node.voter, now)


def _lease(lease, now, order):
    heard = tuple(
        (name, _vote(vote), order[vote.ballot.number], _age(now, at))
        for name, (vote, at) in sorted(lease.heard.items())
    )
    ages = lease._since, lease._sent_at, lease._given_back_at, lease._free_since, lease._woke_at
    return (
        lease.phase.value, lease.work, heard, lease._number >= lease._first,
        tuple(_age(now, at) for at in ages), _age(lease._sent_at, lease._since),
        tuple(_left(now, at) for at in (lease.stuck_until, lease.due, lease._own_until)),
        frozenset((name, _left(now, until)) for name, until in lease._requested.items()),
        lease._own and _vote(lease._own), lease._content[4:5], lease._last_holder,
        lease._collisions and (lease._collisions, lease._collided_with), lease._has_held,
    )  # fmt: skip


def _vote(vote):
    is_reliable = vote.memory >= REMEMBERED + (0 if vote.knows_holder else START_MAX)
    return (
        vote.rivals, vote.role, vote.holder, vote.given_back_by, is_reliable,
        round(vote.ballot.duration, 4),
    )  # fmt: skip


def _voter(voter, now):
    entry = voter._entries[b"key"]
    requests = tuple(
        (who, _left(now, request.until), request.is_holding, request.has_held)
        for who, request in entry.requests.items()
        if request.until > now
    )
    local = tuple(
        (it.standing.role, _left(now, it.until), bool(it.ballot.duration))
        for it in entry.local.values()
    )
    most = REMEMBERED if entry.knows_holder else REMEMBERED + START_MAX
    return requests, local, entry.knows_holder, _age(now, voter._remembers_since, most)


def _packet(world, packet, orders):
    source, to, message, late = packet
    if not isinstance(message, Ballot):
        ballot, content, asker = message.ballot, _vote(message), to
    else:
        ballot, asker, voter = message, source, world.nodes[to].voter
        known = voter and voter._entries[b"key"].requests.get((source, ballot.session))
        is_outdated = bool(known) and known.number > ballot.number
        content = round(ballot.duration, 4), ballot.is_holding, is_outdated
    is_current = ballot.session == world.nodes[asker].session
    number = orders[asker].get(ballot.number, ballot.number) if is_current else ballot.number
    return source, to, late, ballot.session, number, content

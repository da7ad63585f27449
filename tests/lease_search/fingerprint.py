"""Tells nodes apart. Two with the same fingerprint react alike to all inputs, now and later.

Times are taken relative to the node's clock, and the numbers of ballots are replaced by their
order, so that a cluster in which nothing happens returns to a state that is known. A test plays
random runs with and without fingerprints, and compares them.
"""

from math import inf

from serfd.wire.ballots import Ballot
from tests.lease_search.bounds import ALLOWANCE, KEY, STAGE, START_MAX, TERM, TICK

LEASE_FIELDS = {
    "name", "_key", "_session", "terms", "view", "work", "stuck_until", "mark", "mark_since",
    "mark_max", "phase", "due", "heard", "_now", "_since", "_first", "_number", "_sent", "_sent_at",
    "_surveyed_at", "_content", "_asked", "_requested", "_own", "_own_until", "_last_holder",
    "_given_back_at", "_free_since", "_able_since", "_collisions", "_collided_with", "_has_held",
    "_woke_at", "_questions", "_older_questions", "_granted", "knows_resource", "_overdue_at",
    "announced",
}  # fmt: skip
"""Those that have been considered here; a test compares them with the class. Some never change in
the search, or only matter beside older releases, without a majority, or before a member has
settled."""
RANKING_FIELDS = {
    "_state", "drained_at", "_wanted_until", "_holds_by_choice", "_chosen", "_chosen_until",
    "has_leader",
}  # fmt: skip
OLD = TERM + TICK / 2
"""The lease compares no age with a longer time."""
STALE = TERM / 2 + TICK / 2
"""The same for the age of a vote."""
REMEMBERED = 1.05 * TERM + ALLOWANCE


def of_node(node):
    recently = TERM / TICK + 1
    machine = (
        node.name, node.ranking, node.start_ticks, node.stop_fails, node.work, node.work_left,
        node.is_unwell, node.is_drained, node.is_ending, node.is_holding, node.was_frozen,
        node.stalled, node.down, node.session, min(node.answered, recently),
        min(node.out_for, recently), min(node.since_chosen, 2 * recently), min(node.since_start, 3),
        node.move_left, node.holds_by_move, node.stage, _left(0, node.duration),
    )  # fmt: skip
    if node.lease is None:
        return hash((machine, _memory(node.memory)))
    now = node.now
    lease = _lease(node.lease, now, node.pending)
    return hash((machine, lease, _ranking(node.order, now), _voter(node.voter, now)))


def of_message(message):
    if isinstance(message, Ballot):
        content = round(message.duration, 4), message.is_holding, message.chosen_for
        return message.session, message.number, content, _ended(message), message.waits_for
    return message.voter, message.ballot.session, _vote(message)


def _ended(message):
    """Those of stage 1 end no request."""
    stages = ((member, session, number // STAGE) for member, session, number in message.ended)
    return frozenset(each for each in stages if each[2] > 1)


def _age(now, at, most=OLD):
    """Python hashes -1 like -2, and so the result is never negative."""
    if at == inf:
        return 0
    return 1_000_000 + round(min(now - at, most) * 10_000)


def _left(now, until):
    return round(min(until - now, 1e5) * 10_000) if until > now else 0


def _lease(lease, now, pending):
    phase, first = lease.phase.name, lease._first

    def sent(number):
        ballot = lease._sent.get(number)
        return number >= first, ballot and _age(now, ballot.at)

    heard = []
    for name, (vote, at) in sorted(lease.heard.items()):
        number = vote.ballot.number
        if number >= first or now - at < STALE:
            is_grant = number >= first and phase in ("BIDDING", "HOLDING")
            heard.append((name, _vote(vote), _age(now, at, STALE), number >= first))
            heard.append(is_grant and sent(number))
        else:
            heard.append((name, _leftovers(vote)))
    under_way = []
    for (name, slot), number in sorted(pending.items()):
        last = lease.heard.get(name)
        is_outdated = last is not None and last.vote.ballot.number > number
        place = sum(other < number for (to, _), other in pending.items() if to == name)
        under_way.append((name, slot, sent(number), is_outdated, place))
    if phase == "STANDBY" and not lease._requested:
        round_ = ()  # it sends nothing before it begins another
    elif phase == "HOLDING":
        round_ = _age(now, lease._sent_at)
    else:
        round_ = _age(now, lease._sent_at), _age(now, lease._since)
        round_ += (lease._sent_at > lease._since + TERM,)
    return (
        phase, lease.view.ranking, lease.view.chosen, lease.work, tuple(heard), tuple(under_way),
        lease._number >= first, round_, _left(now, lease.expiry),
        phase == "BIDDING" and lease._since < lease._given_back_at + lease._step(),
        _age(now, lease._given_back_at, TICK / 2), _age(now, lease._free_since),
        _left(now, lease.stuck_until), _left(now, lease.due), _left(now, lease._own_until),
        tuple(sorted((name, _left(now, until)) for name, until in lease._requested.items())),
        lease._own and _vote(lease._own), lease._own_until > now and _left(now, lease._overdue_at),
        lease._content[4:5], lease._content[-3:], lease._last_holder, lease.knows_resource,
        lease._collisions and (lease._collisions, lease._collided_with), lease._has_held,
    )  # fmt: skip


def _ranking(ranking, now):
    chosen = ranking.chosen(now)
    return (
        ranking.is_drained and _age(now, ranking.drained_at), _left(now, ranking._wanted_until),
        ranking._holds_by_choice, chosen, chosen and _left(now, ranking._chosen_until),
    )  # fmt: skip


def _vote(vote):
    is_reliable = vote.memory >= REMEMBERED + (0 if vote.knows_holder else START_MAX)
    is_question = not vote.ballot.duration
    return (
        vote.rivals, vote.role, vote.holder, vote.given_back_by, is_reliable, is_question,
        _leftovers(vote), _ended(vote),
    )  # fmt: skip


def _leftovers(vote):
    return tuple((session, number // STAGE) for session, number in vote.leftovers)


def _voter(voter, now):
    entry = voter._entries[KEY]
    requests = tuple(
        (
            who, _left(now, request.until), request.is_holding, request.has_held,
            _left(now, request.arrived_at + REMEMBERED),
        )
        for who, request in entry.requests.items()
        if request.until > now
    )  # fmt: skip
    chosen = tuple(
        (who, _left(now, request.chosen_until), request.is_holding)
        for who, request in entry.requests.items()
        if request.chosen_until > now
    )
    stages = frozenset(
        (who, request.number // STAGE, request.is_refused)
        for who, request in entry.requests.items()
        if request.number >= 2 * STAGE
    )
    local = tuple(
        (it.standing.role, _left(now, it.until), bool(it.ballot.duration))
        for it in entry.local.values()
    )
    most = REMEMBERED if entry.knows_holder else REMEMBERED + START_MAX
    since = _age(now, voter._remembers_since, most)
    return requests, chosen, stages, local, entry.knows_holder, since


def _memory(memory):
    if memory is None:
        return None
    keys = tuple(
        (
            key.knows_holder,
            *(
                (it.member, it.session, it.number // STAGE, _left(0, it.remaining))
                for it in key.requests
                if it.remaining or it.number >= 2 * STAGE
            ),
        )
        for key in memory.keys
    )
    return _age(memory.seconds, 0, REMEMBERED + START_MAX), keys

"""`Voter`: what one node remembers about leases, and how it answers ballots."""

import math
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct
from msgspec.structs import replace

from serfd.protocol.wire.ballots import (
    ANY_MARK,
    NO_NEWS,
    RIVALS_MAX,
    Ballot,
    Ended,
    LocalNews,
    LocalRole,
    Role,
    Vote,
)

KEYS_MAX = 1024
"""The most lease keys on which a node votes. While all of them have unexpired requests, the node
drops ballots for further keys."""
REQUESTS_MAX = 16
"""The most requests for one lease that a voter remembers."""
DURATION_MAX = 86_400.0
"""The most seconds for which a voter honours one request for a lease."""

_NO_ROLE = LocalRole(Role.STRANGER, b"", 0.0)


class TableFullError(Exception):
    """A voter has no room for a ballot, short of forgetting an unexpired request for a lease."""


class _Request(NamedTuple):
    """The last ballot of one session, as the voter keeps it. The request expires at `until`."""

    number: int
    until: float
    is_holding: bool = False
    has_held: bool = False
    """Whether the requesting member has held the lease at any time since this request began."""
    chosen_until: float = -math.inf
    is_refused: bool = False
    """Whether this voter refused the request because another member's came first. Other voters may
    still honour the request, for an unknown time."""
    arrived_at: float = -math.inf
    announced: int = 0  # the watermark of work that the session has begun, or is about to
    restart_wait: float = 0.0
    """Seconds for which the member asks to be waited for while its daemon restarts."""


_NO_REQUEST = _Request(0, -math.inf)


class _LocalSession(NamedTuple):
    """The last ballot of a lease on the voter's own node."""

    ballot: Ballot
    local_role: LocalRole
    until: float


class _DiscardedMark(NamedTuple):
    """A watermark that lay in the future by the clock of a ballot's sender."""

    mark: int
    mark_since: int
    discarded_at: float
    mark_max: int
    """The limit in that ballot. No right watermark can have been higher at that time."""


class _CachedRenewal(NamedTuple):
    """A holder's last ballot and the votes on it, cached since the next is likely the same."""

    member: str
    ballot: Ballot
    vote: Vote
    news: list[Vote]
    valid_until: float
    """Then the role that a lease on this node has reported expires, which changes the votes."""


class _LeaseRecord(Struct):
    """All that the voter knows about one lease."""

    requests: dict[tuple[str, int], _Request] = {}
    """By member and session, oldest first. Ended requests stay, so that their ballot numbers reveal
    outdated ballots."""
    local: dict[int, _LocalSession] = {}
    """By this node's session. There are two while a reload replaces the lease."""
    mark: int = 0
    mark_since: int = 0  # the watermark says nothing about work before this point
    discarded: _DiscardedMark | None = None
    knows_holder: bool = False  # whether any member has ever been seen to hold the lease
    given_back_at: float = -math.inf
    """When this node gave the lease back; minus infinity if somebody has held it since."""
    renewal: _CachedRenewal | None = None


class RememberedRequest(Struct):
    """A member's last request for a lease, maybe ended, as a voter stores it over its restart."""

    member: bytes
    session: int
    number: int
    remaining: Annotated[float, Meta(ge=0, le=DURATION_MAX)]
    restart_wait: Annotated[float, Meta(ge=0, le=DURATION_MAX)] = 0.0
    """How many of the `remaining` seconds only reserve the lease while the member's daemon
    restarts."""


class RememberedKey(Struct):
    """What a voter knew about one lease when it stopped, as stored for its next start."""

    key: bytes
    knows_holder: bool
    requests: Annotated[list[RememberedRequest], Meta(max_length=REQUESTS_MAX)]


class Memory(Struct):
    """What a voter stores about all leases at an orderly stop, to go on voting after a restart."""

    seconds: Annotated[float, Meta(ge=0)]
    """For how many seconds before its stop the voter had been recording ballots without a gap."""
    keys: Annotated[list[RememberedKey], Meta(max_length=KEYS_MAX)]


class Voter:
    """Records lease requests in arrival order, and grants the earliest that has not expired."""

    def __init__(self, name: str, now: float) -> None:
        self._name = name
        self._started_at = now
        self._remembers_since = now
        self._entries: dict[bytes, _LeaseRecord] = {}

    def __len__(self) -> int:
        return len(self._entries)

    def vote(self, now: float, member: str, ballot: Ballot) -> tuple[Vote | None, list[Vote]]:
        """Record a member's ballot on a lease, and vote on it. Raises TableFullError.

        Returns this node's vote, or None if the ballot is outdated, and the news for this node's
        leases. News that a move has chosen a member has the ballot number 0.
        """
        entry = self._entry(now, ballot.key)
        before = self._last_request(now, entry, member, ballot.session)
        # Ignore a ballot that a later one has overtaken. An equal number is answered again: the
        # asker repeats a ballot whose vote had no room in the ack.
        if ballot.number < before.number:
            return None, []
        last = entry.renewal
        # The cache only saves time. It is not for an expired request, which loses its place in
        # line.
        if last and _repeats(now, member, ballot, last) and before.until > now:
            return self._renew(now, entry, ballot, last)
        has_held = before.has_held and before.until > now
        self._apply_reported_ends(now, entry, ballot)
        self._record(now, entry, member, ballot, before)
        self._note_mark(now, entry, ballot)
        is_given_back = has_held and not ballot.duration
        if ballot.is_holding:
            entry.knows_holder = True
            entry.given_back_at = -math.inf
        # Which of this node's leases get news depends on the ballot:
        #   this node's own, and it takes charge    the other sessions that have a request
        #   another's that makes or ends a request  the sessions without a request
        #   another's question, about a move        all sessions
        #   any other                               none
        news = []
        if member == self._name:
            was_in_charge = _is_in_charge(now, entry, ballot.session)
            self._note_local_role(now, entry, ballot)
            if is_given_back:
                entry.given_back_at = now
            if _is_in_charge(now, entry, ballot.session) and not was_in_charge:
                news = [
                    self._answer(now, entry, self._name, local.ballot)
                    for session, local in entry.local.items()
                    if session != ballot.session and local.ballot.duration
                ]
        elif ballot.duration or before.until > now:
            given_back_by = member if is_given_back else ""
            news = self._news_for_standbys(now, entry, given_back_by)
        elif ballot.chosen_for or before.chosen_until > now:
            move = LocalNews(chosen=_chosen(now, entry))
            news = [
                Vote(self._name, Ballot(ballot.key, session, 0, 0.0), local=move)
                for session, local in entry.local.items()
                if local.until > now
            ]
        vote = self._answer(now, entry, member, ballot)
        entry.renewal = None
        # Cache only what the next renewal would repeat. The news that a session has taken charge is
        # given once, so it is not cached.
        if has_held and _is_undisputed(now, entry, ballot) and not (news and member == self._name):
            ends = [local.until for local in entry.local.values() if local.until > now]
            entry.renewal = _CachedRenewal(member, ballot, vote, news, min(ends, default=math.inf))
        return vote, news

    def vetted(self, now: float, ballot: Ballot) -> Ballot:
        """Return this node's outgoing ballot, without claims that its live sessions have ended.

        For example, n1 is reloaded. The new lease has started the resource, but the old one keeps
        its request for a program that has not ended. Only n1's own voter is sure to hear from both.
        """
        if not ballot.ended:
            return ballot
        entry = self._entries.get(ballot.key)
        if entry is None:
            return ballot
        name = self._name.encode("utf-8", "surrogateescape")
        alive = {(name, session) for session, local in entry.local.items() if local.until > now}
        return replace(ballot, ended=tuple(end for end in ballot.ended if end[:2] not in alive))

    def end_restart_waits(self, now: float, member: str) -> list[Vote]:
        """Stop waiting for the restart of a member that has left, or was forced to leave.

        The member's requests for leases then last only as long as the resource may still run there.
        Returns new votes for the leases of this node.
        """
        news = []
        for entry in self._entries.values():
            waits = {
                whose: request
                for whose, request in entry.requests.items()
                if whose[0] == member
                and request.restart_wait
                and request.until > now
                # A holder's `restart_wait` is not part of `until`, so there is nothing to cut.
                and not request.is_holding
            }
            for whose, request in waits.items():
                # With a higher number, its end also counts for voters that have missed the leave.
                entry.requests[whose] = request._replace(
                    number=min(request.number + 1, ANY_MARK),
                    until=max(now, request.until - request.restart_wait),
                    restart_wait=0.0,
                )
            if waits:
                entry.renewal = None
                news += self._news_for_standbys(now, entry)
        return news

    @property
    def askers(self) -> set[str]:
        """The members whose ballots this voter remembers, on any lease."""
        return {member for entry in self._entries.values() for member, _ in entry.requests}

    @property
    def given_back_at(self) -> float:
        """When this node last gave back a lease that nobody has taken since."""
        return max((entry.given_back_at for entry in self._entries.values()), default=-math.inf)

    def memory(self, now: float) -> Memory:
        """Return the voter's state, to be stored and passed to `resume` after a restart.

        The state is complete only if the voter answers no further ballot.
        """
        keys = []
        for key, entry in self._entries.items():
            requests = [
                _remembered(now, member, session, request)
                for (member, session), request in entry.requests.items()
                if self._is_remembered(now, member, request)
            ]
            if requests or entry.knows_holder:
                keys.append(RememberedKey(key, entry.knows_holder, requests))
        return Memory(now - self._remembers_since, keys)

    def resume(self, now: float, memory: Memory, downtime: float) -> None:
        """Restore the state that `memory` returned at a stop at least `downtime` seconds ago.

        Call this before the first ballot.
        """
        stopped_at = now - downtime
        self._remembers_since = stopped_at - memory.seconds
        for stored in memory.keys:
            entry = self._entries[stored.key] = _LeaseRecord(knows_holder=stored.knows_holder)
            for request in stored.requests:
                member = request.member.decode("utf-8", "surrogateescape")
                until = stopped_at + request.remaining
                entry.requests[member, request.session] = _Request(
                    request.number, until, arrived_at=stopped_at, restart_wait=request.restart_wait
                )

    def _is_remembered(self, now: float, member: str, request: _Request) -> bool:
        # Of this node's own requests, only a holder's matters: the resource may outlive the daemon.
        if member == self._name:
            return request.until > now and request.has_held
        # Other members' requests are stored even if they have ended. n1 stops while n2 is starting;
        # n2 later gives the lease back and leaves. When n1 returns with that request, only this
        # voter can tell it of the end. A refused request was never kept, so its end is unknown.
        return not request.is_refused

    def _entry(self, now: float, key: bytes) -> _LeaseRecord:
        """Return a key's entry; a new one may evict the least recent. Raises TableFullError."""
        entries = self._entries
        if key not in entries and len(entries) >= KEYS_MAX:
            oldest = next(iter(entries))
            entry = entries.pop(oldest)
            if any(request.until > now for request in entry.requests.values()):
                entries[oldest] = entry  # the next ballot tries another one
                raise TableFullError(f"this node votes on {KEYS_MAX} leases already")
        # Inserting the key again moves it to the end, so the dict is in order of last use.
        entries[key] = entries.pop(key) if key in entries else _LeaseRecord()
        return entries[key]

    def _last_request(self, now: float, entry: _LeaseRecord, member: str, session: int) -> _Request:
        """Return a session's last request for the lease; if it has none, make room for one."""
        requests = entry.requests
        if (member, session) not in requests and len(requests) >= REQUESTS_MAX:
            first = min(requests, key=lambda whose: requests[whose].until)
            if requests[first].until > now:
                raise TableFullError(f"its lease has {REQUESTS_MAX} requests already")
            del requests[first]
        return requests.get((member, session), _NO_REQUEST)

    def _renew(
        self, now: float, entry: _LeaseRecord, ballot: Ballot, last: _CachedRenewal
    ) -> tuple[Vote, list[Vote]]:
        """Vote on a ballot that repeats the holder's last one, by updating the cached votes."""
        entry.requests[last.member, ballot.session] = _Request(
            ballot.number,
            now + min(ballot.duration, DURATION_MAX),
            is_holding=True,
            has_held=True,
            arrived_at=now,
            announced=ballot.announced,
            restart_wait=ballot.restart_wait,
        )
        role = ballot.local_role if last.member == self._name else None
        if role is not None:
            entry.local[ballot.session] = _LocalSession(ballot, role, now + role.lasts)
        news = [self._aged(now, vote, vote.ballot) for vote in last.news]
        return self._aged(now, last.vote, ballot), news

    def _aged(self, now: float, vote: Vote, ballot: Ballot) -> Vote:
        """Return a copy of a cached vote for `ballot`, with its ages as of `now`."""
        uptime = now - self._started_at
        memory = now - self._remembers_since
        return replace(vote, ballot=ballot, uptime=uptime, memory=memory)

    def _record(
        self, now: float, entry: _LeaseRecord, member: str, ballot: Ballot, before: _Request
    ) -> None:
        """Store a ballot as its session's request; only a renewal keeps its place in line."""
        own = (member, ballot.session)
        duration = min(ballot.duration, DURATION_MAX)
        is_renewal = before.until > now and duration > 0
        if not is_renewal:
            entry.requests.pop(own, None)  # it loses its place
            # n2 bids while n1 holds, is refused, and crashes. If its request stood in line, it
            # would keep n3 waiting when n1 gives the lease back. A holder's request is kept even
            # behind a rival: other voters have granted it, and the resource is running.
            if not ballot.is_holding and self._requests_ahead(now, entry, own):
                duration = 0.0
        # This stays true while the holder is stopping, so that its last ballot counts as giving
        # back.
        has_held = ballot.is_holding or (is_renewal and before.has_held)
        chosen_until = (
            now + min(ballot.chosen_for, DURATION_MAX) if ballot.chosen_for else -math.inf
        )
        entry.requests[own] = _Request(
            ballot.number,
            now + duration,
            ballot.is_holding,
            has_held,
            chosen_until,
            is_refused=ballot.duration > 0 and not duration,
            arrived_at=now,
            announced=ballot.announced,
            restart_wait=ballot.restart_wait,
        )

    def _apply_reported_ends(self, now: float, entry: _LeaseRecord, ballot: Ballot) -> None:
        """End the requests that `ballot` reports as ended, whose last ballots this voter missed."""
        for member, session, number in ballot.ended:
            whose = member.decode("utf-8", "surrogateescape"), session
            request = entry.requests.get(whose)
            # The test of the number spares a request that was made after the reported end.
            if request is not None and request.until > now and request.number < number:
                entry.requests[whose] = _Request(number, now, announced=request.announced)

    def _note_mark(self, now: float, entry: _LeaseRecord, ballot: Ballot) -> None:
        """Update the lease's watermark; discard one that is ahead of the ballot sender's clock.

        n1 runs the job of 3:00, its clock is set back to 1:00, and its ballot discards the
        watermark. Either of the two times may be wrong. If n2 takes over, or n1's clock is
        corrected, a ballot shows that it was 3:00 after all, and the watermark counts again. It
        does not if n1's clock merely goes on until 3:00: then the job is due.
        """
        old = entry.discarded
        # A mere question has ANY_MARK, which says nothing about its sender's clock.
        if old is not None and ballot.mark_max < ANY_MARK:
            # Watermarks are times in seconds: this was the sender's limit at the time of the
            # discard.
            mark_max_then = ballot.mark_max - (now - old.discarded_at)
            if entry.mark < old.mark <= mark_max_then:
                entry.mark = old.mark
                entry.mark_since = old.mark_since
                entry.discarded = None
        if entry.mark > ballot.mark_max:
            entry.discarded = _DiscardedMark(entry.mark, entry.mark_since, now, ballot.mark_max)
        # Take the ballot's watermark if it is higher, or if this voter's has just been discarded.
        if not ballot.mark <= entry.mark <= ballot.mark_max:
            entry.mark = ballot.mark
            entry.mark_since = min(ballot.mark_since, ballot.mark)

    def _note_local_role(self, now: float, entry: _LeaseRecord, ballot: Ballot) -> None:
        if (local_role := ballot.local_role) is not None:
            entry.local = {
                session: local
                for session, local in entry.local.items()
                if local.until > now and (self._name, session) in entry.requests
            }
            entry.local[ballot.session] = _LocalSession(ballot, local_role, now + local_role.lasts)

    def _requests_ahead(
        self, now: float, entry: _LeaseRecord, own: tuple[str, int]
    ) -> dict[str, float]:
        """Return the members whose requests are ahead of session `own`, with their expiry times."""
        ahead: dict[str, float] = {}
        # A session without a standing request comes after all others. A member's other sessions are
        # never ahead of it, so its requests from before a restart or a reload do not block it.
        for (member, session), request in entry.requests.items():
            if (member, session) == own and request.until > now:
                break
            if request.until > now and member != own[0]:
                ahead[member] = max(request.until, ahead.get(member, now))
        return ahead

    def _answer(
        self, now: float, entry: _LeaseRecord, member: str, ballot: Ballot, given_back_by: str = ""
    ) -> Vote:
        ahead = self._requests_ahead(now, entry, (member, ballot.session))
        holders = (
            name
            for (name, _), request in entry.requests.items()
            if request.is_holding and request.until > now and name != member
        )
        leftovers = (
            (session, request.number)
            for (name, session), request in entry.requests.items()
            if name == member and session != ballot.session and request.until > now
        )
        roles = [local.local_role for local in entry.local.values() if local.until > now]
        # In a reload this node has two sessions. The one that wants the resource more speaks for
        # it, and among equals the newer one.
        local_role = max(reversed(roles), key=lambda local: local.role, default=_NO_ROLE)
        news = NO_NEWS
        if member == self._name:
            news = self._local_news(now, entry, ballot.session, ahead, given_back_by)
        return Vote(
            voter=self._name,
            ballot=ballot,
            rivals=tuple(ahead)[:RIVALS_MAX],
            mark=entry.mark,
            uptime=now - self._started_at,
            knows_holder=entry.knows_holder,
            mark_since=entry.mark_since,
            role=local_role.role,
            memory=now - self._remembers_since,
            holder=next(holders, ""),
            settings=local_role.settings,
            leftovers=tuple(leftovers)[:RIVALS_MAX],
            ended=self._ended(now, entry, member, ballot),
            announced=_announced(entry, (member, ballot.session)),
            is_unfit=local_role.is_unfit,
            # The discarded watermark had replaced a right one, which was at most `mark_max`. Until
            # `mark` has got that far, it may be too low.
            has_lost_mark=entry.discarded is not None and entry.mark < entry.discarded.mark_max,
            local=news,
        )

    def _news_for_standbys(
        self, now: float, entry: _LeaseRecord, given_back_by: str = ""
    ) -> list[Vote]:
        """Return a fresh vote for each of this node's leases that stands by without a request."""
        return [
            self._answer(now, entry, self._name, local.ballot, given_back_by)
            for local in entry.local.values()
            if local.until > now and not local.ballot.duration
        ]

    def _local_news(
        self,
        now: float,
        entry: _LeaseRecord,
        session: int,
        ahead: dict[str, float],
        given_back_by: str,
    ) -> LocalNews:
        arrivals = (
            request.arrived_at
            for (name, _), request in entry.requests.items()
            if name in ahead and request.until > now
        )
        return LocalNews(
            remaining=max(ahead.values(), default=now) - now,
            silence=now - max(arrivals, default=now),
            given_back_by=given_back_by,
            chosen=_chosen(now, entry),
            is_superseded=any(
                _is_in_charge(now, entry, other) for other in entry.local if other != session
            ),
        )

    def _ended(
        self, now: float, entry: _LeaseRecord, member: str, ballot: Ballot
    ) -> tuple[Ended, ...]:
        """Return the other members' ended requests for the lease that `member` needs to know of.

        This node's own leases get all; another member gets those of the member that it waits for.
        """
        if member != self._name and not ballot.waits_for:
            return ()
        # A refused request may still stand with other voters, so it is not reported as ended.
        ended = tuple(
            (name.encode("utf-8", "surrogateescape"), session, request.number)
            for (name, session), request in entry.requests.items()
            if request.until <= now and not request.is_refused and name not in (member, self._name)
        )
        if member == self._name:
            return ended
        return tuple(end for end in ended if end[0] == ballot.waits_for)[-RIVALS_MAX:]


def _remembered(now: float, member: str, session: int, request: _Request) -> RememberedRequest:
    """Return a lease request in the form that a stopping voter stores for its next start.

    A holder's request is extended by its `restart_wait`. Suppose that all daemons are restarted,
    and the voter n2 stops just before the holder n1. n2 misses the ballot with which n1 asks to be
    waited for, so it assumes that n1 sends one. If n1 crashes instead, n3 sees the request expire,
    and tells n2. Such news ends only a request with a lower sequence number than the expired one,
    so the request is stored with its number lowered by one.
    """
    number = request.number
    remaining = max(0.0, request.until - now)
    wait = min(request.restart_wait, DURATION_MAX) if remaining else 0.0
    if wait and request.is_holding:
        number = max(0, number - 1)
        remaining = remaining + wait
    name = member.encode("utf-8", "surrogateescape")
    return RememberedRequest(name, session, number, min(remaining, DURATION_MAX), wait)


def _is_undisputed(now: float, entry: _LeaseRecord, ballot: Ballot) -> bool:
    """Whether `ballot` is the lease holder's, and no rival request or move is pending."""
    if not (ballot.is_holding and ballot.duration) or ballot.ended or entry.discarded:
        return False
    requests = entry.requests.values()
    is_moved = any(request.chosen_until > now for request in requests)
    # The one standing request is that of `ballot`, which has been recorded already.
    return not is_moved and sum(request.until > now for request in requests) == 1


def _repeats(now: float, member: str, ballot: Ballot, last: _CachedRenewal) -> bool:
    """Whether `ballot` repeats the cached one, apart from its number and a grown `mark_max`."""
    before = last.ballot
    if member != last.member or now >= last.valid_until or ballot.mark_max < before.mark_max:
        return False
    # A watermark above its own ballot's limit is discarded by the next ballot, so that needs the
    # full path.
    is_kept = before.mark <= before.mark_max
    return is_kept and before == replace(ballot, number=before.number, mark_max=before.mark_max)


def _is_in_charge(now: float, entry: _LeaseRecord, session: int) -> bool:
    local = entry.local.get(session)
    return local is not None and local.until > now and local.local_role.is_in_charge


def _announced(entry: _LeaseRecord, own: tuple[str, int]) -> int:
    """Return the lowest watermark of unfinished work that another session has announced, or 0.

    Ended requests count too, because the work may have begun behind a broken link.
    """
    marks = (request.announced for whose, request in entry.requests.items() if whose != own)
    return min((mark for mark in marks if mark > entry.mark), default=0)


def _chosen(now: float, entry: _LeaseRecord) -> str:
    """Return the member to which an operator has moved the lease; empty if there is none.

    Of two such members, the one that does not hold the lease yet wins: it was chosen later.
    """
    chosen = (
        (request.is_holding, member)
        for (member, _), request in entry.requests.items()
        if request.chosen_until > now
    )
    # False sorts before True, and among equals the lower name wins.
    return min(chosen, default=(False, ""))[1]

"""`ResultsElsewhere`: looks in the other members' tables for what replaces the failures here.

The deploy v1 fails on n1, which then reboots. Meanwhile v1 succeeds on n2, or v2 does. Receipts
would not always tell n1 so: a restart without a snapshot loses them, none for v2 names v1, and a
stored change of members fits no receipt. But n2 has stored its results, and n1 asks for those.

A result counts only if it is later than the failure. Members compare ages, since their clocks may
differ. Two user events are also compared by Lamport time, since a clock may have been set.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import batched, chain
from typing import NamedTuple

from twisted.internet.defer import Deferred

from serfd.agent import asking
from serfd.agent.agent import Agent
from serfd.agent.asking import NoAnswer, Topic
from serfd.agent.event_outcomes import OutcomeState
from serfd.events import NOTICES, MemberEvent, UserEvent, is_notice
from serfd.plugin_host.delivery.row import (
    HANDLED,
    SUPERSEDED,
    Row,
    identity_of,
    kind_of,
    members_of,
    past_of,
    why_changed,
)
from serfd.plugin_host.delivery.table import Table
from serfd.plugin_host.once.ledger import PAUSE
from serfd.plugin_host.once.messages import (
    CALLER_MAX,
    ITEMS_MAX,
    KeyResult,
    ResultsAnswer,
    ResultsQuestion,
    hashed,
)
from serfd.plugin_host.once.poller import in_waves
from serfd.protocol.wire.gomsgpack import as_bytes
from serfd.system.waiters import gathered

_NOTICE_KINDS = {MemberEvent(kind, ()).name for kind in NOTICES}


class _Result(NamedTuple):
    date: float
    """On this member's clock, the earliest at which it can have ended."""
    entry: KeyResult


class Findings(NamedTuple):
    """What members have said about the failures that are left."""

    trying: dict[Hashable, set[str]]
    """By `identity_of`, the members that are still to try an event."""
    answered: set[str]
    silent: set[str]
    busy: set[str]
    """The members that are still to try a failed event, or one that could make up for it."""


@dataclass(eq=False, repr=False)
class ResultsElsewhere:
    """Ends the failures here that other members' results replace, and answers them likewise.

    docs/spec/once.md has the messages.
    """

    _agent: Agent
    _plugin: str
    _table: Table
    _can_run: Callable[[], bool]
    _has_news: Callable[[str], None]
    """Is called with a member that has just retried or skipped a failed event."""

    def __post_init__(self) -> None:
        self._topic = Topic(f"/once-results {self._plugin}", ResultsQuestion, ResultsAnswer)
        self.unfollow = asking.answer(self._agent, self._topic, self._answer)

    def unreplaced(self) -> list[Row]:
        """Return the failed rows that a result on another member could end.

        A notice that is still true is left to `Notices`.
        """
        return [
            row
            for row in self._table.failed.values()
            if isinstance(row.event, MemberEvent | UserEvent)
            if row.listing.outdated or not is_notice(row.event)
            if not row.listing.is_superseded and not row.key
        ]

    async def announce(self, members: Iterable[str]) -> None:
        """Have the members with failures ask this one for its results."""
        for wave in in_waves(members):
            await gathered([self._request(member, ResultsQuestion()) for member in wave])

    async def apply(self, members: Iterable[str]) -> Findings:
        """Ask members, and end or outdate the failed rows that their results replace."""
        rows = self.unreplaced()
        keys = list(dict.fromkeys(chain(*map(_own_keys, rows), *map(_wider_keys, rows))))
        failed_on = min((row.ended_at for row in rows), default=0.0)
        results: dict[bytes, _Result] = {}
        trying: dict[bytes, set[str]] = {}
        found = Findings({}, set(), set(), set())

        async def ask(member: str) -> None:
            for part in batched(keys, ITEMS_MAX, strict=False):
                asked_on = self._table.date()
                question = ResultsQuestion(list(part), max(0.0, asked_on - failed_on) + PAUSE)
                answer = await self._request(member, question)
                if answer is NoAnswer.SILENT:
                    found.silent.add(member)
                if isinstance(answer, NoAnswer):
                    return
                found.answered.add(member)
                for key in answer.open:
                    trying.setdefault(key, set()).add(member)
                    found.busy.add(member)
                for entry in answer.results:
                    date = asked_on - entry.age
                    if entry.key not in results or date > results[entry.key].date:
                        results[entry.key] = _Result(date, entry)

        for wave in in_waves(members):
            await gathered([Deferred.fromCoroutine(ask(member)) for member in wave])
        for row in self.unreplaced():
            if names := set().union(*(trying.get(key, ()) for key in _own_keys(row))):
                found.trying[identity_of(row.event)] = names
            self._replace(row, results)
        return found

    def _replace(self, row: Row, results: dict[bytes, _Result]) -> None:
        def since_failure(keys: Sequence[bytes]) -> list[KeyResult]:
            found = (results[key] for key in keys if key in results)
            return [result.entry for result in found if result.date > row.ended_at]

        event = row.event
        own_keys = _own_keys(row)
        own = since_failure(own_keys)
        wider = since_failure(_wider_keys(row))
        if own and len(own) == len(own_keys):
            names = b", ".join(dict.fromkeys(entry.member for entry in own))
            by = names.decode(errors="replace")
            is_skip = any(entry.is_skip for entry in own)
            state = OutcomeState.SKIPPED if is_skip else OutcomeState.ELSEWHERE
            self._table.end(row, state, detail=f"on {by}", by=by)
        elif isinstance(event, UserEvent):
            if any(entry.ltime > event.ltime for entry in wider):
                self._table.outdate([event], SUPERSEDED)
        elif wider and is_notice(event):
            self._table.unlist(event)
        elif wider and isinstance(event, MemberEvent) and why_changed(event, self._agent.member):
            self._table.outdate([event], SUPERSEDED)

    def _request(
        self, member: str, question: ResultsQuestion
    ) -> Deferred[ResultsAnswer | NoAnswer]:
        return asking.request(self._agent, member, self._topic, question, timeout=PAUSE)

    def _answer(self, asker: str, question: ResultsQuestion) -> ResultsAnswer:
        if not question.keys:
            self._has_news(asker)
            return ResultsAnswer()
        now = self._table.date()
        newest: dict[bytes, KeyResult] = {}
        for row in self._results_since(now - question.within):
            is_skip = row.state is OutcomeState.SKIPPED
            member = as_bytes(row.by or self._agent.name)[:CALLER_MAX]
            keys = _own_keys(row) if is_skip else _keys_of_success(row)
            for key in set(keys).intersection(question.keys):
                newest[key] = KeyResult(
                    key, now - row.ended_at, past_of(row).ltime, is_skip, member
                )
        open_rows = self._table.open.values() if self._can_run() else ()
        open_keys = {key for row in open_rows for key in _keys_of_success(row)}
        # Without these, the answer always fits into a packet.
        awaited = [key for key in question.keys if key in open_keys and key not in newest]
        return ResultsAnswer(list(newest.values()), awaited)

    def _results_since(self, date: float) -> Iterator[Row]:
        """Yield the successes and skips, the oldest first.

        A change has no identity, so only this member's own count: it may have learned of another
        member's long afterwards, when the same change had happened and failed again.
        """
        table = self._table
        changes = (row for row in table.ended_changes if not row.by)
        own_changes = (row for row in changes if row.state is not OutcomeState.ELSEWHERE)
        for row in chain(table.ended, own_changes):
            has_ended = row.state in HANDLED or row.state is OutcomeState.SKIPPED
            if has_ended and date <= row.ended_at <= table.date():
                yield row


def _own_keys(row: Row) -> list[bytes]:
    """Return the keys that stand for an event itself: its own, or one for each of its members."""
    kind = kind_of(row.event)
    if kind == "user":
        return [hashed("event", past_of(row).digest)]
    return [hashed("change", kind, name) for name in dict.fromkeys(members_of(row.event))]


def _keys_of_success(row: Row) -> list[bytes]:
    """Return the keys that an event's success fits."""
    return [*_own_keys(row), _wider_keys(row)[0]]


def _wider_keys(row: Row) -> list[bytes]:
    """Return the keys of the events that could make up for this one, beginning with its like."""
    past = past_of(row)
    if past.kind in _NOTICE_KINDS:
        return [hashed("kind", "notice")]
    if past.kind != "user":
        return [hashed("kind", past.kind)]
    return [hashed("name", past.name, choice) for choice in dict.fromkeys((past.envelope, ""))]

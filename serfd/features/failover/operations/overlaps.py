"""`Overlaps`: finds out afterwards that two members have held one resource at the same time.

Without a majority, each side of a partition may have a holder, and somebody must look at what both
have written. Neither need ever see the other hold: one may let go before they exchange a vote. So
each daemon remembers its own *holdings*, and compares them with those of a voter that returns.
"""

import logging
import time
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct
from twisted.internet.task import deferLater

from serfd.agent.asking import NoAnswer
from serfd.agent.reminder import Reminder
from serfd.agent.surveys import LongTopic
from serfd.base.bounded import BoundedMap
from serfd.base.text import some_names
from serfd.events import Status
from serfd.features.failover.operations.reports import HELD, ResourceReport
from serfd.system.tasks import Tasks
lazy from serfd.agent.agent import Agent

ENDED_MAX = 1024
"""The most past holdings that a daemon remembers, and the most overlaps."""
NOTES_MAX = 8
NOTE_TIME = 86_400.0
"""Seconds after the end of an overlap for which `serfctl status` has its note."""
INTERVAL = 5.0
"""Seconds before each comparison, in which the members settle who goes on."""
ATTEMPTS_MAX = 12
"""How often a silent member is asked."""
DRIFT = 2e-4
"""By which share two hosts' measures of one duration may differ."""

_log = logging.getLogger("serfd.agent")
_Seconds = Annotated[float, Meta(ge=0, le=1e11)]


class _Question(Struct, frozen=True, array_like=True):
    serial: int = 0
    offset: Annotated[int, Meta(ge=0)] = 0


class Holding(Struct, frozen=True, array_like=True):
    """A time for which a member has held a lease. A later release may append optional fields."""

    key: bytes
    began_ago: _Seconds
    ended_ago: _Seconds
    """0 while it lasts. Holdings are compared by their ages, because the hosts' clocks differ."""
    began: _Seconds
    ended: _Seconds | None
    """With `began`, the dates on the holder's own clock, so that both members tell the same."""


@dataclass(slots=True)
class _OwnHolding:
    report: ResourceReport
    began_at: float
    began: float
    ended_at: float | None = None
    ended: float | None = None

    def seen_at(self, now: float) -> Holding:
        ended_ago = 0.0 if self.ended_at is None else now - self.ended_at
        return Holding(self.report.key, now - self.began_at, ended_ago, self.began, self.ended)


class _Overlap(NamedTuple):
    ended: float | None
    """The date; None while both hold."""
    expires_at: float


def overlap_of(own: Holding, other: Holding, delay: float) -> tuple[float, float | None] | None:
    """Return from which date until which both have surely held; None if they may not have.

    `other` was measured up to `delay` seconds before `own`.
    """
    began_ago = min(own.began_ago, other.began_ago)
    ended_ago = max(own.ended_ago, other.ended_ago + delay)
    if began_ago * (1 - DRIFT) <= ended_ago:
        return None
    later = min(own, other, key=lambda holding: holding.began_ago)
    ended = [holding for holding in (own, other) if holding.ended is not None]
    first_ended = max(ended, key=lambda holding: holding.ended_ago, default=None)
    return later.began, None if first_ended is None else first_ended.ended


@dataclass(eq=False, repr=False)
class Overlaps:
    """Asks nobody unless this node has held a lease without a majority, and gains a voter.

    `reports` returns this node's current reports.
    """

    _agent: Final["Agent"]
    _reports: Callable[[], Collection[ResourceReport]]

    def __post_init__(self) -> None:
        self._current: dict[int, _OwnHolding] = {}
        """By session."""
        self._ended: deque[_OwnHolding] = deque(maxlen=ENDED_MAX)
        self._living_voters: dict[int, set[str]] = {}
        """By session, for the leases without a majority."""
        self._found: BoundedMap[tuple[str, str, float], _Overlap] = BoundedMap(ENDED_MAX)
        """By the resource, the other member, and the date of the beginning."""
        self._compared: set[str] = set()
        """The members with which a comparison is under way."""
        self._tasks = Tasks()
        self._topic = LongTopic(self._agent, "/holdings", _Question, list[Holding], self._reply)

    def changed(self, session: int, report: ResourceReport) -> None:
        """Take a new report of one of this node's leases."""
        if not report.voters or 2 * report.quorum > len(report.voters) > 1:
            self.lease_ended(session)
            return
        if report.state != HELD:
            self._end_holding(session)
        elif session not in self._current:
            began = self._agent.wall_clock()
            self._current[session] = _OwnHolding(report, self._agent.reactor.seconds(), began)
        living = set(filter(self._is_alive, report.voters)) - {self._agent.name, *report.witnesses}
        returned = living - self._living_voters.get(session, set()) - self._compared
        is_first_report = session not in self._living_voters
        self._living_voters[session] = living
        if returned and not is_first_report and self._holdings_of(report.key):
            for member in sorted(returned):
                self._compared.add(member)
                _ = self._tasks.start(self._compare_with(member), "Comparing holdings")

    def lease_ended(self, session: int) -> None:
        """Take notice that a lease reports no more."""
        self._end_holding(session)
        self._living_voters.pop(session, None)

    def stop(self) -> None:
        """Ask no more."""
        self._tasks.close()

    def reminders(self) -> list[Reminder]:
        """Return notes on the latest overlaps. Those of the same hosts and minutes share one."""
        now = self._agent.reactor.seconds()
        subjects_by_circumstances: dict[str, list[str]] = {}
        for (subject, member, began), overlap in self._found.items():
            if now < overlap.expires_at:
                circumstances = self._circumstances(member, began, overlap.ended)
                subjects_by_circumstances.setdefault(circumstances, []).append(subject)
        return [
            Reminder(
                f"{some_names(sorted(set(subjects)))} had two holders, {circumstances}. "
                "Check what both have done; a quorum prevents this"
            )
            for circumstances, subjects in list(subjects_by_circumstances.items())[-NOTES_MAX:]
        ]

    def _circumstances(self, member: str, began: float, ended: float | None) -> str:
        hosts = " and ".join(sorted((self._agent.name, member)))
        if ended is None:
            return f"{hosts}, since {_minute(began)} UTC"
        return f"{hosts}, from {_minute(began)} to {_minute(ended)} UTC"

    def _is_alive(self, name: str) -> bool:
        member = self._agent.member(name)
        return member is not None and member.status is Status.ALIVE

    def _end_holding(self, session: int) -> None:
        if holding := self._current.pop(session, None):
            holding.ended_at = self._agent.reactor.seconds()
            holding.ended = self._agent.wall_clock()
            self._ended.append(holding)

    def _holdings_of(self, key: bytes) -> list[_OwnHolding]:
        return [own for own in (*self._ended, *self._current.values()) if own.report.key == key]

    def _reply(self, *_: object) -> list[Holding]:
        now = self._agent.reactor.seconds()
        return [own.seen_at(now) for own in (*self._ended, *self._current.values())]

    async def _compare_with(self, member: str) -> None:
        """Ask a member for its holdings until no overlap with them lasts."""
        reactor = self._agent.reactor
        attempts = 0
        try:
            while attempts < ATTEMPTS_MAX:
                await deferLater(reactor, INTERVAL)
                asked_at = reactor.seconds()
                answer = await self._topic.ask(member, _Question())
                if answer is NoAnswer.SILENT:
                    attempts += 1
                elif isinstance(answer, NoAnswer) or not self._record(member, answer, asked_at):
                    return
        finally:
            self._compared.discard(member)

    def _record(self, member: str, holdings: Sequence[Holding], asked_at: float) -> bool:
        """Remember the overlaps with a member's holdings; return whether any of them lasts."""
        now = self._agent.reactor.seconds()
        # Two groups of hosts may each have a resource with this key.
        shared = {report.key for report in self._reports() if member in report.voters}
        by_key: dict[bytes, list[_OwnHolding]] = {}
        for own in (*self._ended, *self._current.values()):
            by_key.setdefault(own.report.key, []).append(own)
        lasts = False
        for other in holdings:
            for own in by_key.get(other.key, ()) if other.key in shared else ():
                measured = own.seen_at(now)
                if dates := overlap_of(measured, other, now - asked_at):
                    ended_at = now - max(measured.ended_ago, other.ended_ago)
                    self._note(own.report.subject, member, *dates, ended_at + NOTE_TIME)
                    lasts |= dates[1] is None
        return lasts

    def _note(
        self, subject: str, member: str, began: float, ended: float | None, expires_at: float
    ) -> None:
        if (subject, member, began) not in self._found:
            circumstances = self._circumstances(member, began, ended)
            _log.warning("%s had two holders, %s", subject, circumstances)
        self._found[subject, member, began] = _Overlap(ended, expires_at)


def _minute(date: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M", time.gmtime(date))

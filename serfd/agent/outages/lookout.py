"""`Lookout`: remembers other members' resources, and reports one whose candidates have all failed.

While any candidate runs, that one reports a resource without a holder. `resources/candidacy.py`
chooses the lookouts.
"""

from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Any, Protocol

from msgspec import Struct
from twisted.internet.defer import Deferred

from serfd.agent.outages.outages import Outages
from serfd.agent.resources.candidacy import DELAY, RETRY, candidacies
from serfd.agent.resources.reports import Report, Reports, by_resource
from serfd.agent.resources.resources import Resources
from serfd.events import Event, Member, MemberEvent, MemberEventKind, Status
from serfd.net.timer import Timer
from serfd.problems import NodeProblem, ProblemSet, printable
from serfd.storage.state_file import StateFile
from serfd.wire.gomsgpack import as_bytes

REMEMBERED_MAX = 4096
"""Pairs of a candidate and a resource that a lookout remembers."""


class _Agent(Protocol):
    @property
    def reactor(self) -> Any: ...
    @property
    def outages(self) -> Outages: ...
    @property
    def resources(self) -> Resources: ...
    def member(self, name: str) -> Member | None: ...
    def subscribe(self, listener: Callable[[Event], None]) -> Callable[[], None]: ...
    def report_problem(self, problem: NodeProblem) -> Callable[[], None]: ...
    def in_thread(self, function: Callable[..., Any], *args: Any) -> "Deferred[Any]": ...


class _Candidate(Struct, frozen=True):
    """One member as a candidate for one resource. The names of members need not be UTF-8."""

    member: bytes
    plugin: str
    name: str
    key: bytes
    voters: tuple[bytes, ...]
    """The resource's voters, without its witnesses."""


class Lookout:
    """Asks a candidate for its resources whenever they may have changed."""

    def __init__(self, agent: _Agent, path: Path | None) -> None:
        """With a `path`, what it remembers outlasts a restart."""
        self._agent = agent
        self._file = StateFile(path, lambda: self._known, agent.in_thread, agent.reactor)
        self._file.problem.connect(agent.report_problem)
        self._known = (self._file.read(list[_Candidate]) or [])[:REMEMBERED_MAX]
        self._outdated: set[str] = set()
        """The members that are to be asked for their resources."""
        self._answered: set[str] = set()
        """The members that have said what they have, since a member last came or went."""
        self._problems = ProblemSet(agent.report_problem)
        self._timer = Timer(agent.reactor, self._begin)
        self._is_asking = self._is_stopped = False
        self._unfollow: Callable[[], None] | None = None
        self._unsubscribe = agent.subscribe(self._happened)
        self._plan(0.0)

    def take_on(self, member: str, digest: bytes) -> bool:
        """Answer whether this node remembers the resources of a member, which has this digest.

        A candidate for the same resources is of no use, because it would have failed too.
        """
        is_useful = digest != self._agent.resources.digest
        has_room = len(self._known) < REMEMBERED_MAX
        if (is_useful and has_room) or member in self._candidates():
            self._outdated.add(member)
            self._plan(0.0)
        return is_useful and has_room

    def stop(self) -> Deferred[str]:
        """Stop following the members; the result fires when the file is written."""
        self._is_stopped = True
        self._timer.cancel()
        self._unsubscribe()
        self._follow_outages(is_wanted=False)
        return self._file.stop()

    # Asking.

    def _happened(self, event: Event) -> None:
        if not isinstance(event, MemberEvent) or event.kind is MemberEventKind.UPDATE:
            return
        self._answered.clear()
        if event.kind is MemberEventKind.JOIN:  # it may have come back with other settings
            self._outdated |= self._candidates() & {it.name for it in event.members}
        self._plan(DELAY if event.kind is MemberEventKind.JOIN else 0.0)

    def _plan(self, delay: float) -> None:
        if not self._is_stopped:
            self._timer.set_within(delay)

    def _begin(self) -> None:
        self._judge()
        self._outdated = set(filter(self._is_present, self._outdated))
        if self._outdated and not self._is_asking:
            _ = Deferred.fromCoroutine(self._ask())

    async def _ask(self) -> None:
        asked, self._outdated, self._is_asking = self._outdated, set(), True
        try:
            found = await self._agent.resources.reports_of(sorted(asked))
        finally:
            self._is_asking = False
        if self._is_stopped:
            return
        self._answered.update(found.reports)
        entries = [
            _entry(member, report)
            for member, reports in found.reports.items()
            for report in candidacies(member, reports)
        ]
        self._replace(found.reports.keys(), entries)
        self._judge()
        self._outdated.difference_update(found.older)
        self._plan(0.0 if self._outdated.difference(found.silent) else RETRY)
        self._outdated.update(found.silent)

    def _replace(self, members: Collection[str], entries: Sequence[_Candidate]) -> None:
        others = [it for it in self._known if _text(it.member) not in members]
        if set(known := [*others, *entries][:REMEMBERED_MAX]) != set(self._known):
            self._known = known
            self._file.save_soon()

    # Judging.

    def _judge(self) -> None:
        """Report each resource without a living candidate, unless a person has taken all out."""
        away = {name for name in self._candidates() if not self._is_present(name)}
        self._follow_outages(is_wanted=bool(away))
        if not away:
            self._problems.replace(())
            return
        if (outages := self._agent.outages.current()) is None:
            return  # this node does not trust its list of members
        down = {it.member for it in outages if it.kind == "member" and not it.is_pending}
        missing = {it.name for it in self._agent.outages.missing_members()}
        self._replace(away - missing, ())  # they have left, or were forced to
        deserted = (it for it in self._resources() if it.keys() <= away and it.keys() & down)
        self._problems.replace(_outage(it) for it in deserted if self._has_no_other_candidate(it))

    def _has_no_other_candidate(self, reports: Reports) -> bool:
        """Whether all living voters of a resource have said that they are no candidates for it.

        A candidate may have other lookouts, or run a release that has none. So the voters are asked
        before the resource is reported for the first time.
        """
        if _outage(reports) in self._problems.current:
            return True
        voters = {name for it in reports.values() for name in it.voters if self._is_present(name)}
        self._outdated |= voters - self._answered
        return voters <= self._answered

    def _follow_outages(self, *, is_wanted: bool) -> None:
        if is_wanted and self._unfollow is None:
            self._unfollow = self._agent.outages.follow(lambda: self._plan(0.0))
        elif not is_wanted and self._unfollow is not None:
            unfollow, self._unfollow = self._unfollow, None
            unfollow()

    def _resources(self) -> list[Reports]:
        reports: dict[str, list[Report]] = {}
        for it in self._known:
            report = Report(it.plugin, it.name, it.key, voters=tuple(map(_text, it.voters)))
            reports.setdefault(_text(it.member), []).append(report)
        return by_resource(reports)

    def _candidates(self) -> set[str]:
        return {_text(it.member) for it in self._known}

    def _is_present(self, name: str) -> bool:
        member = self._agent.member(name)
        return member is not None and member.status in (Status.ALIVE, Status.LEAVING)


def _entry(member: str, report: Report) -> _Candidate:
    voters = tuple(as_bytes(name) for name in report.voters if name not in report.witnesses)
    plugin, name = printable(report.plugin), printable(report.name)
    return _Candidate(as_bytes(member), plugin, name, report.key, voters)


def _outage(reports: Reports) -> NodeProblem:
    report = next(iter(reports.values()))
    subject = f"{report.plugin} {report.name}"
    cause = f"{subject} has no holder: its candidates have failed ({', '.join(sorted(reports))})"
    remedy = "start serfd on them; if they are gone for good, remove them with serfctl force-leave"
    return NodeProblem("owner", cause, remedy, subject=subject, is_outage=True)


def _text(name: bytes) -> str:
    return name.decode("utf-8", "surrogateescape")

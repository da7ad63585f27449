"""`Resources`: lets an operator list, move and drain what plugins hold, such as a virtual IP.

An operator on n1 moves an address from n2 to n3. n1 asks the members for their `ResourceReport`s,
and then asks n3 to take the address. There, this class gives the lease an `Order` to try and get
it. n1 keeps asking until n3 reports that it holds the address.

A plugin may run in another process, so the daemon never asks a lease and waits: it keeps the last
report.
"""

import math
from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from serfd.agent.arguments import checks_arguments
from serfd.agent.surveys import LongTopic, SharedSurvey
from serfd.base.bounded import BoundedMap
from serfd.base.errors import CommandError
from serfd.client.commands import MOVE_TIMEOUT
from serfd.events import LIVING, Status
from serfd.features.failover.operations.downtime import Downtime
from serfd.features.failover.operations.drain_rules import needed_vote, obstacles
from serfd.features.failover.operations.failures import ResourceFailures
from serfd.features.failover.operations.inheritances import Inheritances
from serfd.features.failover.operations.overlaps import Overlaps
from serfd.features.failover.operations.questions import ReportsQuestion, Survey
from serfd.features.failover.operations.removals import Removals
from serfd.features.failover.operations.reports import (
    DECIDING,
    DRAINED,
    FAILS,
    HANDING_OVER,
    HELD,
    RELEASED,
    RELEASING,
    TAKING,
    Reports,
    Resource,
    ResourceList,
    ResourceReport,
    by_resource,
    conclude,
)
from serfd.features.member_names import check_alive, did_you_mean
from serfd.features.services.drain.held_resources import DrainObstacle
from serfd.protocol.serf.own_tags import is_from_serf
from serfd.system.net.wakeup import Wakeup
lazy from serfd.agent.agent import Agent

MOVE_TIME_MAX = 3600.0
"""Seconds for which a move is waited for."""
MOVES_MAX = 64
"""Moves to this node that it remembers, so that each makes it take a resource only once."""
MOVE_LIFETIME = 3.0
"""Seconds for which a move goes on after its last question, if the operator's node is gone."""
POLL_INTERVAL = 0.05
"""Seconds between two questions while a resource is being handed over."""
IDLE_QUESTIONS_MAX = 100
"""Questions per second that repeated listings send to members without resources, on average."""


class Order(NamedTuple):
    """What the operator wants of one lease, and what the daemon has learned for it."""

    is_drained: bool
    chosen_for: float = 0.0
    """For so many seconds, this node is to try and get the resource."""
    has_recovered: bool = False
    """Whether the resource's failure on this node is over, as when it works on another member."""


@checks_arguments
class Resources:
    """Lists and moves the resources of the whole cluster: `agent.resources`."""

    def __init__(self, agent: "Agent") -> None:
        self._agent = agent
        self.inheritances = Inheritances()
        self._listeners: dict[int, Callable[[Order], None]] = {}
        self._reports: dict[int, ResourceReport] = {}
        self._report_changes = Wakeup(agent.reactor)
        # Whether this node takes nothing, and gives up what another candidate can take.
        self.is_drained = False
        self._is_stopping = False
        self._awaiting_successor: set[int] = set()
        """The sessions that have held since this node was drained."""
        self.deciding: set[int] = set()
        """The drains that are about to give up this node's resources: no other may count on it."""
        self._has_move_succeeded: BoundedMap[tuple[int, int], bool] = BoundedMap(MOVES_MAX)
        """By session and move."""
        self._idle: dict[str, bool] = {}
        """The members that had no resources at the last listing; true for those that cannot be
        asked, because they run Serf. A `Survey` calls those `older`."""
        self._idle_until = -math.inf
        """Until when listings skip the members in `_idle`, on the reactor's clock."""
        self._surveys = SharedSurvey(self._survey)
        self._topic = LongTopic(
            agent, "/resources", ReportsQuestion, list[ResourceReport], self._reply
        )
        self._downtime = Downtime(agent, self._reports.values, self._ask_living)
        self._failures = ResourceFailures(agent, self._ask_living, self._failure_ended)
        self._removals = Removals(agent, self._reports.values, self._failures.end)
        self._overlaps = Overlaps(agent, self._reports.values)

    @property
    def is_stopping(self) -> bool:
        """Whether the whole daemon is stopping, and not only a plugin."""
        return self._is_stopping

    @is_stopping.setter
    def is_stopping(self, is_stopping: bool) -> None:
        self._is_stopping = is_stopping
        if is_stopping:
            self._downtime.stop()
            self._failures.stop()
            self._removals.stop()
            self._overlaps.stop()

    def survey(self) -> "Deferred[ResourceList]":
        """Ask the living members for their resources; a silent one costs about a second."""
        return self._surveys.read()

    def move(self, name: str, to: str, *, timeout: float = MOVE_TIMEOUT) -> "Deferred[Resource]":
        """Hand a resource over to a member; return it when that member has started it.

        `name` may be `PLUGIN:NAME`. It stays there until that member gives it up. Fails with
        CommandError, which names the cause.
        """
        return Deferred.fromCoroutine(self._move(name, to, timeout))

    # For the daemon's maintenance.

    def set_drained(self, *, is_drained: bool) -> None:
        """Start or stop handing this node's resources to other candidates."""
        if is_drained is not self.is_drained:
            self.is_drained = is_drained
            # The drain waits for a successor to all that runs here now; `report` adds later ones.
            running = {
                session for session, report in self._reports.items() if report.state != RELEASED
            }
            self._awaiting_successor = running if is_drained else set()
            self._report_changes.wake()
            for listener in tuple(self._listeners.values()):
                listener(Order(is_drained))

    async def drain_obstacles(self) -> list[DrainObstacle]:
        """Return the members that a drain of this node must wait for, because they count on it."""
        me = self._agent.name
        found, answering = await self._look_at_all(self._own_voters())
        # Followers move with their leader, so only the leader's reports decide.
        own = [reports for reports in found if me in reports and not reports[me].leader]
        return [obstacle for reports in own for obstacle in obstacles(me, reports, answering)]

    async def needed_votes(self, in_maintenance: Collection[str]) -> list[str]:
        """Return a warning for each resource that loses its quorum if this daemon stops."""
        # A witness may have no lease, and then knows the candidates only by their ballots.
        found, answering = await self._look_at_all(
            self._own_voters() | self._agent.votes.voter.askers
        )
        warnings = (
            needed_vote(
                self._agent.name, reports, answering=answering, in_maintenance=in_maintenance
            )
            for reports in found
        )
        return list(filter(None, warnings))

    def kept_in_maintenance(self) -> list[str]:
        """Return a sentence for each resource that maintenance without a drain leaves here."""
        return sorted(
            f"{report.subject} stays on {self._agent.name}: only a drain hands it over"
            for report in self._reports.values()
            # If the resource's `tags` exclude this node now, it moves anyway.
            if report.state in (HELD, TAKING) and not (report.minds_maintenance or self.is_drained)
        )

    # For the leases.

    def serf_agents(self) -> list[str]:
        """Return the names of the living members that run Serf, sorted."""
        return sorted(
            name
            for name, status, meta in self._agent.metadata()
            if status is Status.ALIVE and is_from_serf(meta)
        )

    def follow(self, session: int, listener: Callable[[Order], None]) -> Callable[[], None]:
        """Call `listener` with the orders for a lease. The result ends that, and its report."""
        self._listeners[session] = listener

        def end() -> None:
            self._listeners.pop(session, None)
            self._overlaps.lease_ended(session)
            last = self._reports.pop(session, None)
            # A report without voters is that of a resource which membership alone elects.
            if last is not None and (last.voters or self._failures.has_failed(last)):
                # A plugin's process may have crashed while the resource was failing. Its warning
                # stays, but must no longer say that this node holds the resource.
                self._failures.changed(self._current(replace(last, state=RELEASED, fault=None)))
                self._removals.lease_ended(last)
            self._awaiting_successor.discard(session)
            self._report_changes.wake()

        return end

    def report(self, session: int, report: ResourceReport) -> None:
        """Replace the report of a lease that follows the orders."""
        self._reports[session] = report
        self._downtime.changed(report)
        self._overlaps.changed(session, report)
        self._failures.changed(self._current(report))
        self._report_changes.wake()
        if self.is_drained and report.state != RELEASED:
            self._awaiting_successor.add(session)
        # Note the success on all moves to this session, so that `_pass_move_on` can tell later that
        # it has had the resource and has let go.
        for move in self._has_move_succeeded if report.is_moved else ():
            self._has_move_succeeded[move] |= move[0] == session

    def _current(self, report: ResourceReport) -> ResourceReport:
        """Return the report of the resource's newest lease, unless `report` is that of a holder.

        A reload moves a resource from n1 to n2 by its `tags`. On n1, the old lease goes on
        reporting beside its successor for a while, and still names n1 as the only voter.
        """
        if report.state in (HELD, TAKING):
            return report
        newest_first = reversed(self._reports.values())
        return next((newer for newer in newest_first if newer.resource == report.resource), report)

    def _reply(self, _: str, ask: ReportsQuestion) -> list[ResourceReport]:
        """Return the reports that a member asks for, and act on a move or an outage in `ask`."""
        now = self._agent.reactor.seconds()
        # An empty name asks for all resources. Any other asks for that one and its followers.
        sessions = [
            session
            for session, report in self._reports.items()
            if ask.name in ("", report.leader) or report.resource == (ask.plugin, ask.name)
        ]
        for session in sessions:
            report = self._reports[session]
            if ask.outage_in is not None and report.name == ask.name:
                self._downtime.told(report, ask.outage_in)
        is_move = bool(ask.name and ask.chosen_for)
        found = {
            session: self._pass_move_on(session, ask) if is_move else self._reports[session]
            for session in sessions
        }
        return [
            self._report_for_others(session, answer, now)
            for session, answer in found.items()
            if answer
        ]

    def _report_for_others(
        self, session: int, report: ResourceReport, now: float
    ) -> ResourceReport:
        if self.is_drained:
            drain = HANDING_OVER if session in self._awaiting_successor else DRAINED
        else:
            drain = DECIDING if self.deciding else ""
        return replace(
            report,
            # The members' clocks differ, so the time travels as an age.
            since=None if report.since is None else now - report.since,
            drain=drain,
            # A lease forgets a failure when it lets go, but `ResourceFailures` does not.
            condition=FAILS if self._failures.has_failed(report) else report.condition,
            fault=None,
        )

    def _failure_ended(self, resource: tuple[str, str]) -> None:
        for session, report in list(self._reports.items()):
            if report.resource == resource and session in self._listeners:
                self._listeners[session](Order(self.is_drained, has_recovered=True))

    def _pass_move_on(self, session: int, ask: ReportsQuestion) -> ResourceReport | None:
        """Pass a move on to a lease, and return its report.

        One operator moves a resource to n2 and another to n3. n2 gets it, and gives way to n3 while
        it is still starting. If the first move went on, the two would take turns without end.
        """
        report = self._reports.get(session)
        move = (session, ask.move)
        if report is None or report.why_unmovable:  # a follower is always unmovable
            return report
        has_held = self._has_move_succeeded.get(move, False)
        if has_held and not report.is_moved:
            why = "had it and has let go, because of another move or a lost lease"
            return replace(report, why_unmovable=f"{self._agent.name} {why}")
        self._has_move_succeeded.renew(move, has_held or report.is_moved)
        self._listeners[session](Order(self.is_drained, ask.chosen_for))
        return self._reports.get(session)  # the order may have changed it already

    # Listing.

    async def _survey(self) -> ResourceList:
        now = self._agent.reactor.seconds()
        living = self._living()
        # A dashboard asks again and again, and in a large cluster few members have resources.
        skipped = self._idle if now < self._idle_until else {}
        found = await self._ask((name for name in living if name not in skipped), ReportsQuestion())
        # This listing has asked all members. Skip the idle ones for long enough to stay within
        # `IDLE_QUESTIONS_MAX`: 10 s if there are 1,000, and not at all if there are fewer than 100.
        if not skipped:
            idle = [name for name, reports in found.reports.items() if not reports]
            self._idle = dict.fromkeys(idle, False) | dict.fromkeys(found.older, True)
            self._idle_until = now + len(self._idle) // IDLE_QUESTIONS_MAX
        older = [*found.older, *(name for name in living if skipped.get(name))]
        resources = [
            conclude(reports, self._agent.wall_clock()) for reports in by_resource(found.reports)
        ]
        return ResourceList(resources, sorted(found.silent), sorted(older))

    def _living(self) -> list[str]:
        return [member.name for member in self._agent.members() if member.status in LIVING]

    async def _look(self, report: ResourceReport, members: Iterable[str]) -> Reports:
        """Return what some members report now about the resource of an earlier report."""
        found = await self._ask_living(members, ReportsQuestion(report.plugin, report.name))
        return {
            name: current
            for group in by_resource(found.reports)
            for name, current in group.items()
            if current.key == report.key
        }

    async def _ask(self, members: Iterable[str], ask: ReportsQuestion) -> Survey:
        return Survey.of(await self._topic.survey(members, ask))

    async def _ask_living(self, members: Iterable[str], ask: ReportsQuestion) -> Survey:
        known = filter(None, map(self._agent.member, members))
        living = [member.name for member in known if member.status is Status.ALIVE]
        return await self._ask(living, ask)

    # Moving.

    async def _move(self, name: str, to: str, timeout: float) -> Resource:
        agent = self._agent
        if not 0 < timeout <= MOVE_TIME_MAX:
            raise CommandError(
                f"the timeout is {timeout:g} s, expected more than 0 and at most 1 h"
            )
        deadline = agent.reactor.seconds() + timeout
        report = await self._find(name, to)
        ask = ReportsQuestion(
            report.plugin, report.name, MOVE_LIFETIME, move=agent.random.getrandbits(48)
        )
        failed = f"{report.name} has not moved to {to}"
        # Each question also renews the move, which the target otherwise drops after `MOVE_LIFETIME`
        # seconds.
        yet_to_start: ResourceReport | None = report
        while yet_to_start is not None:
            # Why it cannot move does not matter if the target holds the resource already.
            if report.why_unmovable and report.state != HELD:
                raise CommandError(f"{failed}: {report.why_unmovable}")
            if agent.reactor.seconds() >= deadline:
                why = _why_delayed(await self._look(yet_to_start, {to, *report.voters}), to)
                why = why if yet_to_start is report else f"its follower {yet_to_start.name}: {why}"
                raise CommandError(f"{failed} within {timeout:g} s: {why}")
            await self._report_changes.wait(POLL_INTERVAL)
            found = await self._ask([to], ask)
            # A lost packet does not end the move, as long as membership lists the target as living.
            if found.silent and to in self._living():
                continue
            if to not in found.reports:
                raise CommandError(f"{failed}: it no longer answers")
            own = found.about(report.key)
            if not own:
                raise CommandError(f"{failed}: it is no longer configured for it")
            # During a reload there are two leases; the one that runs the resource counts.
            report = max(own, key=lambda lease: lease.state != RELEASED)
            yet_to_start = _unfinished(report, found.reports[to])
            # A failed start is reported at once. This test comes after the question, so that the
            # target has been told of the move, and keeps the resource while it retries.
            if yet_to_start is not None and yet_to_start.state == TAKING and yet_to_start.problem:
                what = "it" if yet_to_start is report else yet_to_start.name
                why = yet_to_start.problem
                raise CommandError(f"{to} has {report.name}, but cannot start {what}: {why}")
        return conclude({to: report}, agent.wall_clock())

    async def _find(self, name: str, to: str) -> ResourceReport:
        """Return what the member `to` reports about the resource that the operator has named."""
        check_alive(self._agent, to, self._living())
        found = Survey.of({to: await self._topic.ask(to, ReportsQuestion(), insist=True)})
        if found.silent:
            raise CommandError(f"{to} does not answer over UDP: run serfctl doctor")
        if found.older:
            raise CommandError(f"{to} runs Serf, which cannot take part in a move")
        own = [reports[to] for reports in by_resource(found.reports)]
        named = [report for report in own if name in _spellings(report)]
        if len(named) > 1:
            names = " or ".join(f"{report.plugin}:{report.name}" for report in named)
            raise CommandError(f"several resources have the name {name!r}: say {names}")
        if not named:
            hint = did_you_mean(name, [report.name for report in own])
            raise CommandError(f"{to} is not configured for a resource {name!r}{hint}")
        return named[0]

    # Draining.

    def _own_voters(self) -> set[str]:
        return {name for report in self._reports.values() for name in report.voters}

    async def _look_at_all(self, members: set[str]) -> tuple[list[Reports], set[str]]:
        """Ask members and this node; return their reports, and the living that were not silent."""
        if not members:
            return [], set()
        living = set(self._living())
        found = await self._ask(sorted({self._agent.name, *members} & living), ReportsQuestion())
        return by_resource(found.reports), living.difference(found.silent)

    async def handed_over(self, timeout: float) -> list[str]:
        """Wait until others have started what this drained node held.

        Returns a sentence about each resource for which that has not happened: after `timeout`
        seconds, or as soon as only those are left that no other member can take.
        """
        deadline = self._agent.reactor.seconds() + timeout
        while True:
            causes = []
            may_change = False
            asks_others = False
            for session in sorted(self._awaiting_successor):
                report = self._reports.get(session)
                if report is None:
                    continue
                # Once this node has let go, only questions can tell that a successor has started.
                # Until then, a new report of its own lease wakes the loop, so it need not poll.
                asks_others |= report.state == RELEASED
                # No other member can take it, so waiting will not help.
                if report.kept_because:
                    cause = f"stays on {self._agent.name}: {report.kept_because}"
                elif why := await self._why_not_handed_over(report):
                    cause = f"is not handed over: {why}"
                    may_change = True
                else:
                    self._awaiting_successor.discard(session)
                    continue
                causes.append(f"{report.subject} {cause}")
            left = deadline - self._agent.reactor.seconds()
            if not may_change or left <= 0:
                return sorted(causes)
            await self._report_changes.wait(min(left, POLL_INTERVAL) if asks_others else left)

    async def _why_not_handed_over(self, report: ResourceReport) -> str:
        """Return what is still missing until another member runs a resource; empty if nothing."""
        me = self._agent.name
        reports = {me: report}
        if report.state == RELEASED:
            # Ask the new holder. If this node knows of none, any of the voters may be it.
            reports |= await self._look(report, [report.holder] if report.holder else report.voters)
        # The date, 0.0, only goes into `since`, which is not read here.
        resource = conclude(reports, 0.0)
        return "" if resource.state == HELD and resource.holder != me else _why_delayed(reports, me)


def _unfinished(moved: ResourceReport, reports: Iterable[ResourceReport]) -> ResourceReport | None:
    """Return what the target of a move has yet to start: the resource, or a follower of it."""
    # A target that held already must also have taken note of the move (`is_moved`), or it might
    # hand the resource to a better candidate. If it is unmovable it never will: the lease is
    # not told of the move.
    if moved.state != HELD or not (moved.is_moved or moved.why_unmovable):
        return moved
    followers = [
        report
        for report in reports
        if (report.leader, report.voters) == (moved.name, moved.voters) and report.state != HELD
    ]
    # Prefer the follower that is being started: it has the error, and others may wait for it.
    return max(followers, key=lambda follower: follower.state == TAKING, default=None)


def _spellings(report: ResourceReport) -> list[str]:
    """Return the names by which an operator may call a resource: an address needs no `/24`."""
    names = {report.name, report.name.rpartition("/")[0] or report.name}
    return [*names, *(f"{report.plugin}:{name}" for name in names)]


def _why_delayed(reports: Reports, member: str) -> str:
    if member not in reports:
        return f"{member} does not answer"
    resource = conclude(reports, 0.0)
    own = reports[member]
    if resource.state in (TAKING, RELEASING):
        why = f"{resource.holder} is still {resource.state} it"
    elif len(own.answering) < own.quorum:
        why = f"its quorum is {own.quorum}, and {member} reaches only {', '.join(own.answering)}"
    elif resource.holder:
        why = f"{resource.holder} still holds it"
    else:
        why = "nobody has taken it"
    return f"{why}: {resource.problem}" if resource.problem else why

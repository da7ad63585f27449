"""`Doctor`: tests this node's network, on request and now and then by itself.

Blocked TCP and a small MTU leave no trace in ordinary gossip, so only such tests find them.

A symptom can bring the next examination forward. `serfctl doctor` (`examine`) also tests the seeds,
and the addresses of this node's instances that are checked on loopback.

The runs in the background leave out the measurement of loss, so that they add little to a congested
link. docs/operate/troubleshooting.md has their schedule.
"""

import logging
import math
import shlex
from collections.abc import Callable, Coroutine, Iterable
from random import Random
from typing import Any

from msgspec import Struct, field, structs
from twisted.internet.defer import CancelledError, Deferred, TimeoutError
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from serfd.agent.agent import Agent
from serfd.agent.joining import ClusterJoin
from serfd.agent.problem_list import loopback_problem, stream_problem
from serfd.base.errors import CommandError, UnavailableError
from serfd.base.problems import Diagnosis, NodeProblem
from serfd.base.text import shown
from serfd.config.settings import GossipConfig
from serfd.events import Member, Status, Trust
from serfd.features.services.registry import Registry
from serfd.features.status.doctor.findings import Here, findings, unaccepted_address, untested
from serfd.features.status.doctor.listening import checked_at_loopback, try_announced_address
from serfd.features.status.doctor.visit import Visit
from serfd.protocol.effects import Address
from serfd.system.net import interfaces
from serfd.system.net.sockets import ANYWHERE
from serfd.system.tasks import Tasks
from serfd.system.waiters import gathered

SAMPLE = 4
"""The most members that one examination of this node's network tests the connection with."""
DRAWN = 32
"""In a large cluster, the members to test the network with are chosen among this many random
ones."""
SEEDS_MAX = 32
"""The most addresses of seeds (the nodes in the join list) that one network examination tries."""
RESOLVE_TIMEOUT = 4.0
"""Seconds for which an examination waits for the addresses of a seed."""
RUNNING_MAX = 4
"""The most examinations of the network that `serfctl doctor` may run on a node at the same time."""
TICK = 5.0
CALM_TICK = 15.0
"""Seconds between two decisions on whether the node should examine itself: the first normally, the
second after an examination that has found nothing."""
ROUTINE_INTERVAL = 600.0
TROUBLE_INTERVAL = 30.0
"""Seconds between two examinations that the node begins by itself: the first normally, the second
after a finding or a new symptom."""
SYMPTOM_INTERVAL_MAX = 240.0
"""Seconds up to which the interval doubles while symptoms go on and examinations find nothing."""
_FINDING_INTERVALS = tuple(times * TROUBLE_INTERVAL for times in (1, 1, 1, 2, 4, 8))
"""Seconds until a finding is tested again, by how often it has been confirmed. The first are short,
because a fault that comes with a change is often repaired at once."""
PUT_OFF_MAX = 3
"""Ticks in a row at which no examination begins because over `SAMPLE` members have just joined. An
examination costs as much CPU time as fifty joins, and the joins are more urgent."""
_UNLISTED_KINDS = ("unreachable", "loss", "delay")
"""Gossip reports the effects of these by itself, and a listed finding would be tested again and
again, over a link that may be congested."""
_WITHOUT_SYMPTOMS = {"settings", "clock"}
"""Kinds of findings that cause no symptoms in gossip, so a symptom points to another fault."""

_log = logging.getLogger("serfd.agent")


class Doctor(Struct, eq=False):
    """Tests this node's network with other members, and lists what it finds as problems."""

    _agent: Agent
    _registry: Registry
    _gossip: GossipConfig
    _join: ClusterJoin
    _rng: Random
    advise: Callable[[], list[NodeProblem]] = list
    """Returns the warnings about this node's settings. Set by the daemon."""
    _routine: Tasks = field(default_factory=lambda: Tasks(_log))
    _running: int = 0
    _examined_at: float = -math.inf
    _whole_sample_began_at: float = -math.inf
    _last_counts: tuple[int, int] = (0, 0)
    """Of symptoms, and of peers up to `SAMPLE`, at the last examination in the background."""
    _is_follow_up: bool = False
    """Whether only symptoms or a listed small MTU call for this examination, so that one visit
    may suffice."""
    _member_count: int = 1
    _crowded_ticks_in_a_row: int = 0
    _symptom_interval: float = TROUBLE_INTERVAL
    _same_results_in_a_row: int = 0
    _packet_limits: dict[str, int] = {}
    """The largest packet for each member of the last examination that lost larger ones."""

    def start(self) -> None:
        """Plan tests of this node's network: once it has met other members, then periodically."""
        self._agent.metrics.sources["agent.problems"] = lambda: len(self._agent.problems())
        _ = self._routine.start(self._examine_when_due(), "Planning this node's examinations")

    def stop(self) -> None:
        """End the tests in the background. One that a client has asked for goes on."""
        self._routine.close()

    def examine(self, member: str, progress: Callable[[str], None]) -> Deferred[Diagnosis]:
        """Test the connections to the seeds and to some members, including `member` if given.

        `progress` is called with a line of text as each test begins. Raises CommandError.
        """
        if member and self._find(member) is None:
            raise CommandError(f"there is no member {shown(member)}")
        if self._running >= RUNNING_MAX:
            raise CommandError(f"{RUNNING_MAX} examinations are running: try again in 10 s")
        return Deferred.fromCoroutine(self._examine(member, progress)).addErrback(_logged)

    def reloaded(self) -> None:
        """Test the listed findings again at the next tick, since their cause may be repaired."""
        if self._agent.problem_list.examined:
            self._whole_sample_began_at = -math.inf
            self._same_results_in_a_row = 0

    async def _examine(self, member: str, progress: Callable[[str], None]) -> Diagnosis:
        agent = self._agent
        visits = self._sample(member)
        seed_coverage = Diagnosis([], [], [])
        self._running += 1
        try:
            await deferLater(agent.reactor, 0)  # the caller is not ready for progress yet
            tests = [self._test_seed(*seed, seed_coverage, progress) for seed in self._join.seeds()]
            tests += [
                try_announced_address(agent.reactor, instance)
                for instance in checked_at_loopback(agent, self._registry)
            ]
            results = await _all([self._visit(visits, progress, is_thorough=True), *tests])
        finally:
            self._running -= 1
        # Only the findings of the visits are listed, not those about seeds and instances.
        self._list_findings(results[0])
        self._same_results_in_a_row = 0  # Somebody is looking into it, so a repair may follow.
        found = [problem for problems in results for problem in problems]
        causes = {problem.cause for problem in found}
        found += [problem for problem in agent.problems() if problem.cause not in causes]
        # Look for a fault in this node's address only if no finding blames that address already.
        if not any(
            problem.kind in ("address", "loopback") and agent.name in problem.nodes
            for problem in found
        ):
            found += unaccepted_address(self._here(), visits)
        gaps = [*untested(visits), *seed_coverage.untested]
        if not visits:
            gaps.append(
                "UDP, packet size, calls back, clock and settings: no other member is known"
            )
        failed = {peer.name for peer in agent.members() if peer.status is Status.FAILED}
        failed -= {visit.name for visit in visits}
        if failed:
            first = shlex.quote(min(failed))
            gaps.append(f"{len(failed)} failed member(s): try serfctl doctor {first}")
        tested = [visit.name for visit in visits] + seed_coverage.tested
        advice = [structs.replace(problem, nodes=(agent.name,)) for problem in self.advise()]
        return Diagnosis(list(dict.fromkeys(found)), tested, gaps, advice)

    async def _examine_when_due(self) -> None:
        while not self._routine.is_closed:
            is_calm = self._examined_at > -math.inf and not self._agent.problem_list.examined
            await deferLater(self._agent.reactor, CALM_TICK if is_calm else TICK)
            if self._begin_if_due():
                await self._routine.start(self._examine_itself(), "Examining this node")

    def _begin_if_due(self) -> bool:
        """Return whether an examination in the background is due; if so, note that it begins."""
        agent = self._agent
        problems = agent.problem_list
        others = min(agent.table.present - 1, SAMPLE)
        is_put_off = self._yields_to_joins()
        if others < 1 or agent.trust is Trust.LEFT:
            problems.examined = []
            return False
        if is_put_off:
            return False
        now = agent.reactor.seconds()
        counts = (problems.symptoms.count, others)
        # A new symptom, or another number of members to compare with, shortens the interval.
        interval = ROUTINE_INTERVAL if counts == self._last_counts else self._symptom_interval
        waited = now - self._examined_at
        is_routine = now - self._whole_sample_began_at >= ROUTINE_INTERVAL
        if listed := {problem.kind for problem in problems.examined}:
            pause = _FINDING_INTERVALS[
                min(self._same_results_in_a_row, len(_FINDING_INTERVALS) - 1)
            ]
            # A listed finding explains new symptoms, which then do not hurry the next test. That is
            # not so for the kinds that cause none.
            interval = min(pause, interval) if listed <= _WITHOUT_SYMPTOMS else pause
        if not is_routine and waited < interval:
            return False
        # Examinations that follow each other closely and find nothing back off. A longer pause or a
        # finding resets the interval.
        doubled = 2 * self._symptom_interval
        goes_on = waited < doubled and not problems.examined
        self._symptom_interval = min(doubled, SYMPTOM_INTERVAL_MAX) if goes_on else TROUBLE_INTERVAL
        is_same_size = others == self._last_counts[1]
        self._is_follow_up = others > 1 and is_same_size and not is_routine and listed <= {"mtu"}
        self._last_counts = counts
        self._examined_at = now
        return True

    def _yields_to_joins(self) -> bool:
        """Count this tick, and return whether a crowd of new members puts off the examination."""
        before, self._member_count = self._member_count, self._agent.table.present
        self._crowded_ticks_in_a_row = (
            self._crowded_ticks_in_a_row + 1 if self._member_count - before > SAMPLE else 0
        )
        return 0 < self._crowded_ticks_in_a_row <= PUT_OFF_MAX

    async def _examine_itself(self) -> None:
        """Examine in the background. A new kind of finding must show in a second sample too."""
        problems = self._agent.problem_list
        before = self._gist(problems.examined)
        sample = self._sample() if self._is_follow_up else []
        if sample:
            # One random member is tried first, because most faults of this node show with any
            # member that can take all tests. The routine examination of a whole sample finds the
            # others.
            visit = self._rng.choice(sample)
            is_same = self._gist(self._own_findings(await self._visit([visit]))) == before
            # One visit suffices if it confirms what is listed and could be made in full. With
            # nothing listed, that means that no test was left out. A listed small MTU may prevent
            # some tests with every member, so then it is enough that the member has sent its
            # `facts`, its answer over TCP.
            if is_same and (visit.facts if problems.examined else not any(untested([visit]))):
                self._same_results_in_a_row += 1
                return
        self._whole_sample_began_at = self._examined_at
        found = self._own_findings(await self._visit(self._sample()))
        kinds = {problem.kind for problem in found}
        if kinds - {problem.kind for problem in problems.examined}:
            # A member that stops in the middle of a visit looks like a firewall. So only the kinds
            # that a second sample shows too are kept.
            found = [
                problem for problem in await self._visit(self._sample()) if problem.kind in kinds
            ]
        self._list_findings(found)
        self._same_results_in_a_row = (
            self._same_results_in_a_row + 1 if self._gist(problems.examined) == before else 0
        )

    def _gist(self, found: Iterable[NodeProblem]) -> tuple[set[str], int]:
        """Return the findings' kinds and the packet limit, to compare two samples."""
        return {problem.kind for problem in found}, self._own_packet_limit()

    def _own_packet_limit(self) -> int:
        """Return the bytes of the largest packet that passes; 0 unless a small MTU is listed."""
        is_own = any(problem.kind == "mtu" for problem in self._agent.problem_list.examined)
        return min(self._packet_limits.values(), default=0) if is_own else 0

    def _own_findings(self, found: Iterable[NodeProblem]) -> list[NodeProblem]:
        return [
            problem
            for problem in found
            if self._agent.name in problem.nodes and problem.kind not in _UNLISTED_KINDS
        ]

    def _list_findings(self, found: Iterable[NodeProblem]) -> None:
        """Replace the listed findings with this node's part of `found`, and log new kinds."""
        problems = self._agent.problem_list
        known = {listed.kind for listed in problems.examined}
        # A finding with several suspects may be the other node's fault, so it is only a warning.
        problems.examined = [
            finding if len(finding.nodes) == 1 else structs.replace(finding, severity="warning")
            for finding in self._own_findings(found)
        ]
        for problem in self._agent.problems():
            if problem.kind not in known and problem in problems.examined:
                _log.warning(
                    "%s; on %s, %s", problem.cause, " or ".join(problem.nodes), problem.remedy
                )
                self._agent.record("problem", problem.cause)

    def _find(self, name: str) -> Member | None:
        """Return a member, even if it is only missing, as after its reap or this node's restart."""
        if (listed := self._agent.member(name)) is not None:
            return listed
        return next((it for it in self._agent.outages.missing_members() if it.name == name), None)

    def _sample(self, wanted: str = "") -> list[Visit]:
        """Return visits to `wanted` and to random living members, or failed ones if none lives."""
        agent = self._agent
        # Listing thousands of members would stall the daemon, so gossip draws a few.
        names = {peer.name for peer in agent.table.choose_alive(DRAWN, self._rng)}
        # Fewer than `DRAWN` names mean few living members, and then all members are listed.
        drawn = map(agent.member, sorted(names)) if len(names) == DRAWN else None
        others = [
            member for member in drawn or agent.members() if member and member.name != agent.name
        ]
        found = self._find(wanted) if wanted not in ("", agent.name) else None
        chosen = [] if found is None else [found]
        is_any_alive = any(member.status is Status.ALIVE for member in others)
        status = Status.ALIVE if is_any_alive else Status.FAILED
        rest = [member for member in others if member.status is status and member.name != wanted]
        chosen += self._rng.sample(rest, min(len(rest), SAMPLE - len(chosen)))
        return [
            Visit(agent, member.name, Address(member.ip, member.port))
            for member in sorted(chosen, key=lambda member: member.name)
        ]

    async def _visit(
        self,
        visits: list[Visit],
        progress: Callable[[str], None] = lambda _: None,
        *,
        is_thorough: bool = False,
    ) -> list[NodeProblem]:
        """Make the visits at once, and return their findings. `is_thorough` measures loss too."""
        size_max = self._gossip.packet_size_max
        problems = self._agent.problem_list
        sizes = {} if is_thorough else self._packet_limits
        own_packet_limit = 0 if is_thorough else self._own_packet_limit()
        await _all(
            visit.as_member(
                size_max,
                progress,
                measures_loss=is_thorough,
                known_packet_limit=sizes.get(visit.name, own_packet_limit),
            )
            for visit in visits
        )
        self._packet_limits = {
            visit.name: visit.largest_passed
            for visit in visits
            if visit.largest_passed and visit.largest_passed < size_max
        }
        if problems.on_loopback() or problems.on_shared_address():
            # This node is on loopback while members run elsewhere, or shares its address with other
            # members. That is a problem already, and explains whatever has failed.
            return []
        return list(findings(self._here(), visits))

    def _here(self) -> Here:
        problems = self._agent.problem_list
        name = self._agent.name
        port = problems.bound.port
        return Here(name, problems.advertised, port, self._gossip, self._listens_at)

    def _listens_at(self, address: Address) -> bool:
        """Whether this node listens at `address` by being bound to all its host's addresses."""
        bound = self._agent.problem_list.bound
        if bound.host not in (ANYWHERE, "::") or bound.port != address.port:
            return False
        try:
            return bool(interfaces.holder_of(address.host))
        except UnavailableError:  # a sandbox may forbid netlink
            return False

    async def _test_seed(
        self,
        entry: str,
        resolving: Deferred[list[Address]],
        seeds: Diagnosis,
        progress: Callable[[str], None],
    ) -> list[NodeProblem]:
        """Test an entry of the join list; note in `seeds` what was tested and what was not."""
        agent = self._agent
        problems = agent.problem_list
        progress(f"seed {entry}")
        try:
            addresses = await resolving.addTimeout(RESOLVE_TIMEOUT, agent.reactor, _timed_out)
        except TimeoutError:
            seeds.untested.append(f"seed {entry}: no address within {RESOLVE_TIMEOUT:g} s")
            return []
        except ValueError as error:
            cause = f"the seed {entry} has no address: {error}"
            remedy = "correct the join list"
            return [NodeProblem("seed", cause, remedy, nodes=(agent.name,))]
        new = [address for address in addresses if f"seed {address}" not in seeds.tested]
        visits = [Visit(agent, "", address) for address in new[: SEEDS_MAX - len(seeds.tested)]]
        seeds.tested.extend(f"seed {seed.address}" for seed in visits)
        if skipped := len(new) - len(visits):
            seeds.untested.append(f"seed {entry}: {skipped} addresses past the first {SEEDS_MAX}")
        await _all(seed.as_seed() for seed in visits)
        found = []
        if problem := loopback_problem(problems.bound, problems.advertised, (a.host for a in new)):
            found.append(structs.replace(problem, nodes=(agent.name,)))
        is_alone = agent.status_counts()[Status.ALIVE] < 2
        for visit in visits:
            if visit.answers_tcp is None:
                seeds.untested.append(f"seed {visit.address}: TCP, since most packets are lost")
            if visit.answers_tcp is not False:
                continue
            problem = stream_problem(f"the seed {visit.address}", visit.tcp_error)
            # A node that has joined others works, so the seed is to blame. One that is alone may be
            # at fault itself, and shares the blame if the seed is merely unreachable.
            nodes = [agent.name] if is_alone else []
            if not is_alone or problem.kind == "unreachable":
                nodes.append(str(visit.address))
            found.append(structs.replace(problem, severity="warning", nodes=tuple(nodes)))
        return found


async def _all[T](work: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    return await gathered(map(Deferred.fromCoroutine, work))


def _timed_out(result: object, timeout: float) -> list[Address]:
    """Raise TimeoutError for a lookup that took too long, whatever its cancellation has raised."""
    raise TimeoutError


def _logged(failure: Failure) -> Failure:
    if not failure.check(CancelledError):
        _log.error("Examining this node failed", extra={"details": failure})
    return failure

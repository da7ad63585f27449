"""`ProblemFeed`: collects the problems of all members for the plugins that follow them.

The feed asks a member only when a plugin calls `read`, and only if the digest in its signs has
changed. So a cluster without problems costs no packet.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple
from zlib import crc32

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed

from serfd.agent.agent import Agent
from serfd.agent.asking import NoAnswer
from serfd.agent.listeners import Listeners
from serfd.agent.surveys import LongTopic, SharedSurvey
from serfd.agent.view.watches import Watch
from serfd.base.problems import NodeProblem, with_printable_text
from serfd.events import Member, Status, health_in
from serfd.features.status.long_question import LongQuestion
from serfd.features.status.problem_feed.beacon import ANNOUNCED_MAX, AgedProblem, Beacon, digest_of
from serfd.features.status.problem_feed.member_problems import (
    MemberProblem,
    MemberProblems,
    delay_of,
)
from serfd.system.timer import Timer
lazy from serfd.protocol.serf.problem_signs import ProblemSigns

_CRITICAL = "critical"
"""Stands for the digest of a member that announces no problem, although its health is critical."""
_OF_AN_OLDER_MEMBER = NodeProblem(
    "check", "its tag health is critical", "see serfctl status on it", subject="health"
)
_OF_A_SILENT_MEMBER = NodeProblem(
    "silent",
    "it announces problems, but does not answer when it is asked for them",
    "see serfctl status on it, and run serfctl doctor",
    subject="problems",
)


class _Answer(Struct, frozen=True):
    problems: list[AgedProblem] = []


class _LastAnswer(NamedTuple):
    digest: str
    """The digest that the member announces with these problems; empty if it has not answered."""
    problems: list[AgedProblem]
    time: float


class ProblemFeed:
    """Fetches and caches the problems of other members, and answers them with this node's."""

    def __init__(self, agent: Agent, signs: "ProblemSigns") -> None:
        self._agent = agent
        self._signs = signs
        self._beacon = Beacon(agent, signs)
        self._topic = LongTopic(
            agent,
            "/problems",
            LongQuestion,
            _Answer,
            lambda *_: _Answer(self._beacon.read_now()),
        )
        self.read = SharedSurvey(self._collect).read
        """Returns the problems of the living members; silent ones cost about a second."""
        self._last_answers: dict[str, _LastAnswer] = {}
        self._listeners: Listeners[[]] = Listeners()
        self._notice = Timer(agent.reactor, self._listeners.call)
        self._critical_members = Watch(agent.watches, _is_critical, trusted=False)
        """A member whose tags are full announces no problems, but its health shows a failure."""
        signs.on_change = self._signs_changed
        self._beacon.signs_changed()

    def follow(self, plugin: str, listener: Callable[[], object]) -> Callable[[], None]:
        """Ask all members to announce their problems, and call `listener` after each change.

        The result ends both.
        """

        def removed() -> None:
            self._beacon.remove_listener(_hashed(plugin))
            if not self._listeners:
                self._critical_members.stop()
                self._last_answers = {}

        end = self._listeners.add(listener, removed)
        if len(self._listeners) == 1:
            self._critical_members.start(self._health_changed)
        self._beacon.add_listener(_hashed(plugin))
        return end

    def followers(self, plugin: str) -> list[str]:
        """Return the living members on which a plugin of this name follows the problems."""
        hashed = _hashed(plugin)
        return [name for name, hashes in self._signs.listeners.items() if hashed in hashes]

    def has_problems(self) -> bool:
        """Return whether `read` may find anything. This sends no packet."""
        return bool(
            self._signs.problems or self._critical_members.by_name or self._beacon.announced()
        )

    def stop(self) -> None:
        """End the timers, because the daemon stops."""
        self._signs.on_change = None
        self._beacon.stop()
        self._notice.cancel()

    def _signs_changed(self) -> None:
        self._beacon.signs_changed()
        if self._listeners:
            self._notice.set_within(0)

    def _health_changed(self) -> "Deferred[None]":
        # Mark the change as seen, or the watch would call this method again at once.
        self._critical_members.take_due()
        self._notice.set_within(0)
        return succeed(None)

    async def _collect(self) -> MemberProblems:
        """Ask this node and the members with a new digest; return all cached problems."""
        # An announced digest replaces `_CRITICAL`. A member with neither has no problem any more.
        digests = dict.fromkeys(self._critical_members.by_name, _CRITICAL) | self._signs.problems
        heard = self._last_answers = {
            name: last for name, last in self._last_answers.items() if name in digests
        }
        changed = [
            name
            for name, digest in digests.items()
            if name not in heard or heard[name].digest != digest
        ]
        # The dict serves as an ordered set of the members to ask.
        answers = await self._topic.survey(
            {self._agent.name: None, **dict.fromkeys(changed)}, LongQuestion()
        )
        now = self._agent.reactor.seconds()
        silent = []
        for name, answer in answers.items():
            if isinstance(answer, _Answer):
                problems = [_checked(aged) for aged in answer.problems[:ANNOUNCED_MAX]]
                # The digest is that of the answer, not the gossiped one, which may be older. If the
                # problems change back before gossip tells, the two differ, and it is asked again.
                heard[name] = _LastAnswer(digest_of(answer.problems) or _CRITICAL, problems, now)
            elif answer is not NoAnswer.SILENT:
                # It does not know the question, so asking again is useless until its digest
                # changes.
                is_older = digests[name] == _CRITICAL
                problems = [AgedProblem(_OF_AN_OLDER_MEMBER, 0.0)] if is_older else []
                heard[name] = _LastAnswer(digests[name], problems, now)
            elif digests[name] != _CRITICAL:
                # It announces problems but is silent, which is a problem in itself. The empty
                # digest has it asked again, and an earlier such entry stays, to keep its age.
                silent.append(name)
                if name not in heard or heard[name].digest:
                    heard[name] = _LastAnswer("", [AgedProblem(_OF_A_SILENT_MEMBER, 0.0)], now)
        found = [
            problem for name in sorted(heard) for problem in _problems_of(name, heard[name], now)
        ]
        return MemberProblems(found, sorted(silent))


def _problems_of(member: str, heard: _LastAnswer, now: float) -> Iterator[MemberProblem]:
    for aged in heard.problems:
        age = aged.age + now - heard.time
        yield MemberProblem(member, aged.problem, max(0.0, delay_of(aged.problem) - age))


def _checked(aged: AgedProblem) -> AgedProblem:
    """Return another member's problem with texts that are short and printable."""
    problem = with_printable_text(aged.problem, aged.problem.nodes)
    problem = replace(problem, subject=problem.subject or problem.kind)
    return AgedProblem(problem, max(0.0, aged.age))


def _is_critical(member: Member) -> bool:
    return member.status is Status.ALIVE and health_in(member.tags) == "critical"


def _hashed(plugin: str) -> str:
    """Return the four characters that stand for a plugin's name in a member's signs."""
    return f"{crc32(plugin.encode('utf-8', 'surrogateescape')):08x}"[:4]

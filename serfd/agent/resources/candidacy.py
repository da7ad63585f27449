"""`Candidacy`: makes sure that other members know which resources this node is a candidate for.

Only the candidates of a resource have its settings, so nobody would miss it if they all failed.
Each candidate therefore asks a few other members to be its *lookouts* (`outages/lookout.py`). It
asks again only when its resources or those members change, so a cluster at rest sends nothing.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from hashlib import sha256
from heapq import nsmallest
from typing import Protocol

from twisted.internet.defer import Deferred

from serfd.agent import asking
from serfd.agent.asking import NoAnswer
from serfd.agent.resources.lookout_topic import LOOKOUT
from serfd.agent.resources.reports import Report
from serfd.agent.surveys import Asker
from serfd.events import Event, Member, MemberEvent, MemberEventKind, Status
from serfd.net.timer import Timer

LOOKOUTS = 2
"""Members that a candidate wants to remember its resources."""
ASKED_MAX = 16
"""Members among which it looks for them."""
DELAY = 5.0
"""Seconds for which changes are collected, as those of a start or a reload, before members hear."""
RETRY = 6 * DELAY
"""Seconds after which a member that has not answered is asked again."""


class _Agent(Asker, Protocol):
    def members(self) -> Sequence[Member]: ...
    def subscribe(self, listener: Callable[[Event], None]) -> Callable[[], None]: ...


def candidacies(member: str, reports: Iterable[Report]) -> list[Report]:
    """Return those of a member's reports whose resources it may hold, without groups' followers."""
    return [
        it for it in reports if member in it.voters and member not in it.witnesses and not it.leader
    ]


class Candidacy:
    """Finds this node's lookouts, and tells them when its resources have changed."""

    def __init__(self, agent: _Agent, reports: Callable[[], Collection[Report]]) -> None:
        """`reports` returns this node's current reports."""
        self._agent, self._reports = agent, reports
        self._timer = Timer(agent.reactor, self._begin)
        self._digest = b""
        """Of the resources that the members in `_answers` were told about."""
        self._answers: dict[str, bool] = {}
        """For each living member that has answered, whether it is a lookout."""
        self._lookouts: set[str] = set()
        """The living members that have ever agreed to be one. They must hear of each change."""
        self._is_asking = self._is_stopped = False
        self._unsubscribe = agent.subscribe(self._happened)

    @property
    def digest(self) -> bytes:
        """A hash of the resources that this node is a candidate for; empty if there are none."""
        own = candidacies(self._agent.name, self._reports())
        keys = sorted({it.key for it in own})
        return sha256(b"".join(keys)).digest()[:8] if keys else b""

    def review(self) -> None:
        """Tell the lookouts soon, if this node's resources have changed."""
        if not self._is_stopped:
            self._timer.set_within(DELAY)

    def stop(self) -> None:
        """Tell nobody any more: a daemon that stops remains a candidate for its resources."""
        self._is_stopped = True
        self._timer.cancel()
        self._unsubscribe()

    def _happened(self, event: Event) -> None:
        if isinstance(event, MemberEvent) and event.kind is not MemberEventKind.UPDATE:
            for member in event.members:
                self._answers.pop(member.name, None)
                self._lookouts.discard(member.name)
            if self._digest and len(self._lookouts) < LOOKOUTS:
                self.review()

    def _begin(self) -> None:
        if self._is_asking:
            self.review()
        else:
            _ = Deferred.fromCoroutine(self._ask_members())

    async def _ask_members(self) -> None:
        if (digest := self.digest) != self._digest:
            self._digest, self._answers = digest, {}
        self._is_asking = True
        try:
            for name in sorted(self._lookouts):
                await self._ask(name)
            for name in self._choices() if digest else ():
                if sum(self._answers.values()) < LOOKOUTS:
                    await self._ask(name)
        finally:
            self._is_asking = False

    def _choices(self) -> list[str]:
        """Return the members to ask. Voters come last, because most of them are candidates too."""
        voters = {name for it in self._reports() for name in it.voters if name not in it.witnesses}
        living = (it.name for it in self._agent.members() if it.status is Status.ALIVE)
        others = (name for name in living if name != self._agent.name)
        return nsmallest(ASKED_MAX, others, key=lambda name: (name in voters, name))

    async def _ask(self, name: str) -> None:
        if name in self._answers or self._is_stopped:
            return
        answer = await asking.ask(self._agent, name, LOOKOUT, self._digest)
        if answer is not NoAnswer.SILENT:
            self._answers[name] = answer is True
            if answer is True:
                self._lookouts.add(name)
        elif not self._is_stopped:
            self._timer.set_within(RETRY)

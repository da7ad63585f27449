"""The two polls of other members in a drain: pure classes that say whom to ask, and what follows.

`DrainWait` sends the questions.
"""

from collections.abc import Iterable, Mapping
from math import inf

from msgspec import Struct

from serfd.agent.asking import INTERVAL, QUICK_REPEATS, NoAnswer
from serfd.events import Status
from serfd.protocol.wire.drain_messages import Counted, Message, Outcome, Progress

ASK_INTERVAL = INTERVAL
"""Seconds until more peers are asked, and until a reader is asked for the second time."""
RENEWAL = QUICK_REPEATS * INTERVAL
"""Seconds between later questions to a reader: the slow pace of any question's repetitions."""
SPARE_PEERS = 2
"""Peers that are asked besides those that would suffice, since some may not answer."""
BURST_MAX = 128
"""Readers that a drain asks at once; it asks the next ones after `BURST_PAUSE`."""

SILENT = "no answer yet"
"""The reason to wait for a member that has said nothing."""


class PeerPoll(Struct, eq=False):
    """Counts the instances of one service that stay if this node drains its own.

    `me` is this node's name, and `keep` the number of instances that must stay.
    """

    _me: str
    _keep: int
    healthy_by_gossip: Mapping[str, int] = {}
    """The number of healthy instances on each member; the caller keeps it up to date."""
    _answers: dict[str, Counted] = {}
    _asked_at: dict[str, float] = {}
    _open_questions: set[str] = set()
    _due: float = -inf

    def answered(self, member: str, answer: Message | NoAnswer | None) -> None:
        """Take a peer's answer. For a peer that cannot count, use the number from gossip."""
        self._open_questions.discard(member)
        if isinstance(answer, Counted):
            self._answers[member] = answer
        elif answer is not NoAnswer.SILENT:
            self._answers[member] = Counted(self.healthy_by_gossip.get(member, 0), 0)

    @property
    def staying(self) -> int:
        """The number of instances that their members have confirmed will stay in service."""
        # An answer no longer counts once gossip shows no healthy instance on that member.
        return sum(
            answer.staying
            for name, answer in self._answers.items()
            if name in self.healthy_by_gossip
        )

    @property
    def is_granted(self) -> bool:
        """Whether the drain may begin."""
        return self.staying >= self._keep

    @property
    def is_refused(self) -> bool:
        """Whether too few instances can stay."""
        return sum(self._most_that_may_stay(name) for name in self.healthy_by_gossip) < self._keep

    @property
    def waiting(self) -> dict[str, str]:
        """The members whose answers the decision still needs, each with the reason."""
        found = {name: SILENT for name in self._asked_at if name not in self._answers}
        found |= {name: "it drains too" for name, answer in self._answers.items() if answer.claimed}
        return {name: why for name, why in found.items() if name in self.healthy_by_gossip}

    def to_ask(self, now: float) -> list[str]:
        """Return the peers to ask now, beginning with those that were asked longest ago.

        A peer is asked if it has not answered yet, or has said that it is about to drain too.
        """
        if now < self._due:
            return []
        self._due = now + ASK_INTERVAL
        doubtful = [
            name
            for name in self.healthy_by_gossip
            if name != self._me
            and name not in self._open_questions
            and (name not in self._answers or self._answers[name].claimed)
        ]
        # Those that were never asked come first. Only as many are asked as would suffice with one
        # instance each, plus the spares, so a large service does not cost a question to all.
        doubtful.sort(key=lambda name: self._asked_at.get(name, -inf))
        chosen = doubtful[: min(BURST_MAX, self._keep - self.staying + SPARE_PEERS)]
        self._asked_at |= dict.fromkeys(chosen, now)
        self._open_questions.update(chosen)
        return chosen

    def _most_that_may_stay(self, name: str) -> int:
        answer = self._answers.get(name)
        if answer is None:
            return self.healthy_by_gossip[name]
        # Of two members that drain at once, the one whose name sorts first prevails. Say n1 and n2
        # drain the last two instances, and each finds the other's claim. n2 gives up. n1 asks
        # again, and finds that n2's instance stays.
        return answer.staying + answer.claimed if name > self._me else answer.staying


class ReaderPoll(Struct, eq=False, kw_only=True):
    """Knows which members have applied one change.

    `is_forced`: do not wait for a reader that keeps its list on purpose.
    """

    is_forced: bool
    waiting: dict[str, str] = {}
    """The readers whose confirmation is awaited, each with the reason."""
    confirmed: set[str] = set()
    unconfirmed: dict[str, str] = {}
    """The possible readers that cannot confirm and are not awaited, each with the reason."""
    _excused: dict[str, str] = {}
    _ever_awaited: set[str] = set()
    _shared_work: dict[str, tuple[str, ...]] = {}
    """For each reader, the names of work that any one of several readers can do for all. It
    names none while it has other work left."""
    _confirmed_shared_work: set[str] = set()
    _awaited_but_down: set[str] = set()
    _due: dict[str, float] = {}
    """When each reader may be asked again, if no answer of it is awaited."""
    _open_questions: set[str] = set()
    silent: set[str] = set()
    """The readers that have not answered the last question."""

    def update(self, members: Iterable[tuple[str, Status, bool | None]]) -> None:
        """Take all members, each with whether it reads the service; None if it does not say."""
        before, self.waiting = self.waiting, {}
        self.unconfirmed = dict(self._excused)
        self._awaited_but_down.clear()
        for name, status, reads in members:
            if reads is False or name in self.confirmed or name in self._excused:
                continue
            if reads is None:
                if status is Status.ALIVE:
                    self.unconfirmed[name] = "it runs Serf"
            elif status is Status.ALIVE:
                self.waiting[name] = before.get(name, SILENT)
                self._ever_awaited.add(name)
            elif status is Status.LEFT:
                # It is not awaited, and is worth a mention only if it left during the wait.
                if name in self._ever_awaited:
                    self.unconfirmed[name] = "it has left"
            elif name in self._ever_awaited:
                # If a load balancer's serfd is restarted or cut off during the wait, its HAProxy
                # goes on sending requests. So a reader that fails during the wait is still awaited.
                self.waiting[name] = status.text
                self._awaited_but_down.add(name)
            else:
                self.unconfirmed[name] = status.text
        self._excuse_replaced()

    def answered(self, member: str, answer: Message | NoAnswer | None) -> None:
        """Take the outcome of a question."""
        self._open_questions.discard(member)
        if isinstance(answer, Progress):
            self.progressed(member, answer)
        elif member in self.waiting:
            self.silent.add(member)
            # For a reader that is not alive, its status is the more useful reason.
            if member not in self._awaited_but_down:
                self.waiting[member] = SILENT

    def progressed(self, member: str, progress: Progress) -> None:
        """Take a reader's progress, whether it was asked for or not."""
        # A late message must not revive a reader that has confirmed or was given up.
        if member not in self.waiting:
            return
        self.silent.discard(member)
        self._shared_work[member] = progress.shared
        if progress.outcome is Outcome.APPLIED:
            self._confirmed_shared_work.update(progress.shared)
            del self.waiting[member]
            if progress.why:  # It has done what it can, but had to leave out a plugin.
                self.unconfirmed[member] = self._excused[member] = progress.why
            else:
                self.confirmed.add(member)
            self._excuse_replaced()
        elif progress.outcome is Outcome.STUCK and self.is_forced:
            del self.waiting[member]
            self.unconfirmed[member] = self._excused[member] = progress.why
        else:
            self.waiting[member] = progress.why

    def to_ask(self, now: float) -> list[str]:
        """Return the readers to ask now."""
        idle = (name for name in self.waiting if name not in self._open_questions)
        due = [name for name in idle if self._due.get(name, -inf) <= now][:BURST_MAX]
        for name in due:
            self._due[name] = now + (RENEWAL if name in self._due else ASK_INTERVAL)
        self._open_questions.update(due)
        return due

    def _excuse_replaced(self) -> None:
        """Stop waiting for failed readers whose only work was shared, and has been done."""
        for name in self._awaited_but_down.intersection(self.waiting):
            shared = self._shared_work.get(name)
            # A reader that had work of its own left, or has never answered, names no shared work.
            if shared and self._confirmed_shared_work.issuperset(shared):
                del self.waiting[name]
                self.unconfirmed[name] = "it has failed, and another member has done its work"

"""The two rounds of questions in a drain: pure classes that say whom to ask, and what follows.

`PeerRound` makes sure that other instances stay. `ReaderRound` collects the readers' confirmations.
docs/spec/draining.md has the rules.
"""

from collections.abc import Iterable, Mapping
from math import inf

from serfd.events import Status
from serfd.wire.drain_messages import Counted, Outcome, Progress

REPEAT = 0.25
"""Seconds until an unanswered question is sent again."""
RENEWAL = 1.0
"""Seconds until a reader that has answered, or has long been silent, is asked again."""
SPARE_PEERS = 2
"""Peers that are asked besides those that would suffice, since some may not answer."""
BURST_MAX = 128
"""Readers that a drain asks at once; it asks more 10 ms later."""

SILENT = "no answer yet"
"""The reason to wait for a member that has said nothing."""


class PeerRound:
    """Counts the instances of one service that stay if this node drains its own."""

    def __init__(self, me: str, keep: int) -> None:
        self._me = me
        self._keep = keep
        self._listed: Mapping[str, int] = {}
        self._answers: dict[str, Counted] = {}
        self._asked_at: dict[str, float] = {}
        self._due = -inf

    def follow(self, listed: Mapping[str, int]) -> None:
        """Take the number of healthy instances on each member, as gossip has them."""
        self._listed = listed

    def answered(self, member: str, answer: Counted | None) -> None:
        """Take an answer; None from a member that knows no such question, so gossip decides."""
        self._answers[member] = answer or Counted(self._listed.get(member, 0), 0)

    @property
    def staying(self) -> int:
        """The instances that are known to stay."""
        return sum(it.staying for name, it in self._answers.items() if name in self._listed)

    @property
    def is_granted(self) -> bool:
        """Whether the drain may begin."""
        return self.staying >= self._keep

    @property
    def is_refused(self) -> bool:
        """Whether too few instances can stay."""
        return sum(self._hoped_for(name) for name in self._listed) < self._keep

    @property
    def waiting(self) -> dict[str, str]:
        """The members that the decision depends on."""
        found = {name: SILENT for name in self._asked_at if name not in self._answers}
        found |= {name: "it drains too" for name, it in self._answers.items() if it.claimed}
        return {name: why for name, why in found.items() if name in self._listed}

    def to_ask(self, now: float) -> list[str]:
        """Return the members to ask now: of those that are in doubt, the longest unasked."""
        if now < self._due:
            return []
        self._due = now + REPEAT
        doubtful = [
            name
            for name in self._listed
            if name != self._me and (name not in self._answers or self._answers[name].claimed)
        ]
        doubtful.sort(key=lambda name: self._asked_at.get(name, -inf))
        chosen = doubtful[: min(BURST_MAX, self._keep - self.staying + SPARE_PEERS)]
        self._asked_at |= dict.fromkeys(chosen, now)
        return chosen

    def _hoped_for(self, name: str) -> int:
        if (answer := self._answers.get(name)) is None:
            return self._listed[name]
        # n1 and n2 drain the last two instances, and each finds the other's claim. n2 gives up,
        # because n1 comes first by name. n1 asks again, and finds that n2's instance stays.
        return answer.staying + answer.claimed if name > self._me else answer.staying


class ReaderRound:
    """Knows which members have applied one change."""

    def __init__(self, *, is_forced: bool) -> None:
        """`is_forced`: do not wait for a reader that keeps its list on purpose."""
        self._is_forced = is_forced
        self.waiting: dict[str, str] = {}
        self.confirmed: set[str] = set()
        self.unconfirmed: dict[str, str] = {}
        self._stuck: dict[str, str] = {}
        self._awaited: set[str] = set()
        """All that have been in `waiting`."""
        self._gone: set[str] = set()
        """Those in `waiting` that are not alive."""
        self._due: dict[str, float] = {}
        self._unanswered: dict[str, int] = {}

    def follow(self, members: Iterable[tuple[str, Status, bool | None]]) -> None:
        """Take all members, each with whether it reads the service; None if it does not say."""
        before, self.waiting, self.unconfirmed = self.waiting, {}, dict(self._stuck)
        self._gone.clear()
        for name, status, reads in members:
            if reads is False or name in self.confirmed or name in self._stuck:
                continue
            if reads is None:
                if status is Status.ALIVE:
                    self.unconfirmed[name] = "it runs Serf, or a serfd before 0.4.0"
            elif status is Status.ALIVE:
                self.waiting[name] = before.get(name, SILENT)
                self._awaited.add(name)
            elif status is Status.LEFT:
                if name in self._awaited:
                    self.unconfirmed[name] = "it has left"
            elif name in self._awaited:
                # lb's serfd is restarted or cut off during the wait, and its HAProxy goes on
                # sending requests. Only a reader that was gone before the wait began is given up.
                self.waiting[name] = f"it is {status.text}"
                self._gone.add(name)
            else:
                self.unconfirmed[name] = f"it is {status.text}"

    def answered(self, member: str, progress: Progress) -> None:
        """Take a reader's progress."""
        if member not in self.waiting:
            return
        self._unanswered.pop(member, None)
        if progress.outcome is Outcome.APPLIED:
            del self.waiting[member]
            self.confirmed.add(member)
        elif progress.outcome is Outcome.STUCK and self._is_forced:
            del self.waiting[member]
            self.unconfirmed[member] = self._stuck[member] = progress.why
        else:
            self.waiting[member] = progress.why

    def to_ask(self, now: float) -> list[str]:
        """Return the readers to ask now."""
        due = [name for name in self.waiting if self._due.get(name, -inf) <= now][:BURST_MAX]
        for name in due:
            unanswered = self._unanswered.get(name, 0)
            is_new_or_lost = name not in self._due or 0 < unanswered < RENEWAL / REPEAT
            self._due[name] = now + (REPEAT if is_new_or_lost else RENEWAL)
            self._unanswered[name] = unanswered + 1
            if unanswered >= RENEWAL / REPEAT and name not in self._gone:
                self.waiting[name] = SILENT
        return due

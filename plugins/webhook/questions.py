"""`Questions`: members ask each other how far the post of an event has got."""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from enum import IntEnum
from functools import partial
from typing import NamedTuple

from twisted.internet.defer import CancelledError, Deferred

from serfd.hooks import Agent, Encoding, NoAnswer, Topic

from .ledger import DIGEST_SIZE, Ledger, Stage, renew

DIGESTS_MAX = 20
"""Events in one question, so that its answer fits into a packet."""
NAMES_SIZE_MAX = 400
"""Bytes of the members' names in one answer."""
AGE_MAX = 1e6
"""Seconds: older events are reported as this old."""


class State(IntEnum):
    """What a member says about an event."""

    UNKNOWN = 0
    """It has not seen the event, or has forgotten it in a restart."""
    WAITING = 1
    """It will post the event unless another member does."""
    POSTING = 2
    DONE = 3


class Answer(NamedTuple):
    """An answer about one event."""

    state: State
    arrived: int = 0
    """If it is done: milliseconds since its reporter got it."""
    posted: int = 0
    """If it is done: milliseconds since then."""
    asker: bytes = b""
    """If it is unknown: the member that has asked about it first, and so may have posted it."""


_STATES = {
    Stage.WAITING: State.WAITING,
    Stage.CLAIMING: State.POSTING,
    Stage.OWN: State.POSTING,
}


def _digests(payload: bytes) -> Sequence[bytes]:
    starts = range(0, min(len(payload), DIGESTS_MAX * DIGEST_SIZE), DIGEST_SIZE)
    return [payload[start : start + DIGEST_SIZE] for start in starts]


_TOPIC = Topic("", Encoding[Sequence[bytes]](b"".join, _digests), list[Answer])


class Questions:
    """Asks other members, and answers them from the ledger."""

    def __init__(
        self,
        agent: Agent,
        ledger: Ledger,
        answered: Callable[[str, bytes, Answer | None], None],
    ) -> None:
        """`answered` gets a member, a digest and the answer; None from a release up to 0.3.0."""
        self._agent = agent
        self._ledger = ledger
        self._report = answered
        self._askers: OrderedDict[bytes, str] = OrderedDict()
        """Who has asked first about each event that this node did not know."""
        self._end_answers = agent.answer(_TOPIC, self._answers)
        self._open: set[Deferred[None]] = set()

    def close(self) -> None:
        """Ask and answer no more."""
        self._end_answers()
        while self._open:
            self._open.pop().addErrback(lambda failure: failure.trap(CancelledError)).cancel()

    def ask(self, member: str, digests: Sequence[bytes], *, timeout: float, times: int) -> None:
        """Ask a member up to so many `times` within `timeout`. Silence is not reported."""
        for start in range(0, len(digests), DIGESTS_MAX):
            some = digests[start : start + DIGESTS_MAX]
            asked = self._agent.ask(member, _TOPIC, some, timeout=timeout, interval=timeout / times)
            self._open.add(question := asked.addCallback(partial(self._answered, member, some)))
            _ = question.addCallback(lambda _, ended: self._open.discard(ended), question)

    def take_asker(self, digest: bytes) -> str:
        """Return the member that was told that this node does not know an event; empty if none."""
        return self._askers.pop(digest, "")

    def _answers(self, asker: str, digests: Sequence[bytes]) -> list[Answer]:
        answers, names_size = [], 0
        for digest in digests:
            answer = self._answer(digest, asker)
            names_size += len(answer.asker)
            answers.append(answer._replace(asker=b"") if names_size > NAMES_SIZE_MAX else answer)
        return answers

    def _answer(self, digest: bytes, asker: str) -> Answer:
        entry = self._ledger.get(digest)
        if entry is not None and entry.is_open:
            return Answer(_STATES[entry.stage])
        first = self._askers.get(digest, asker)
        if entry is None or entry.stage is Stage.IGNORED:
            renew(self._askers, digest, first)
            return Answer(State.UNKNOWN, asker=first.encode("utf-8", "surrogateescape"))
        return Answer(State.DONE, self._age(entry.arrived), self._age(entry.posted))

    def _age(self, time: float) -> int:
        return int(min(self._agent.reactor.seconds() - time, AGE_MAX) * 1000)

    def _answered(
        self, member: str, digests: Sequence[bytes], outcome: list[Answer] | NoAnswer
    ) -> None:
        answers: Sequence[Answer | None]
        match outcome:
            case NoAnswer.SILENT:
                return
            case NoAnswer.TOO_OLD:
                answers = [None] * len(digests)
            case NoAnswer.ABSENT:
                answers = [Answer(State.UNKNOWN)] * len(digests)
            case _:
                answers = outcome
        for digest, answer in zip(digests, answers, strict=False):
            self._report(member, digest, answer)

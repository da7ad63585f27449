"""`Questions`: members ask each other how far the post of an event has got."""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Any, NamedTuple

import msgspec

from serfd.hooks import Agent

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
        self.close = agent.follow_questions(self._asked, self._answered)

    def ask(self, member: str, digests: Sequence[bytes]) -> None:
        """Ask once; a question or its answer may get lost."""
        for start in range(0, len(digests), DIGESTS_MAX):
            self._agent.ask_member(member, b"".join(digests[start : start + DIGESTS_MAX]))

    def take_asker(self, digest: bytes) -> str:
        """Return the member that was told that this node does not know an event; empty if none."""
        return self._askers.pop(digest, "")

    def _asked(self, question: Any) -> None:
        answers, names_size = [], 0
        for digest in _digests(question.payload):
            answer = self._answer(digest, question.member)
            names_size += len(answer.asker)
            answers.append(answer._replace(asker=b"") if names_size > NAMES_SIZE_MAX else answer)
        self._agent.answer_member(question, msgspec.msgpack.encode(answers))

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

    def _answered(self, question: Any, payload: bytes | None) -> None:
        digests = _digests(question.payload)
        answers: Sequence[Answer | None] = [None] * len(digests)
        if payload is not None:
            try:
                answers = msgspec.msgpack.decode(payload, type=list[Answer])
            except msgspec.DecodeError:  # it is empty if the member does not run this plugin
                answers = [Answer(State.UNKNOWN)] * len(digests)
        for digest, answer in zip(digests, answers, strict=False):
            self._report(question.member, digest, answer)


def _digests(payload: bytes) -> list[bytes]:
    starts = range(0, min(len(payload), DIGESTS_MAX * DIGEST_SIZE), DIGEST_SIZE)
    return [payload[start : start + DIGEST_SIZE] for start in starts]

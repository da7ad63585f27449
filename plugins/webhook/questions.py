"""`Questions`: members ask each other whether they have posted an event, or are going to."""

from collections.abc import Callable, Sequence
from enum import IntEnum
from functools import partial
from typing import NamedTuple

from twisted.internet.defer import CancelledError, Deferred

from serfd.hooks import Agent, BoundedMap, Encoding, NoAnswer, Topic

from .events.ledger import DIGEST_SIZE, ENTRIES_MAX, Ledger, Stage, digest_of
from .reports import ROUND, Round

DIGESTS_MAX = 20
"""One question asks about at most this many events, so that its answer fits into a packet."""
NAMES_SIZE_MAX = 400
"""The most bytes that members' names may take in one answer to a question about events."""
AGE_MAX = 1e6
"""The greatest age, in seconds, that an answer gives for an event."""


class State(IntEnum):
    """What a member answers when another one asks whether it posts an event."""

    UNKNOWN = 0
    """The answering member will not post the event: it has not seen it, has restarted since, or has
    left it to another member."""
    WAITING = 1
    """The answering member will post the event unless another member does."""
    POSTING = 2
    DONE = 3


class Answer(NamedTuple):
    """A member's answer to the question of whether it has posted one event, or is going to."""

    state: State
    arrived: int = 0
    """If the event was posted: milliseconds since it arrived at the member that posted it."""
    posted: int = 0
    """If the event was posted: milliseconds since that post ended."""
    asker: bytes = b""
    """If the answering member does not know the event: the name of the member that first asked
    about it, and so may have posted it."""


_STATES = {
    Stage.WAITING: State.WAITING,
    Stage.CLAIMING: State.POSTING,
    Stage.OWN: State.POSTING,
}
_ROUND_DIGEST = digest_of(ROUND, Round())


def _digests(payload: bytes) -> Sequence[bytes]:
    starts = range(0, min(len(payload), DIGESTS_MAX * DIGEST_SIZE), DIGEST_SIZE)
    return [payload[start : start + DIGEST_SIZE] for start in starts]


_TOPIC = Topic("", Encoding[Sequence[bytes]](b"".join, _digests), list[Answer])


class Questions:
    """Asks other members whether they have posted an event, and answers their same questions.

    The answers come from the ledger, this node's record of recent events.
    """

    def __init__(
        self,
        agent: Agent,
        ledger: Ledger,
        answered: Callable[[str, bytes, Answer | None], None],
    ) -> None:
        """`answered` is called with the member, the event's digest and the member's answer.

        The answer is None if the member runs a release up to 0.3.0, which knows no questions.
        """
        self._agent = agent
        self._ledger = ledger
        self._report = answered
        self._askers: BoundedMap[bytes, str] = BoundedMap(ENTRIES_MAX)
        """For each event that this node did not know, by digest: the first member to ask about
        it."""
        self.stage_of_round: Callable[[], Stage] = lambda: Stage.IGNORED
        """Returns whether this node is posting the cluster's problems, as a `Stage`. Members ask
        about that duty, a `Round`, as they ask about an event, but the ledger has no entry for
        it."""
        self._end_answers = agent.answer(_TOPIC, self._answers)
        self._open: set[Deferred[None]] = set()

    def close(self) -> None:
        """Stop answering other members' questions about events, and cancel this node's own."""
        self._end_answers()
        while self._open:
            self._open.pop().addErrback(lambda failure: failure.trap(CancelledError)).cancel()

    def ask(self, member: str, digests: Sequence[bytes], *, timeout: float, times: int) -> None:
        """Ask a member whether it posts these events, at most `times` times in `timeout` seconds.

        If the member stays silent, `answered` is not called.
        """
        for start in range(0, len(digests), DIGESTS_MAX):
            some = digests[start : start + DIGESTS_MAX]
            asked = self._agent.ask(member, _TOPIC, some, timeout=timeout, interval=timeout / times)
            self._open.add(question := asked.addCallback(partial(self._answered, member, some)))
            _ = question.addCallback(lambda _, ended: self._open.discard(ended), question)

    def take_asker(self, digest: bytes) -> str:
        """Return and forget the first member that asked about an event before this node knew it.

        Returns an empty string if no member did.
        """
        return self._askers.pop(digest, "")

    def _answers(self, asker: str, digests: Sequence[bytes]) -> list[Answer]:
        answers, names_size = [], 0
        for digest in digests:
            answer = self._answer(digest, asker)
            names_size += len(answer.asker)
            answers.append(answer._replace(asker=b"") if names_size > NAMES_SIZE_MAX else answer)
        return answers

    def _answer(self, digest: bytes, asker: str) -> Answer:
        if digest == _ROUND_DIGEST:
            return Answer(_STATES.get(self.stage_of_round(), State.UNKNOWN))
        entry = self._ledger.get(digest)
        if entry is not None and entry.has_yielded and entry.stage is Stage.WAITING:
            return Answer(State.UNKNOWN)
        if entry is not None and entry.is_open:
            return Answer(_STATES[entry.stage])
        first, receipt = self._askers.get(digest, asker), self._ledger.receipt(digest)
        if receipt is None or not receipt.is_done:
            self._askers.renew(digest, first)
            return Answer(State.UNKNOWN, asker=first.encode("utf-8", "surrogateescape"))
        return Answer(State.DONE, self._age(receipt.arrived), self._age(receipt.posted))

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

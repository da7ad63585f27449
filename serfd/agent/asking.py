"""Asks one member a typed question, and answers the questions of others.

The core sends a question once (`serfd.gossip.questions`). This module adds what every user of it
needs: encoding, repetition, a deadline, and the reason why there is no answer.
"""

import logging
from collections.abc import Callable
from enum import Enum
from functools import partial
from math import inf
from typing import Any, Generic, NamedTuple, Protocol, TypeVar

import msgpack
import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall

from serfd.formats import Unknowns
from serfd.gossip.questions import Answered, Question

TIMEOUT = 2.0
"""Seconds for which an answer is awaited, by default."""
INTERVAL = 0.25
"""Seconds after which a question is sent again, by default."""
QUICK_REPEATS = 4
"""After so many repetitions the cause is hardly a lost packet, and the interval is this many times
as long."""

T = TypeVar("T")
Q = TypeVar("Q")
A = TypeVar("A")

_log = logging.getLogger("serfd.agent")


class NoAnswer(Enum):
    """Why a member has not answered a question."""

    ABSENT = "absent"
    """Its serfd runs, but nothing there answers this topic."""
    TOO_OLD = "too old"
    """It runs, but knows no questions: it is Serf, or a serfd that is too old."""
    SILENT = "silent"
    """No readable answer has come in time. It may have got the question all the same."""


class Encoding(NamedTuple, Generic[T]):
    """Turns the questions or answers of a `Topic` into bytes, and back."""

    encode: Callable[[T], bytes]
    """An answer must not be empty, because that stands for `NoAnswer.ABSENT`."""
    decode: Callable[[bytes], T]
    """Raises ValueError if the bytes are not valid."""


class Topic(Generic[Q, A]):
    """One kind of question, and its kind of answer."""

    def __init__(
        self, name: str, question: type[Q] | Encoding[Q], answer: type[A] | Encoding[A]
    ) -> None:
        """`name` tells the topics of one plugin apart, and may be empty.

        `question` and `answer` are types that msgspec can check, such as a `Struct` or `list[str]`,
        and travel as MessagePack. An `Encoding` chooses another format.
        """
        self.name = name
        self.question: Encoding[Q] = _encoding(question)
        self.answer: Encoding[A] = _encoding(answer)


class Carrier(Protocol):
    """The members of `Agent` that carry questions and answers."""

    @property
    def reactor(self) -> Any: ...

    def ask_member(
        self, plugin: str, question: Question, answered: Answered | None = None
    ) -> None: ...

    def answer_member(self, question: Question, answer: bytes) -> None: ...

    def follow_questions(
        self, plugin: str, asked: Callable[[Question], None], answered: Answered
    ) -> Callable[[], None]: ...


def ask(
    carrier: Carrier, member: str, topic: Topic[Q, A], question: Q,
    *, timeout: float = TIMEOUT, interval: float = INTERVAL, with_tags: bool = False,
) -> Deferred[A | NoAnswer]:  # fmt: skip
    """Repeat a question until the member answers or `timeout` is over. Cancelling ends that.

    `with_tags` sends this node's latest tags ahead, so that the member need not wait for gossip.
    """
    for name, seconds in (("timeout", timeout), ("interval", interval)):
        if not 0 < seconds < inf:
            raise ValueError(f"{name} is {seconds:g} s, expected more than 0")
    sent = Question(member, topic.question.encode(question), with_alive=with_tags)
    return _Asking(carrier, topic, sent, timeout=timeout, interval=interval).result


def answer(
    carrier: Carrier, topic: Topic[Q, A], reply: Callable[[str, Q], A | NoAnswer]
) -> Callable[[], None]:
    """Answer each question with `reply(member, question)`, until the result is called."""

    def asked(arrived: Question, question: Q) -> None:
        send_answer(carrier, topic, arrived, reply(arrived.member, question))

    return follow(carrier, topic, asked)


def follow(
    carrier: Carrier, topic: Topic[Q, Any], asked: Callable[[Question, Q], None]
) -> Callable[[], None]:
    """Pass each readable question to `asked`, for `send_answer`, until the result is called."""

    def received(arrived: Question) -> None:
        try:
            question = topic.question.decode(arrived.payload)
        except ValueError as error:
            _log.debug("ignoring a question of %r about %r: %s", arrived.member, topic.name, error)
        else:
            asked(arrived, question)

    return carrier.follow_questions(topic.name, received, lambda *_: None)


def send_answer(
    carrier: Carrier, topic: Topic[Any, A], arrived: Question, reply: A | NoAnswer
) -> None:
    """Answer a question that has arrived; with `NoAnswer.SILENT`, send nothing."""
    if reply is not NoAnswer.SILENT:
        payload = b"" if isinstance(reply, NoAnswer) else topic.answer.encode(reply)
        carrier.answer_member(arrived, payload)


class _Asking(Generic[A]):
    """One call of `ask`. The answer to any repetition of the question counts."""

    def __init__(
        self, carrier: Carrier, topic: Topic[Any, A], question: Question,
        *, timeout: float, interval: float,
    ) -> None:  # fmt: skip
        self._carrier = carrier
        self._topic = topic
        self._question = question
        self._interval = interval
        self._timeout = timeout
        self._timer: IDelayedCall
        self.result: Deferred[A | NoAnswer] = Deferred(lambda _: self._timer.cancel())
        self._send(0)

    def _send(self, repeats: int, intervals: int = 0) -> None:
        """Send the question, `intervals` after it was first sent."""
        gap = 1 if repeats < QUICK_REPEATS else QUICK_REPEATS
        later = self._carrier.reactor.callLater
        if (intervals + gap) * self._interval < self._timeout:
            self._timer = later(gap * self._interval, self._send, repeats + 1, intervals + gap)
        else:
            left = self._timeout - intervals * self._interval
            self._timer = later(left, self.result.callback, NoAnswer.SILENT)
        self._carrier.ask_member(self._topic.name, self._question, self._answered)

    def _answered(self, question: Question, payload: bytes | None) -> None:
        if self.result.called:
            return
        outcome: A | NoAnswer = NoAnswer.TOO_OLD if payload is None else NoAnswer.ABSENT
        if payload:
            try:
                outcome = self._topic.answer.decode(payload)
            except ValueError as error:
                name = self._topic.name
                _log.debug("ignoring an answer of %r about %r: %s", question.member, name, error)
                return
        self._timer.cancel()
        self.result.callback(outcome)


def pack(value: object) -> bytes:
    """Return a value as MessagePack. Unlike msgspec, this takes names that are not UTF-8."""
    plain = msgspec.to_builtins(value, builtin_types=(bytes,))
    packed: bytes = msgpack.packb(plain, unicode_errors="surrogateescape")
    return packed


def unpack(packed: bytes, kind: type[T], unknown: Unknowns | None = None) -> T:
    """Return the value that `pack` has encoded. Raises ValueError unless it is of this type.

    With `unknown`, an entry that is not of its type is left out, and noted there.
    """
    try:
        plain = msgpack.unpackb(packed, unicode_errors="surrogateescape", strict_map_key=False)
        if unknown is not None:
            return unknown.read(plain, kind)
        return msgspec.convert(plain, kind, builtin_types=(bytes,))
    except (msgpack.UnpackException, msgspec.MsgspecError, TypeError, RecursionError) as error:
        raise ValueError(error) from None


def _encoding(kind: type[T] | Encoding[T]) -> Encoding[T]:
    return kind if isinstance(kind, Encoding) else Encoding(pack, partial(unpack, kind=kind))

"""`ResourceQuestions`: asks other daemons for their reports about resources, and answers them.

docs/spec/leases.md has the messages. A daemon without resources never loads this module; its core
sends an empty answer.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Annotated, Any, Final, NamedTuple, Protocol, TypeVar

import msgpack
import msgspec
from msgspec import Meta, Struct
from twisted.internet.defer import Deferred, FirstError, gatherResults

from serfd.agent.resources.reports import Report
from serfd.bounded import BoundedMap
from serfd.gossip.questions import Question

TOPIC: Final = "/resources"
"""Takes the place of a plugin's name in the questions."""
ATTEMPTS = 5
INTERVAL = 0.25
"""Seconds after which a question is sent again."""
PART_SIZE = 1000
"""Bytes of reports in one answer, which then fits into a packet."""
REPORTS_SIZE_MAX = 1 << 20
"""Bytes of one member's reports about its resources that `serfctl owner` reads."""
ASKED_AT_ONCE_MAX = 64
"""Members that one `serfctl owner` asks at the same time."""
READERS_MAX = 16
"""Members that can read a node's reports at the same time, if these need several packets."""

T = TypeVar("T")


class Asker(Protocol):
    """What is needed of the `Agent`."""

    reactor: Any
    random: Any

    def ask_member(self, plugin: str, question: Question) -> None:
        """Send a question."""

    def answer_member(self, question: Question, answer: bytes) -> None:
        """Answer one."""

    def follow_questions(
        self,
        plugin: str,
        asked: Callable[[Question], None],
        answered: Callable[[Question, bytes | None], None],
    ) -> Callable[[], None]:
        """Get questions and answers."""


class Ask(Struct, frozen=True, array_like=True):
    """A question for the reports about one resource; without a name, about all."""

    plugin: str = ""
    name: str = ""
    chosen_for: Annotated[float, Meta(ge=0, le=60)] = 0.0
    """For so many seconds, the member is to try and get the resource."""
    serial: int = 0
    """The same for all parts of one answer."""
    offset: Annotated[int, Meta(ge=0)] = 0
    move: int = 0
    """The same for all questions of one move."""


class _Part(Struct, array_like=True):
    total: Annotated[int, Meta(ge=0, le=REPORTS_SIZE_MAX)]
    content: bytes


class Survey(NamedTuple):
    """The answers of several members."""

    reports: dict[str, Sequence[Report]]
    silent: list[str]
    older: list[str]


class _SilentError(Exception):
    """The member has sent no answer, or none that can be read."""


class ResourceQuestions:
    """Repeats questions that get lost, and puts long answers together."""

    def __init__(self, agent: Asker, name: str, reply: Callable[[Ask], Sequence[Report]]) -> None:
        """`reply` returns the reports of this node, whose name is `name`."""
        self._agent, self._name, self._reply = agent, name, reply
        self._waiting: dict[Question, Deferred[bytes | None]] = {}
        self._being_read: BoundedMap[tuple[str, int], bytes] = BoundedMap(READERS_MAX)
        agent.follow_questions(TOPIC, self._asked, self._answered)

    async def survey(self, members: Iterable[str], ask: Ask) -> Survey:
        """Ask members for their reports."""
        result, remaining = Survey({}, [], []), iter(members)

        async def ask_each() -> None:
            for member in remaining:
                try:
                    reports = await self._reports_of(member, ask)
                except _SilentError:
                    result.silent.append(member)
                    continue
                if reports is None:
                    result.older.append(member)
                else:
                    result.reports[member] = reports

        askers = [Deferred.fromCoroutine(ask_each()) for _ in range(ASKED_AT_ONCE_MAX)]
        try:
            await gatherResults(askers, consumeErrors=True)
        except FirstError as error:
            error.subFailure.raiseException()
        return result

    async def _reports_of(self, member: str, ask: Ask) -> Sequence[Report] | None:
        if member == self._name:
            return self._reply(ask)
        serial, content = self._agent.random.getrandbits(48), b""
        try:
            while True:
                payload = _pack(msgspec.structs.replace(ask, serial=serial, offset=len(content)))
                answer = await self._exchange(Question(member, payload))
                if not answer:
                    return None if answer is None else ()
                part = _unpack(answer, _Part)
                content += part.content
                if len(content) >= part.total or not part.content:
                    return _unpack(content, list[Report])
        except ValueError:
            raise _SilentError from None

    async def _exchange(self, question: Question) -> bytes | None:
        answer: Deferred[bytes | None] = Deferred()
        self._waiting[question] = answer
        later = self._agent.reactor.callLater
        timers = [
            later(attempt * INTERVAL, self._agent.ask_member, TOPIC, question)
            for attempt in range(ATTEMPTS)
        ]
        timers.append(later(ATTEMPTS * INTERVAL, answer.errback, _SilentError()))
        try:
            return await answer
        finally:
            self._waiting.pop(question, None)
            for timer in timers:
                if timer.active():
                    timer.cancel()

    def _answered(self, question: Question, answer: bytes | None) -> None:
        if (waiting := self._waiting.pop(question, None)) is not None:
            waiting.callback(answer)

    def _asked(self, question: Question) -> None:
        try:
            ask = _unpack(question.payload, Ask)
        except ValueError:
            return
        reader = (question.member, ask.serial)
        content = self._being_read.get(reader)
        if content is None:
            if ask.offset:
                return  # the rest of other reports would not fit the parts that the reader has
            content = _pack(self._reply(ask))
            if len(content) > PART_SIZE:
                self._being_read[reader] = content
        part = _Part(len(content), content[ask.offset : ask.offset + PART_SIZE])
        self._agent.answer_member(question, _pack(part))


def _pack(value: object) -> bytes:
    """Unlike msgspec's own encoder, this one takes names that are not UTF-8."""
    plain = msgspec.to_builtins(value, builtin_types=(bytes,))
    packed: bytes = msgpack.packb(plain, unicode_errors="surrogateescape")
    return packed


def _unpack(packed: bytes, kind: type[T]) -> T:
    """Raises ValueError."""
    try:
        plain = msgpack.unpackb(packed, unicode_errors="surrogateescape")
        return msgspec.convert(plain, kind, builtin_types=(bytes,))
    except (msgpack.UnpackException, msgspec.MsgspecError, TypeError) as error:
        raise ValueError(error) from None

"""`ResourceQuestions`: asks other daemons for their reports about resources, and answers them.

docs/spec/leases.md has the messages. A daemon without resources never loads this module; its core
sends an empty answer.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Annotated, Any, NamedTuple, Protocol

from msgspec import Meta, Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred, FirstError, gatherResults

from serfd.agent import asking
from serfd.agent.asking import Carrier, NoAnswer, Topic
from serfd.agent.resources.reports import Report
from serfd.bounded import BoundedMap

ANSWER_TIME = 1.25
"""Seconds after which a member counts as silent."""
PART_SIZE = 1000
"""Bytes of reports in one answer, which then fits into a packet."""
REPORTS_SIZE_MAX = 1 << 20
"""Bytes of one member's reports about its resources that `serfctl owner` reads."""
ASKED_AT_ONCE_MAX = 64
"""Members that one `serfctl owner` asks at the same time."""
READERS_MAX = 16
"""Members that can read a node's reports at the same time, if these need several packets."""


class Asker(Carrier, Protocol):
    """What is needed of the `Agent`."""

    random: Any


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


_TOPIC = Topic("/resources", Ask, _Part)


class Survey(NamedTuple):
    """The answers of several members."""

    reports: dict[str, Sequence[Report]]
    silent: list[str]
    older: list[str]


class ResourceQuestions:
    """Splits long answers into parts that fit a packet, and puts them together again."""

    def __init__(self, agent: Asker, name: str, reply: Callable[[Ask], Sequence[Report]]) -> None:
        """`reply` returns the reports of this node, whose name is `name`."""
        self._agent, self._name, self._reply = agent, name, reply
        self._being_read: BoundedMap[tuple[str, int], bytes] = BoundedMap(READERS_MAX)
        asking.answer(agent, _TOPIC, self._part_for)

    async def survey(self, members: Iterable[str], ask: Ask) -> Survey:
        """Ask members for their reports."""
        result, remaining = Survey({}, [], []), iter(members)

        async def ask_each() -> None:
            for member in remaining:
                match await self._reports_of(member, ask):
                    case NoAnswer.SILENT:
                        result.silent.append(member)
                    case NoAnswer.TOO_OLD:
                        result.older.append(member)
                    case NoAnswer.ABSENT:
                        result.reports[member] = ()
                    case reports:
                        result.reports[member] = reports

        askers = [Deferred.fromCoroutine(ask_each()) for _ in range(ASKED_AT_ONCE_MAX)]
        try:
            await gatherResults(askers, consumeErrors=True)
        except FirstError as error:
            error.subFailure.raiseException()
        return result

    async def _reports_of(self, member: str, ask: Ask) -> Sequence[Report] | NoAnswer:
        if member == self._name:
            return self._reply(ask)
        serial, content = self._agent.random.getrandbits(48), b""
        while True:
            question = replace(ask, serial=serial, offset=len(content))
            part = await asking.ask(self._agent, member, _TOPIC, question, timeout=ANSWER_TIME)
            if isinstance(part, NoAnswer):
                return part
            content += part.content
            if len(content) >= part.total or not part.content:
                try:
                    return asking.unpack(content, list[Report])
                except ValueError:
                    return NoAnswer.SILENT

    def _part_for(self, member: str, ask: Ask) -> _Part | NoAnswer:
        reader = (member, ask.serial)
        content = self._being_read.get(reader)
        if content is None:
            if ask.offset:  # the rest of other reports would not fit the parts that the reader has
                return NoAnswer.SILENT
            content = asking.pack(self._reply(ask))
            if len(content) > PART_SIZE:
                self._being_read[reader] = content
        return _Part(len(content), content[ask.offset : ask.offset + PART_SIZE])

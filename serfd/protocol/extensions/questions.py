"""Questions of a plugin to the plugin of the same name on one other member.

Unlike a query, a question is not gossiped: it travels in an extra field of a ping, and the answer
in its ack. A member without that plugin sends an empty answer. Serf ignores the field and sends an
ordinary ack, which tells it from a member that is cut off.
"""

from dataclasses import KW_ONLY, dataclass
from typing import NamedTuple

from msgspec import MsgspecError, msgpack

from serfd.base.errors import WireError
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.acks import AwaitedAcks
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.pacing import Pacing
from serfd.protocol.gossip.prober import Prober
from serfd.protocol.gossip.questions import Answered, Question, Questioner
from serfd.protocol.gossip.sender import Sender
from serfd.protocol.wire.gomsgpack import as_bytes
from serfd.protocol.wire.swim_messages import Ack, Ping, encode

QUESTIONS_MAX = 4096
"""Answers that a node waits for; beyond that, it forgets the oldest question."""

_VERSION = b"\xc1\x01"
"""Begins questions and answers. The first byte tells an answer from the network coordinate in an
ordinary ack, which begins with 1; the second is the version."""


class _OpenQuestion(NamedTuple):
    """A question whose answer is awaited."""

    topic: bytes
    """Where the question goes on the other member: a plugin's name, perhaps with a suffix."""
    question: Question
    answered: Answered | None  # None: the answer goes to the topic's `Questioner`


@dataclass(eq=False, repr=False)
class Questions:
    """Carries questions and answers; each is sent once, and may get lost."""

    context: Context
    table: MemberTable
    _: KW_ONLY
    acks: AwaitedAcks
    pacing: Pacing
    prober: Prober
    sender: Sender

    def __post_init__(self) -> None:
        self._questioners: dict[bytes, Questioner] = {}
        self._starting_plugins: set[bytes] = set()
        self._open = self.acks.open_pings("questions", QUESTIONS_MAX, self._acked)

    def follow(self, plugin: str, questioner: Questioner | None) -> None:
        """Pass on a plugin's questions and answers from now on; with None, no longer."""
        if questioner is None:
            self._questioners.pop(as_bytes(plugin), None)
        else:
            self._questioners[as_bytes(plugin)] = questioner

    def set_starting(self, plugin: str, *, is_starting: bool) -> None:
        """Say whether a plugin has yet to start, after the daemon's start or in a reload.

        Meanwhile a question that nothing follows gets no answer, so that its sender repeats it: the
        empty answer would say that this member lacks the plugin.
        """
        (self._starting_plugins.add if is_starting else self._starting_plugins.discard)(
            as_bytes(plugin)
        )

    def ask(
        self,
        plugin: str,
        question: Question,
        answered: Answered | None = None,
        timeout: float | None = None,
        *,
        is_paced: bool = False,
    ) -> None:
        """Send a question, unless its member is unknown. One to this node needs no network.

        After `timeout` seconds, if given, the question may be forgotten. One that `is_paced`
        measures the round trip, and is remembered for as long as `Pacing` may extend its deadline.
        """
        if (peer := self.table.get(question.member)) is None:
            return
        topic = as_bytes(plugin)
        me = self.table.local
        if is_paced and timeout is not None:
            timeout += self.pacing.allowance_max
        seq = self._open.open(_OpenQuestion(topic, question, answered), timeout)
        if peer.name == me.name:
            self._deliver(topic, Question(me.name, question.payload, seq))
            return
        if is_paced:
            self.pacing.sent(seq, peer)
        field = _VERSION + msgpack.encode((topic, question.payload))
        parts = [encode(self.prober.ping_message(seq, peer.name)._replace(question=field))]
        # The `Alive` goes first, so that the member has this node's latest tags.
        if question.with_alive and not self.table.leaving:
            parts.insert(0, encode(me.as_alive()))
        self.sender.send(tuple(parts), peer.address)

    def answer(self, question: Question, answer: bytes) -> None:
        """Answer a question that has arrived."""
        ack = Ack(question.seq, _VERSION + answer)
        if question.member == self.table.local.name:
            if ack.seq in self._open:
                self._acked(self._open[ack.seq], ack)
        elif (peer := self.table.get(question.member)) is not None:
            self.sender.send((encode(ack),), peer.address)

    def received(self, ping: Ping, source: Address) -> None:
        """A ping has a question; it is ignored unless it is a member's. Raises WireError."""
        if (peer := self.prober.member_to_answer(ping, source)) is None:
            return
        try:
            topic, payload = msgpack.decode(_content(ping.question), type=tuple[bytes, bytes])
        except MsgspecError as error:
            raise WireError(f"an invalid question: {error}") from None
        self._deliver(topic, Question(peer.name, payload, ping.seq))

    def _deliver(self, topic: bytes, question: Question) -> None:
        """Pass a question to its plugin, or send the empty answer if this node lacks that."""
        if (questioner := self._questioners.get(topic)) is not None:
            self.context.notify(questioner.asked, question)
        # A plugin's topic is its name, alone or followed by a space and more.
        elif not any((topic + b" ").startswith(name + b" ") for name in self._starting_plugins):
            self.answer(question, b"")

    def _acked(self, subject: _OpenQuestion, ack: Ack) -> None:
        """Pass on the answer in an ack. Raises WireError."""
        self._open.close(ack.seq)
        topic, question, answered = subject
        # None stands for an ordinary ack, from a member that knows no questions.
        answer = _content(ack.payload) if ack.payload.startswith(_VERSION[:1]) else None
        if answered is None and topic in self._questioners:
            answered = self._questioners[topic].answered
        self.context.notify(answered, question, answer)


def _content(field: bytes) -> bytes:
    if not field.startswith(_VERSION):
        raise WireError("a question or answer of an unknown version")
    return field[len(_VERSION) :]

"""`PluginTopics`: the questions that one plugin asks, and those that it answers."""

from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from inspect import isawaitable
from typing import Any, TypeAlias, TypeVar

from msgspec import Struct
from twisted.internet.defer import Deferred

from serfd.agent import asking
from serfd.agent.asking import Carrier, Encoding, NoAnswer, Topic
from serfd.plugin_host.api.subscriptions import End, FunctionCaller, Subscriptions
from serfd.protocol.gossip.questions import Question

MESSAGE_MAX = 1024
"""Bytes of a plugin's question to a member, and of the answer; each must fit into one packet."""
ANSWERING_MAX = 256
"""Questions on one topic that a plugin's coroutines work on at once; further ones must wait for
their repetition."""
REPETITIONS_MAX = 4
"""Copies of a question that get its answer, if they arrive while a coroutine works on it."""

Q = TypeVar("Q")
A = TypeVar("A")
Reply: TypeAlias = Callable[[str, Q], A | NoAnswer | Awaitable[A | NoAnswer]]


def name_on_the_wire(plugin: str, topic: str) -> str:
    """Return the name of a plugin's topic in the cluster, so that plugins cannot collide."""
    return f"{plugin} {topic}" if topic else plugin


@dataclass(eq=False, repr=False)
class PluginTopics:
    """Asks and answers for one plugin, from its start until it has stopped.

    Its timers end earlier. It still answers while it handles its last events, so that other members
    do not get `NoAnswer.ABSENT`, which says that nothing here answers the topic.
    """

    _carrier: Carrier
    _plugin: str

    def __post_init__(self) -> None:
        self.answers = Subscriptions()
        """They begin when the plugin runs, and end when it has stopped."""
        # A new `answer` replaces the earlier one for its topic.
        self._end_by_topic: dict[str, End] = {}

    def request[Q, A](
        self,
        member: str,
        topic: Topic[Q, A],
        question: Q,
        *,
        timeout: float = asking.TIMEOUT,
        interval: float = asking.INTERVAL,
    ) -> Deferred[A | NoAnswer]:
        """Ask a member; `timeout` and `interval` are for a LAN, and grow on a slower link."""
        own = self.own_topic(topic)
        return asking.request(
            self._carrier, member, own, question, timeout=timeout, interval=interval
        )

    def answer[Q, A](self, topic: Topic[Q, A], reply: Reply[Q, A]) -> End:
        """See `PluginAgent.answer`."""
        own = self.own_topic(topic)

        def begin() -> End:
            caller = self.answers.caller
            assert caller is not None
            return asking.follow(
                self._carrier, own, _Replies(self._carrier, own, reply, caller).asked
            )

        if end_earlier := self._end_by_topic.get(own.name):
            end_earlier()
        end = self._end_by_topic[own.name] = self.answers.add(begin)
        return end

    def own_topic[Q, A](self, topic: Topic[Q, A]) -> Topic[Q, A]:
        """Return the topic under the plugin's name, with encodings that check each message."""
        name = name_on_the_wire(self._plugin, topic.name)
        return Topic(name, _checked(topic.question, "question"), _checked(topic.answer, "answer"))


class _Replies(Struct, eq=False):
    """Calls the function for one topic like a hook."""

    _carrier: Carrier
    _topic: Topic[Any, Any]
    _reply: Reply[Any, Any]
    _caller: FunctionCaller
    _copies_under_way: dict[tuple[str, bytes], deque[Question]] = {}
    """By member and payload, the copies of each question that is being worked on."""

    __repr__ = object.__repr__  # a Struct's would show payloads

    def asked(self, arrived: Question, question: object) -> None:
        key = arrived.member, arrived.payload
        if key in self._copies_under_way:
            self._copies_under_way[key].append(arrived)
        elif len(self._copies_under_way) < ANSWERING_MAX:
            copies = self._copies_under_way[key] = deque([arrived], maxlen=REPETITIONS_MAX)
            call = partial(self._call, copies, question)
            # The log names a call by `__name__`, which should be that of the plugin's function.
            call.__dict__["__name__"] = getattr(self._reply, "__name__", "answer")
            _ = self._caller.call(call).addCallback(lambda _: self._copies_under_way.pop(key))

    def _call(self, copies: deque[Question], question: object) -> Coroutine[Any, Any, None] | None:
        def send(reply: object) -> None:
            for arrived in tuple(copies):
                asking.send_answer(self._carrier, self._topic, arrived, reply)

        async def send_later(reply: Awaitable[object]) -> None:
            send(await reply)

        reply = self._reply(copies[0].member, question)
        if isawaitable(reply):
            return send_later(reply)
        send(reply)
        return None


def _checked[T](encoding: Encoding[T], what: str) -> Encoding[T]:
    """Return an encoding that raises ValueError for a message that the receiver would drop."""

    def encode(value: T) -> bytes:
        try:
            payload = encoding.encode(value)
            encoding.decode(payload)
        except (ValueError, TypeError, OverflowError) as error:
            raise ValueError(f"the {what} does not suit its topic: {error}") from None
        if len(payload) > MESSAGE_MAX:
            raise ValueError(f"the {what} has {len(payload)} bytes, expected at most {MESSAGE_MAX}")
        return payload

    return Encoding(encode, encoding.decode)

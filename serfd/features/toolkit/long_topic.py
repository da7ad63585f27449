"""`LongTopic` for plugins: questions whose answers may be longer than a packet.

The base class splits an answer into parts, which the asker fetches. This subclass only sends those
messages through the plugin's agent, so that the answering ends when the plugin stops.
"""

from collections.abc import Callable
from typing import Any

from msgspec import Struct
from twisted.internet.defer import Deferred

from serfd.agent import surveys
from serfd.plugin_host.api.plugin_agent import PluginAgent


class LongTopic[Q: Struct, A](surveys.LongTopic[Q, A]):
    """A topic of a plugin whose answers may have up to 1 MiB. Create it in `start`."""

    def __init__(
        self,
        agent: PluginAgent,
        name: str,
        question: type[Q],
        answer: type[A],
        reply: Callable[[str, Q], A],
    ) -> None:
        """Answer each question with `reply(member, question)` until the plugin has stopped.

        `question` is a `Struct` with integer fields `serial` and `offset`, which `ask` fills in.
        """
        # This comes first, because the base class's constructor calls `_listen`.
        self._plugin = agent
        asker: Any = agent  # the base class needs only what every agent has
        super().__init__(asker, name, question, answer, reply)

    def _listen(self) -> None:
        self._plugin.answer(self._topic, self._part_for)

    def _ask_part(self, member: str, question: Q, timeout: float, interval: float) -> Deferred[Any]:
        return self._plugin._topics.request(
            member, self._topic, question, timeout=timeout, interval=interval
        )

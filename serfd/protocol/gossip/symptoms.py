"""What gossip notices in passing that may explain a fault. The protocol decides nothing by it.

That is: stalls of this process, accusations against this node, probes that only TCP answers, how
each member was declared failed, dropped input, and messages with parts that this release lacks.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable, Sequence

from serfd.base.bounded import BoundedMap
from serfd.base.limits import Bucket
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.formats import NAMED_MAX

STALL_MIN = 1.0
"""A timer that fires this many seconds late shows that the process has stalled."""
STALL_RECENT = 60.0
"""Seconds after a stall of this node in which the explanation of a member's failure names it."""
SYMPTOM_TIME = 300.0
"""Seconds for which an accusation, or a message with unknown parts, counts towards a problem."""
ACCUSATIONS = 3
"""A node that refutes this many accusations within `SYMPTOM_TIME` keeps being suspected."""
DEAF_PROBES = 3
"""Probes that only TCP answers, with no packet in between, after which a node counts as deaf."""
VERDICTS_MAX = 1024
"""The most failed members whose explanation is kept until `take_verdict` fetches it."""
LATER_MEMBERS_MAX = 64
"""The most members that are remembered to send one-packet messages with unknown parts."""
STRANGERS_MAX = 8
"""The most refused strangers that are remembered."""


class Symptoms:
    """Collects the signs of faults that gossip's components notice, for the list of problems."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.listener: Callable[[str, str], None] | None = None
        """Is called with a kind and a sentence for what happens to this node."""
        self.count = 0
        """Grows with each sign that the network may be at fault."""
        self.dropped = 0
        """The number of packets, messages and streams that were dropped."""
        self.unheard_probes = 0
        """Probes that only TCP has answered. `Prober` resets it whenever a packet arrives."""
        self._accusations: deque[tuple[float, str]] = deque(maxlen=ACCUSATIONS)
        self._verdicts: BoundedMap[str, str] = context.sizes.mapping(
            "explained failures", VERDICTS_MAX
        )
        self._unknown_parts: BoundedMap[str, tuple[float, list[str]]] = context.sizes.mapping(
            "members with unknown messages", LATER_MEMBERS_MAX
        )
        """By member, when it last sent a message with unknown parts, and the first such parts."""
        self._strangers: BoundedMap[str, float] = context.sizes.mapping(
            "refused strangers", STRANGERS_MAX
        )
        self._stall = (-math.inf, -math.inf)
        """When the last stall of this process began and ended."""
        self.running_since = -math.inf
        """When the node began to run. Its first timers are set before its plugins are loaded."""
        self._listener_calls = Bucket(rate=0.2, burst=10)

    def drop(self, what: str, source: Address, why: object) -> None:
        """Count and log input that is dropped. `what`: one of a few fixed words."""
        self.dropped += 1
        self._context.log.warn_limited(what, "Dropped a %s from %s: %s", what, source, why)

    def answered_by_stream_only(self) -> None:
        """A member has answered a probe over TCP, but not over UDP."""
        self.count += 1
        self.unheard_probes += 1

    def exchange_failed(self) -> None:
        """A state exchange with a member has failed."""
        self.count += 1

    def check_delay(self, due: float | None) -> None:
        """Record a stall of this process if its earliest timer, which was `due` then, is late."""
        now = self._context.now
        # A timer that was due before the last stall ended is late because of that same stall.
        if due is None or due < self._stall[1]:
            return
        began = max(due, self.running_since)
        seconds = now - began
        if seconds >= STALL_MIN:
            self._stall = began, now
            self._note("stall", f"did not run for {seconds:.1f} s")

    def accused(self, accuser: str, how: str) -> None:
        """Note that this node has refuted `accuser`, which said that it is suspected or dead."""
        self.count += 1
        self._accusations.append((self._context.now, accuser))
        self._note("suspected", f"was {how} by {accuser}, and refuted it")

    @property
    def accusers(self) -> list[str]:
        """The members that keep suspecting this node, if any do."""
        recent = [name for at, name in self._accusations if self._context.now - at < SYMPTOM_TIME]
        return sorted(set(recent)) if len(recent) == ACCUSATIONS else []

    @property
    def since_accusation(self) -> float:
        """Seconds since the last accusation that `accusers` counts; 0 if there are no accusers."""
        return self._context.now - self._accusations[-1][0] if self.accusers else 0.0

    def failed(self, name: str, judge: str, accusers: Sequence[str], *, is_cut_off: bool) -> None:
        """Keep an explanation of how the member `name` was declared failed by `judge`.

        `accusers` are the members that suspected it, in the order in which they were heard.
        """
        if self.listener is None:
            return
        parts = [f"suspected by {accusers[0]}"] if accusers else []
        if accusers[1:]:
            parts.append(f"confirmed by {' and '.join(accusers[1:])}")
        text = ", ".join([*parts, f"declared by {judge}"])
        began, ended = self._stall
        ago = self._context.now - ended
        if ago < STALL_RECENT:
            text += f"; this node had stalled for {ended - began:.1f} s, {ago:.0f} s earlier"
        if is_cut_off:
            text += "; nobody answered this node at the time"
        self._verdicts[name] = text

    def take_verdict(self, name: str) -> str:
        """Return and forget the explanation of a member's failure; empty if there is none."""
        return self._verdicts.pop(name, "")

    def sent_unknown(self, member: str, parts: Iterable[str]) -> None:
        """Note that a member's message had parts that this release lacks; `parts` describe them."""
        now = self._context.now
        at, earlier = self._unknown_parts.get(member, (now, []))
        distinct = dict.fromkeys((*earlier, *parts) if now - at < SYMPTOM_TIME else parts)
        # A problem names `NAMED_MAX` parts; one more shows that there are others.
        self._unknown_parts.renew(member, (now, list(distinct)[: NAMED_MAX + 1]))

    @property
    def unknown_parts(self) -> dict[str, list[str]]:
        """By member, the parts of its recent one-packet messages that this release lacks."""
        since = self._context.now - SYMPTOM_TIME
        return {name: parts for name, (at, parts) in self._unknown_parts.items() if at > since}

    def stranger_refused(self, host: str) -> None:
        """This node has refused a public sender that is no member."""
        self._strangers.renew(host, self._context.now)

    @property
    def strangers(self) -> list[str]:
        """The senders that were refused lately, sorted. Some may have become members since."""
        since = self._context.now - SYMPTOM_TIME
        return sorted(host for host, at in self._strangers.items() if at > since)

    def _note(self, kind: str, text: str) -> None:
        if self.listener is not None and self._listener_calls.take(self._context.now):
            self._context.notify(self.listener, kind, text)

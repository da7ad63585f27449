"""The outbox: every message that waits to be gossiped, and when the next round of gossip is due.

Membership rumours and Serf's intents, queries and events wait in four queues, from which packets
are filled. In a small cluster, a flood of user events bypasses them.
"""

import math
from collections.abc import Callable, Hashable, Iterable, Iterator, Sized
from dataclasses import KW_ONLY, dataclass
from enum import Enum

from serfd.config.settings import GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.broadcast_queue import (
    TRACKED_MAX,
    BroadcastQueue,
    Target,
    retransmit_limit,
)
from serfd.protocol.gossip.delegate import Delegate
from serfd.protocol.gossip.flood import Flood
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.wire.packet import PARTS_MAX
from serfd.protocol.wire.swim_messages import USER_HEAD

BURST_GAP = 0.01
"""Seconds between two rounds of gossip while a message is waiting that was never sent."""
URGENT_ROUNDS = 2
"""Rounds of gossip in which a new message goes out immediately. Every node that receives it does
the same, so two rounds reach all but one node in a thousand; the remaining retransmits make up for
lost packets."""
RUSHED_ROUNDS = 4
"""The same for a rumour that not even that one node should hear a gossip interval late."""
BACKLOG_MAX = 48
"""With more messages waiting than about one round carries, the next round does not wait for the
gossip interval."""
LEAVING_GOSSIP_INTERVAL = 0.03
"""Seconds between two rounds of gossip while this node is leaving and a caller waits for it."""
RUMOURS_MAX = 32_768
"""Membership rumours waiting to be sent; far more than a cluster of 5,000 makes at a time."""
MESSAGES_MAX = 4096
"""Messages waiting in each of Serf's queues (spec/serf 16)."""
PART_OVERHEAD = 2
"""Bytes that a part of a compound packet costs besides its own (spec/gossip 3.1)."""
USER_OVERHEAD = PART_OVERHEAD + 1
"""The same for a message of the Serf layer, which has a type byte in front."""
COMPOUND_OVERHEAD = 2
"""Bytes of a compound packet's own header."""
MESSAGE_OVERHEAD = COMPOUND_OVERHEAD + USER_OVERHEAD


class OutboxTopic(Enum):
    """What a message of the Serf layer is about; each topic has a queue of its own."""

    INTENT = "Intent"
    QUERY = "Query"
    EVENT = "Event"

    __hash__ = object.__hash__  # Enum's own is written in Python


@dataclass(eq=False, repr=False)
class Outbox:
    """Four queues of messages, the turns they take, their pace, and the handles of callers."""

    context: Context
    config: GossipConfig
    table: MemberTable
    _: KW_ONLY
    serf_members: Sized
    """Every member that Serf lists, failed and left ones too."""
    seal_overhead: int
    """Bytes of a packet's label and encryption."""
    broadcast_timeout: float
    """Seconds that a handle waits."""
    delegate: Delegate
    gossip_due: Callable[[], None]
    flood_due: Callable[[], None]
    """A timer calls it, like `gossip_due`; each must send one round."""

    def __post_init__(self) -> None:
        self.message_max = self.config.packet_size_max - MESSAGE_OVERHEAD - self.seal_overhead
        """Bytes of the longest message that gossip can carry."""
        self.rumours = BroadcastQueue(size_max=RUMOURS_MAX, message_max=self.message_max)
        self.topics = {
            topic: BroadcastQueue(size_max=MESSAGES_MAX, message_max=self.message_max)
            for topic in OutboxTopic
        }
        self.context.sizes.add("rumours", self.rumours, RUMOURS_MAX)
        for topic, queue in self.topics.items():
            self.context.sizes.add(f"{topic.value.lower()} messages", queue, MESSAGES_MAX)
        self._turns = list(self.topics.values())
        """Serf's queues; the first of them is the last to get room in the next packet."""
        self._topics_first = False
        self._flood = Flood(self.context, self.table, self.flood_due)
        self._interval: float = self.config.gossip_interval
        self._gossiped_at = -math.inf
        self._rushed_rounds_left = 0
        self._filled_beside: set[Address] = set()
        """The members that got messages beside a ping or an ack since the last round of gossip."""

    def __len__(self) -> int:
        return len(self.rumours.waiting_keys) + self._serf_message_count

    @property
    def dropped(self) -> int:
        """Messages lost because a queue was full, or because they fit no packet."""
        return self.rumours.dropped + sum(queue.dropped for queue in self.topics.values())

    def add_rumour(self, rumour: bytes, name: str, handle: Hashable | None = None) -> None:
        """Gossip a membership rumour. It replaces the rumour of the same `name`."""
        self.rumours.add(rumour, name=name, handle=handle)
        self._report_finished(self.rumours)
        self.schedule()

    def add_rumours(self, rumours: Iterable[tuple[bytes, str]]) -> None:
        """Gossip several membership rumours, each given with its name as for `add_rumour`."""
        for rumour, name in rumours:
            self.rumours.add(rumour, name=name)
        self._report_finished(self.rumours)
        self.schedule()

    def add(self, topic: OutboxTopic, message: bytes, handle: Hashable | None = None) -> None:
        """Gossip a message of the Serf layer."""
        queue = self.topics[topic]
        queue.add(message, handle=handle)
        self._report_finished(queue)
        self.schedule()

    def pass_on(self, topic: OutboxTopic, message: bytes, source: Address) -> None:
        """Gossip a message of the Serf layer that came from `source`."""
        if topic is not OutboxTopic.EVENT or not self._offer_to_flood(message, is_own=False):
            self.add(topic, message)
            # Called for its side effect: the queue notes that `source` needs no copy.
            self.topics[topic].is_copy(message, source)

    def add_event(self, message: bytes) -> None:
        """Send a user event of this node."""
        if not self._offer_to_flood(message, is_own=True):
            self.add(OutboxTopic.EVENT, message)

    @property
    def events_waiting(self) -> int:
        """The number of user events that are still to be sent."""
        return len(self.topics[OutboxTopic.EVENT]) + len(self._flood)

    def flood_round(self, lost_at: float) -> Iterator[tuple[tuple[bytes, ...], Address]]:
        """Take the packets of one round of a flood; see `Flood.take_round`."""
        for messages, addresses in self._flood.take_round(lost_at):
            for parts in self._packed(messages):
                for to in addresses:
                    for part in parts:
                        self.context.metrics.sample("serf.msgs.sent", len(part) - len(USER_HEAD))
                    yield tuple(parts), to
        self.delegate.messages_taken()

    def is_copy(self, message: bytes, source: Address) -> bool:
        """Return whether this message, which came from `source`, is already being gossiped.

        The member at `source` will not get it from here.
        """
        intents, queries, events = self.topics.values()
        return (
            message in self._flood.recent
            or events.is_copy(message, source)
            or intents.is_copy(message, source)
            or queries.is_copy(message, source)
        )

    @property
    def reaches_all(self) -> bool:
        """Whether this node sends each message of the Serf layer to every other member itself."""
        others = self.table.present - 1
        return others <= min(TRACKED_MAX, self._transmits_max)

    def rush(self) -> None:
        """Send the next rounds of gossip immediately."""
        self._rushed_rounds_left = RUSHED_ROUNDS

    def hurry(self) -> None:
        """Use up the retransmits faster, because a caller waits for this node to leave."""
        self._interval = min(self._interval, LEAVING_GOSSIP_INTERVAL)

    def await_broadcast(self, handle: Hashable) -> None:
        """Report the handle as over after the broadcast timeout at the latest.

        If no other member is there, it is over immediately.
        """
        wait = self.broadcast_timeout if self.table.anyone_else else 0.0
        self.context.call_later(wait, self._broadcast_timed_out, handle)

    def waive(self, handle: Hashable) -> None:
        """Report an awaited handle as over, because its broadcast is not needed."""
        self.context.timers.cancel_call(self._broadcast_timed_out, handle)
        self.delegate.broadcast_over(handle, in_time=True)

    def schedule(self) -> None:
        """Set the time of the next round of gossip, if any message waits.

        A new message is sent `URGENT_ROUNDS` times immediately, paced so that a flood is packed
        into few packets, and then again every gossip interval. An idle node has no gossip timer.
        """
        planned = self.context.timers.time_of(self.gossip_due)
        if planned is not None and planned <= self._gossiped_at + BURST_GAP:
            return  # It cannot be any sooner.
        rumours = len(self.rumours.waiting_keys)
        messages = self._serf_message_count
        if not rumours + messages:
            return
        table = self.table
        # The queues count transmits, not rounds: a round is one packet to each of its targets.
        urgent_transmits = URGENT_ROUNDS * min(self.config.gossip_nodes, max(1, len(table) - 1))
        is_urgent = (
            rumours + messages > BACKLOG_MAX
            or self._rushed_rounds_left
            or self.rumours.has_news(urgent_transmits)
            or any(queue.has_news(urgent_transmits) for queue in self._turns)
        )
        due = self._gossiped_at + (BURST_GAP if is_urgent else self._interval)
        if planned is None or due < planned:
            self.context.timers.call_at(max(due, self.context.now), self.gossip_due)

    def round_started(self) -> None:
        self._gossiped_at = self.context.now
        self._rushed_rounds_left = max(0, self._rushed_rounds_left - 1)
        self._filled_beside.clear()

    @property
    def round_budget(self) -> int:
        """Bytes of messages that one packet of a gossip round carries."""
        return self.config.packet_size_max - COMPOUND_OVERHEAD - self.seal_overhead

    def fill_round(self, to: Address) -> list[bytes]:
        """Take the parts of one packet of a gossip round."""
        return self.fill(self.round_budget, to)

    def fill_beside(self, parts: tuple[bytes, ...], to: Address) -> list[bytes]:
        """Take parts for the room that a packet has beside its own `parts`.

        In a large cluster, where the queues do not know who has got a message, a member gets them
        once for each round of gossip. Otherwise one that pings often would use up the transmits.
        """
        if self.table.present - 1 > TRACKED_MAX:
            if to in self._filled_beside:
                return []
            self._filled_beside.add(to)
        size = sum(map(len, parts)) + PART_OVERHEAD * len(parts)
        return self.fill(self.config.packet_size_max - size - self.seal_overhead, to)

    def fill(self, budget: int, to: Address) -> list[bytes]:
        """Take parts of at most `budget` bytes for one packet; each counts as sent once.

        Rumours and the messages of the Serf layer choose first in turn, so that neither starves the
        other; in HashiCorp Serf, rumours always choose first (spec/gossip 8.2).
        """
        self._topics_first = not self._topics_first
        # One part is left for the ping or ack beside which these may travel.
        room = PARTS_MAX - 1
        present = self.table.present - 1
        # Only in a small cluster do the queues track who has got each message; None: they do not.
        target = Target(to, present) if present <= TRACKED_MAX else None
        first, second = self._take_rumours, self._take_messages
        if self._topics_first:
            first, second = second, first
        parts = first(budget, room, target)
        left = budget - sum(map(len, parts)) - PART_OVERHEAD * len(parts)
        return parts + second(left, room - len(parts), target)

    def _broadcast_timed_out(self, handle: Hashable) -> None:
        self.delegate.broadcast_over(handle, in_time=False)

    @property
    def _serf_message_count(self) -> int:
        first, second, third = self._turns
        return len(first.waiting_keys) + len(second.waiting_keys) + len(third.waiting_keys)

    @property
    def _transmits_max(self) -> int:
        """How often each message of the Serf layer is sent."""
        return retransmit_limit(self.config.retransmit_mult, len(self.serf_members))

    def _offer_to_flood(self, message: bytes, *, is_own: bool) -> bool:
        """Return whether `Flood` sends this user event, in place of gossip."""
        fits = len(message) <= self.message_max
        return fits and self.reaches_all and self._flood.takes(message, is_own=is_own)

    def _packed(self, messages: list[bytes]) -> list[list[bytes]]:
        """Split messages of the Serf layer into packets, each a list of parts, in order."""
        packets: list[list[bytes]] = []
        room = 0
        for message in messages:
            if len(message) + USER_OVERHEAD > room or len(packets[-1]) == PARTS_MAX:
                packets.append([])
                room = self.round_budget
            packets[-1].append(USER_HEAD + message)
            room -= len(message) + USER_OVERHEAD
        return packets

    def _take_rumours(self, budget: int, count: int, target: Target | None) -> list[bytes]:
        if not len(self.rumours):
            return []
        parts = self.rumours.take(
            budget,
            overhead=PART_OVERHEAD,
            transmits_max=retransmit_limit(self.config.retransmit_mult, len(self.table)),
            count=count,
            target=target,
        )
        self._report_finished(self.rumours)
        return parts

    def _take_messages(self, budget: int, count: int, target: Target | None) -> list[bytes]:
        if budget <= USER_OVERHEAD or not self._serf_message_count:
            return []
        taken: list[bytes] = []
        transmits_max = self._transmits_max
        self._turns.append(self._turns.pop(0))
        for queue in self._turns:
            if len(queue):
                some = queue.take(
                    budget,
                    overhead=USER_OVERHEAD,
                    transmits_max=transmits_max,
                    count=count - len(taken),
                    target=target,
                )
                budget -= sum(map(len, some)) + USER_OVERHEAD * len(some)
                for message in some:
                    self.context.metrics.sample("serf.msgs.sent", len(message))
                taken += some
        for queue in self._turns:
            self._report_finished(queue)
        self.delegate.messages_taken()
        return [USER_HEAD + message for message in taken]

    def _report_finished(self, queue: BroadcastQueue) -> None:
        """Notify the delegate about the messages of a queue that are done."""
        if not queue.finished:
            return
        finished, queue.finished = queue.finished, []
        for handle, was_sent in finished:
            # Without its timer, a handle was reported as overdue already, or is not awaited.
            if self.context.timers.is_set(self._broadcast_timed_out, handle):
                self.context.timers.cancel_call(self._broadcast_timed_out, handle)
                self.delegate.broadcast_over(handle, in_time=was_sent)

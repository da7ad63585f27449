"""What a node reports about itself: `stats`, and samples of its queues (spec/serf 16, 17)."""

from collections import Counter

from serfd.events import Trust
from serfd.protocol.context import Context
from serfd.protocol.extensions.memberlist import FullMemberlist
from serfd.protocol.gossip.outbox import OutboxTopic
from serfd.protocol.serf.members import Members
from serfd.protocol.serf.membership import Membership
from serfd.protocol.serf.other_keys import OtherKeys
from serfd.protocol.serf.query_receiver import QueryReceiver
from serfd.protocol.serf.round_trips import RoundTrips
from serfd.protocol.serf.user_events import EventReceiver
from serfd.protocol.wire.sealing import Keyring

QUEUE_DEPTH_WARNING = 128
"""With this many messages in a queue, a warning is logged."""


class Figures:
    """Reads the other components; changes nothing."""

    def __init__(
        self,
        context: Context,
        members: Members,
        memberlist: FullMemberlist,
        *,
        membership: Membership,
        events: EventReceiver,
        queries: QueryReceiver,
        round_trips: RoundTrips | None,
        other_keys: OtherKeys,
        keyring: Keyring,
    ) -> None:
        self._context = context
        self._members = members
        self._memberlist = memberlist
        self._membership = membership
        self._events = events
        self._queries = queries
        self._round_trips = round_trips
        self._other_keys = other_keys
        self._keyring = keyring
        self._drops_logged: Counter[str] = Counter()
        """By queue, the number of dropped messages that has been logged."""

    def stats(self, trust: Trust, *, is_isolated: bool) -> dict[str, str]:
        """Return figures under Serf's names, and some more (spec/serf 17)."""
        memberlist = self._memberlist
        outbox = self._memberlist.outbox
        stats = {
            "members": str(len(self._members)),
            "failed": str(len(self._members.failed)),
            "left": str(len(self._members.left)),
            "health_score": str(memberlist.health_score),
            "member_time": str(self._membership.clock.time),
            "event_time": str(self._events.clock.time),
            "query_time": str(self._queries.clock.time),
            "intent_queue": str(len(outbox.topics[OutboxTopic.INTENT])),
            "event_queue": str(outbox.events_waiting),
            "query_queue": str(len(outbox.topics[OutboxTopic.QUERY])),
            "gossip_queue": str(len(outbox.rumours)),
            "dropped_broadcasts": str(outbox.dropped),
            "dropped_input": str(memberlist.dropped),
            "oversized_packets": str(memberlist.oversized),
            "undecryptable_streams": str(self._other_keys.streams),
            "encrypted": "true" if self._keyring.keys else "false",
            "isolated": "true" if is_isolated else "false",
            "trust": trust.value,
        }
        if self._round_trips is not None:
            stats["coordinate_resets"] = str(self._round_trips.resets)
        heartbeats = memberlist.heartbeats
        if heartbeats.fail_after:
            stats["fail_after"] = f"{heartbeats.fail_after:g}s"
            stats["fail_after_watchers"] = ", ".join(sorted(p.name for p in heartbeats.watchers))
            stats["fail_after_fallback"] = heartbeats.fallback
        if memberlist.lag.is_late:
            stats["holding_back"] = "true"
        return stats

    def measure(self) -> None:
        """Sample the lengths of the queues, and log what they dropped."""
        outbox = self._memberlist.outbox
        for kind, name, queue in (
            ("Intent", "serf.queue.Intent", outbox.topics[OutboxTopic.INTENT]),
            ("Event", "serf.queue.Event", outbox.topics[OutboxTopic.EVENT]),
            ("Query", "serf.queue.Query", outbox.topics[OutboxTopic.QUERY]),
            ("Membership", "memberlist.queue.broadcasts", outbox.rumours),
        ):
            self._context.metrics.sample(name, len(queue))
            # While no other member is there, the messages simply wait.
            if len(queue) >= QUEUE_DEPTH_WARNING and self._memberlist.table.anyone_else:
                self._context.log.warning("%s queue depth: %d", kind, len(queue))
            lost = queue.dropped - self._drops_logged[kind]
            if lost:
                self._drops_logged[kind] += lost
                self._context.metrics.count("serf.queue.dropped", lost)
                self._context.log.warning(
                    "%s queue dropped %d messages: too many waited, or they were too long for a "
                    "packet",
                    kind,
                    lost,
                )
        self._memberlist.measure()

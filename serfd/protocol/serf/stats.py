"""What a node reports about itself: `stats`, and samples of its queues (spec/serf 16, 17)."""

from collections import Counter
from dataclasses import KW_ONLY, dataclass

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


@dataclass(eq=False, repr=False)
class Stats:
    """Reads the other components; changes nothing."""

    context: Context
    members: Members
    memberlist: FullMemberlist
    _: KW_ONLY
    membership: Membership
    events: EventReceiver
    queries: QueryReceiver
    round_trips: RoundTrips | None
    other_keys: OtherKeys
    keyring: Keyring

    def __post_init__(self) -> None:
        self._drops_logged: Counter[str] = Counter()
        """By queue, the number of dropped messages that has been logged."""

    def report(self, trust: Trust, *, is_isolated: bool) -> dict[str, str]:
        """Return figures under Serf's names, and some more (spec/serf 17)."""
        memberlist = self.memberlist
        outbox = memberlist.outbox
        stats = {
            "members": str(len(self.members)),
            "failed": str(len(self.members.failed)),
            "left": str(len(self.members.left)),
            "health_score": str(memberlist.health_score),
            "member_time": str(self.membership.clock.time),
            "event_time": str(self.events.clock.time),
            "query_time": str(self.queries.clock.time),
            "intent_queue": str(len(outbox.topics[OutboxTopic.INTENT])),
            "event_queue": str(outbox.events_waiting),
            "query_queue": str(len(outbox.topics[OutboxTopic.QUERY])),
            "gossip_queue": str(len(outbox.rumours)),
            "dropped_broadcasts": str(outbox.dropped),
            "dropped_input": str(memberlist.symptoms.dropped),
            "oversized_packets": str(memberlist.sender.oversized),
            "undecryptable_streams": str(self.other_keys.streams),
            "encrypted": "true" if self.keyring.keys else "false",
            "isolated": "true" if is_isolated else "false",
            "trust": trust.value,
        }
        if self.round_trips is not None:
            stats["coordinate_resets"] = str(self.round_trips.coordinates.resets)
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
        outbox = self.memberlist.outbox
        for kind, name, queue in (
            ("Intent", "serf.queue.Intent", outbox.topics[OutboxTopic.INTENT]),
            ("Event", "serf.queue.Event", outbox.topics[OutboxTopic.EVENT]),
            ("Query", "serf.queue.Query", outbox.topics[OutboxTopic.QUERY]),
            ("Membership", "memberlist.queue.broadcasts", outbox.rumours),
        ):
            self.context.metrics.sample(name, len(queue))
            # While no other member is there, the messages simply wait.
            if len(queue) >= QUEUE_DEPTH_WARNING and self.memberlist.table.anyone_else:
                self.context.log.warning("%s queue depth: %d", kind, len(queue))
            lost = queue.dropped - self._drops_logged[kind]
            if lost:
                self._drops_logged[kind] += lost
                self.context.metrics.count("serf.queue.dropped", lost)
                self.context.log.warning(
                    "%s queue dropped %d messages: too many waited, or they were too long for a "
                    "packet",
                    kind,
                    lost,
                )
        self.memberlist.measure()

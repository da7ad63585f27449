"""What a node reports about itself: `stats`, and samples of its queues (spec/serf 16, 17)."""

from collections import Counter

from serfd.protocol.context import Context
from serfd.protocol.gossip.outbox import OutboxTopic
from serfd.protocol.serf.serf_layer import SerfLayer

QUEUE_DEPTH_WARNING = 128
"""With this many messages in a queue, a warning is logged."""


class Stats:
    """Reads the components of a node; changes nothing."""

    def __init__(self, context: Context, layer: SerfLayer) -> None:
        self._context = context
        self._layer = layer
        self._drops_logged: Counter[str] = Counter()
        """By queue, the number of dropped messages that has been logged."""

    def report(self) -> dict[str, str]:
        """Return figures under Serf's names, and some more (spec/serf 17)."""
        layer = self._layer
        memberlist = layer.memberlist
        outbox = memberlist.outbox
        stats = {
            "members": str(len(layer.members)),
            "failed": str(len(layer.members.failed)),
            "left": str(len(layer.members.left)),
            "health_score": str(memberlist.health_score),
            "member_time": str(layer.membership.clock.time),
            "event_time": str(layer.event_receiver.clock.time),
            "query_time": str(layer.query_receiver.clock.time),
            "intent_queue": str(len(outbox.topics[OutboxTopic.INTENT])),
            "event_queue": str(outbox.events_waiting),
            "query_queue": str(len(outbox.topics[OutboxTopic.QUERY])),
            "gossip_queue": str(len(outbox.rumours)),
            "dropped_broadcasts": str(outbox.dropped),
            "dropped_input": str(memberlist.symptoms.dropped),
            "oversized_packets": str(memberlist.sender.oversized),
            "undecryptable_streams": str(layer.other_keys.streams),
            "encrypted": "true" if layer.keyring_queries.keyring.keys else "false",
            "isolated": "true" if layer.trust_rule.is_isolated else "false",
            "trust": layer.trust_rule.trust.value,
        }
        if layer.round_trips is not None:
            stats["coordinate_resets"] = str(layer.round_trips.coordinates.resets)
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
        memberlist = self._layer.memberlist
        outbox = memberlist.outbox
        for kind, name, queue in (
            ("Intent", "serf.queue.Intent", outbox.topics[OutboxTopic.INTENT]),
            ("Event", "serf.queue.Event", outbox.topics[OutboxTopic.EVENT]),
            ("Query", "serf.queue.Query", outbox.topics[OutboxTopic.QUERY]),
            ("Membership", "memberlist.queue.broadcasts", outbox.rumours),
        ):
            self._context.metrics.sample(name, len(queue))
            # While no other member is there, the messages simply wait.
            if len(queue) >= QUEUE_DEPTH_WARNING and memberlist.table.anyone_else:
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
        memberlist.measure()

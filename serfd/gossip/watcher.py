"""`fail_after` on a watcher: when heartbeats stop, it pings, asks the other watchers, and decides.

Times are shares of the member's `fail_after`, counted from its last heartbeat:

    0.28   the next heartbeat is due
    0.32   pings begin, one every 0.04
    0.60   each ping comes with an inquiry to the other watchers
    0.88   the verdict, as an ordinary dead message

So a member survives a pause of 0.5. Prompt answers to the inquiries show that two watchers were
running, heard and hearing while their pings went unanswered.
"""

import math
from collections import deque

from serfd.bounded import BoundedMap
from serfd.config.settings import FAIL_AFTER_MAX, FAIL_AFTER_MIN
from serfd.gossip.acks import AwaitedAcks
from serfd.gossip.deadlines import GossipContext, MonitorDue
from serfd.gossip.member_table import MemberTable
from serfd.gossip.peer import Peer, State
from serfd.gossip.prober import Prober
from serfd.gossip.rumours import Rumours
from serfd.wire.swim_messages import Ack, Dead
from serfd.wire.watch_messages import Heartbeat, Inquiry, Offer, Silence

OVERDUE = 0.32
PING_INTERVAL = 0.04
INQUIRY_AFTER = 0.27
VERDICT_AFTER = 0.55
"""These two count from the first ping."""
STALL = 0.2
"""A watcher whose timer is this late starts again."""
GIVE_UP = 3.0
"""Without heartbeats for this long, the member is left to ordinary detection."""
INQUIRIES_OPEN = 4
"""Answers count only for this many of the latest inquiries."""
ANSWERS_MIN = 3
"""Inquiries that must be answered. After only one, the network may have come back this moment."""
WATCHED_MAX = 16
"""Members that one node watches."""
FLAPS, FLAP_TIME = 3, 600.0
"""A member that has failed this often within that many seconds is not watched."""
FLAPPING_MAX = 1024
"""Members whose failures are remembered."""


class _Monitor:
    """What a watcher knows about the silence of one member."""

    def __init__(self, peer: Peer, fail_after: float, others: list[Peer], now: float) -> None:
        self.peer = peer
        self.fail_after = fail_after
        self.others = others
        self.ends_at = now + GIVE_UP * fail_after
        self.due = now
        self.seq: int | None = None
        """The number of all pings since the last heartbeat."""
        self.inquiries: deque[int] = deque(maxlen=INQUIRIES_OPEN)
        self.reset()

    def reset(self) -> None:
        """Discard the evidence against the member."""
        self.pinged_since = math.inf
        self.others_since = -math.inf
        """Since when all other watchers that answer have been pinging in vain."""
        self.answered: set[int] = set()
        self.inquiries.clear()


class Watcher:
    """Watches the members that send this node heartbeats."""

    def __init__(
        self,
        context: GossipContext,
        table: MemberTable,
        *,
        acks: AwaitedAcks,
        prober: Prober,
        rumours: Rumours,
    ) -> None:
        self._context = context
        self._table = table
        self._acks = acks
        self._prober = prober
        self._rumours = rumours
        self._monitors: BoundedMap[str, _Monitor] = context.sizes.mapping(
            "watched members", WATCHED_MAX
        )
        self._pings = acks.open_pings("pinged watched members", WATCHED_MAX, self._acked)
        self._failures: BoundedMap[str, list[float]] = context.sizes.mapping(
            "members that may be flapping", FLAPPING_MAX
        )

    def member_failed(self, name: str) -> None:
        """Count a failure here, because a member that keeps crashing cannot count its own."""
        failures = [*self._failures.get(name, ()), self._context.time.now]
        self._failures.renew(name, failures[-FLAPS:])

    def heartbeat(self, peer: Peer, beat: Heartbeat) -> None:
        """A member is alive, and says whether and how it wants to be watched."""
        self._end(peer.name)
        if peer.state is State.DEAD:
            self._prober.ping_suspect(self._acks.new_seq(), peer)  # so that it refutes
        if not peer.is_present or self._monitors.is_full:
            return
        now, failures = self._context.time.now, self._failures.get(peer.name, [])
        flapping = max(0.0, failures[0] + FLAP_TIME - now) if len(failures) == FLAPS else 0.0
        if beat.wants_offer or (flapping and beat.fail_after_ms):
            self._prober.send_watch(Offer(math.ceil(1000 * flapping)), peer)
        named = map(self._table.get, (beat.second, beat.third))
        others = [other for other in named if other is not None and other is not self._table.local]
        fail_after = beat.fail_after_ms / 1000
        if others and not flapping and FAIL_AFTER_MIN <= fail_after <= FAIL_AFTER_MAX:
            self._monitors[peer.name] = monitor = _Monitor(peer, fail_after, others, now)
            self._wait(monitor, OVERDUE)

    def due(self, name: str) -> None:
        """A member is still silent."""
        monitor, now, prober = self._monitors[name], self._context.time.now, self._prober
        if not monitor.peer.is_present or now > monitor.ends_at:
            self._end(name)
            return
        self._notice_stall(monitor)
        monitor.pinged_since = min(monitor.pinged_since, now)
        if monitor.seq is None:
            monitor.seq = self._pings.open(monitor)
        prober.ping(monitor.seq, name, monitor.peer.address)
        if now - monitor.pinged_since >= INQUIRY_AFTER * monitor.fail_after:
            monitor.inquiries.append(seq := self._acks.new_seq())
            for other in monitor.others:
                prober.send_watch(Inquiry(name), other, seq)
        self._wait(monitor, PING_INTERVAL)

    def inquired(self, other: Peer, seq: int, name: str) -> None:
        """Another watcher asks for how long a member has been silent here."""
        if (monitor := self._monitors.get(name)) is not None:
            self._notice_stall(monitor)
            silent = max(0.0, self._context.time.now - monitor.pinged_since)
            self._prober.send_watch(Silence(name, int(1000 * silent)), other, seq)

    def answered(self, other: Peer, seq: int, silence: Silence) -> None:
        """Another watcher has answered: declare the member failed if both have waited enough."""
        monitor, now = self._monitors.get(silence.node), self._context.time.now
        if monitor is None or other not in monitor.others or not monitor.peer.is_present:
            return
        self._notice_stall(monitor)
        if seq not in monitor.inquiries:
            return
        self._prober.answered(other)
        monitor.answered.add(seq)
        monitor.others_since = max(monitor.others_since, now - silence.silent_ms / 1000)
        silent = now - max(monitor.pinged_since, monitor.others_since)
        if silent >= VERDICT_AFTER * monitor.fail_after and len(monitor.answered) >= ANSWERS_MIN:
            peer, local = monitor.peer, self._table.local
            self._context.log.info(
                "Marking %s as failed, fail_after reached (%s agrees)", peer.name, other.name
            )
            self._end(peer.name)
            verdict = Dead(peer.incarnation, peer.name, local.name)
            self._rumours.dead(verdict, local.address, (local.name, other.name))

    def _acked(self, monitor: _Monitor, _: Ack) -> None:
        monitor.reset()
        self._wait(monitor, OVERDUE)

    def _notice_stall(self, monitor: _Monitor) -> None:
        if self._context.time.now > monitor.due + STALL * monitor.fail_after:
            monitor.reset()

    def _wait(self, monitor: _Monitor, share: float) -> None:
        monitor.due = self._context.time.now + share * monitor.fail_after
        self._context.timers.set(MonitorDue(monitor.peer.name), monitor.due)

    def _end(self, name: str) -> None:
        if (monitor := self._monitors.pop(name, None)) is not None:
            self._pings.close(monitor.seq)
        self._context.timers.cancel(MonitorDue(name))

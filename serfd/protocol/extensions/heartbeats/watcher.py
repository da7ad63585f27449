"""`Watcher`: how this node monitors other members that have set `fail_after`.

When a monitored member falls silent, this node pings it, asks other nodes whether they hear it, and
declares it failed if they do not. The module `monitor` has the timetable and weighs the evidence.
"""

import math
from dataclasses import KW_ONLY, dataclass

from serfd.base.bounded import BoundedMap
from serfd.config.settings import FAIL_AFTER_MAX, FAIL_AFTER_MIN
from serfd.protocol.context import Context
from serfd.protocol.extensions.heartbeats.headcount import Headcount
from serfd.protocol.extensions.heartbeats.losses import Losses
from serfd.protocol.extensions.heartbeats.monitor import (
    GIVE_UP,
    HEADCOUNT_AFTER,
    INQUIRY_AFTER,
    OVERDUE,
    PING_INTERVAL,
    REMINDER_INTERVAL,
    STALL,
    VERDICT_AFTER,
    Evidence,
    Monitor,
    MonitorRole,
)
from serfd.protocol.extensions.heartbeats.recap import Recap
from serfd.protocol.extensions.heartbeats.watch_sender import WatchSender
from serfd.protocol.gossip.acks import AwaitedAcks
from serfd.protocol.gossip.lifeguard import Lag
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.peer import Peer, State
from serfd.protocol.gossip.prober import Prober
from serfd.protocol.gossip.rumours import Rumours
from serfd.protocol.gossip.sender import Sender
from serfd.protocol.wire.swim_messages import Ack, Dead
from serfd.protocol.wire.watch_messages import Heartbeat, Inquiry, Offer, Silence

WATCHED_MAX = 16
"""The most members whose heartbeats this node watches at a time."""
RESERVED_MAX = 64
"""The most members for which this node is a reserve at a time."""
DEPUTIZED_MAX = 32
"""The most members for which this node is a deputy at a time."""
RESERVE_TIME = 3.4 * REMINDER_INTERVAL
"""How long a reserve stays after the member's last reminder, in multiples of `fail_after`.

The member sends three further reminders in that time, so two of them may be lost.
"""
RESPONDENTS = 2
"""How many other nodes should answer when this node asks whether they hear a silent member. If too
few of the member's watchers answer, other nodes are asked as deputies."""

_LIMITS = {
    MonitorRole.WATCHER: WATCHED_MAX,
    MonitorRole.RESERVE: RESERVED_MAX,
    MonitorRole.DEPUTY: DEPUTIZED_MAX,
}


@dataclass(eq=False, repr=False)
class Watcher:
    """Monitors members that have set `fail_after`, and declares those failed that fall silent."""

    context: Context
    table: MemberTable
    _: KW_ONLY
    acks: AwaitedAcks
    prober: Prober
    sender: Sender
    rumours: Rumours
    losses: Losses
    recap: Recap
    lag: Lag
    zone: str

    def __post_init__(self) -> None:
        self._watch_sender = WatchSender(self.sender, self.table.local.name)
        limit = sum(_LIMITS.values())
        self._monitors: BoundedMap[str, Monitor] = self.context.sizes.mapping(
            "watched members", limit
        )
        self._pings = self.acks.open_pings("pinged watched members", limit, self._acked)
        self._headcount = Headcount(self.context, self.table, acks=self.acks, prober=self.prober)

    # What this node learns of members.

    def member_failed(self, name: str) -> None:
        """Note that a member has been declared failed, whether by this node or by another."""
        self.losses.failed(name)
        peer = self.table.get(name)
        # A node that monitors nobody takes no part in waves, nor in repeating their verdicts.
        if peer is not None and self._monitors:
            self.recap.add(peer, is_wave=self._notice_wave(peer))

    def member_suspected(self, name: str) -> None:
        """Note that a member is suspected, which may be the beginning of a wave of failures."""
        peer = self.table.get(name)
        if peer is not None and peer.state is State.SUSPECT and self._monitors:
            self._notice_wave(peer)

    def heartbeat(self, peer: Peer, beat: Heartbeat) -> None:
        """Begin, renew or end the monitoring of a member, as its heartbeat asks."""
        monitor = self._monitors.get(peer.name)
        if monitor is not None and monitor.is_repeated(peer, beat):
            self._await_heartbeat(monitor)
            return
        # Any other heartbeat replaces what this node knew. An invitation or a farewell has no
        # `fail_after` (0), so it ends the monitoring here and begins none below.
        self._end_monitoring(peer.name)
        if peer.state is State.DEAD:
            self.prober.ping_suspect(self.acks.new_seq(), peer)  # so that it refutes
        role = MonitorRole.RESERVE if beat.reserve_ms else MonitorRole.WATCHER
        # No offer is sent, so the member drops this node after a few requests for one.
        if not peer.is_present or not self._has_room(role):
            return
        fail_after = (beat.reserve_ms or beat.fail_after_ms) / 1000
        flapping_for = self.losses.flapping_for(peer.name)
        # A flapping member gets an offer that refuses it, even unasked if it relies on this node.
        if beat.wants_offer or (flapping_for and fail_after):
            offer = Offer(math.ceil(1000 * flapping_for), zone=self.zone)
            self._watch_sender.send(offer, peer)
        if not flapping_for and FAIL_AFTER_MIN <= fail_after <= FAIL_AFTER_MAX:
            self._begin_monitoring(Monitor(peer, role, fail_after), beat)

    def _due(self, name: str) -> None:
        """Ping the member whose timer has fired, unless it is gone or was pinged for too long.

        A node that is short of CPU time sends neither pings nor inquiries until it has caught up.
        """
        monitor = self._monitors[name]
        now = self.context.now
        if not monitor.peer.is_present or now > monitor.pings_until:
            self._stop_pinging(monitor)
            return
        pause = self.lag.stretch(0.0)
        if pause > STALL * monitor.fail_after:
            # `monitor.timer_due` stays, so that the pause counts as a stall and ends the evidence.
            monitor.pings_until += pause
            self.context.call_later(pause, self._due, monitor.peer.name)
            return
        monitor.evidence = evidence = monitor.current_evidence(now) or Evidence(now)
        if monitor.ping_seq is None:
            monitor.ping_seq = self._pings.open(monitor)
        self.prober.ping(monitor.ping_seq, name, monitor.peer.address)
        evidence.pings += 1
        if monitor.may_accuse:
            self._inquire(monitor, evidence)
        self._set_timer(monitor, now + PING_INTERVAL * monitor.fail_after)

    # What nodes ask each other.

    def inquired(self, other: Peer, seq: int, inquiry: Inquiry) -> None:
        """Tell another node for how long a member has not answered this node's pings.

        If this node does not monitor that member yet, it becomes a deputy and begins to ping it.
        """
        now = self.context.now
        fail_after = inquiry.fail_after_ms / 1000
        monitor = self._monitors.get(inquiry.node)
        peer = self.table.get(inquiry.node)
        if peer is None or peer is self.table.local or not peer.is_present:
            return
        if monitor is None:
            if not (
                FAIL_AFTER_MIN <= fail_after <= FAIL_AFTER_MAX
                and self._has_room(MonitorRole.DEPUTY)
            ):
                return
            self._monitors[peer.name] = monitor = Monitor(peer, MonitorRole.DEPUTY, fail_after)
        # A watcher pings by its own timetable. The others start now, or, if the member has just
        # acked, after the time that a watcher would wait.
        if monitor.role is not MonitorRole.WATCHER:
            self._ping_from(monitor, max(now, monitor.heard_at + OVERDUE * monitor.fail_after))
        self._watch_sender.send(monitor.silence(now), other, seq)

    def answered(self, other: Peer, seq: int, silence: Silence) -> None:
        """Take another node's answer to an inquiry about a silent member.

        The member is declared failed once both nodes have pinged it in vain for long enough.
        """
        monitor = self._monitors.get(silence.node)
        now = self.context.now
        if monitor is None or not monitor.peer.is_present:
            return
        evidence = monitor.current_evidence(now)
        # The member was heard or this node has stalled since the inquiry, or the answer is too
        # slow.
        if evidence is None or seq not in evidence.inquiry_seqs:
            return
        self.prober.answered(other)
        if evidence.add(other, seq, silence, now) < VERDICT_AFTER * monitor.fail_after:
            return
        # The two nodes may be cut off together. That is ruled out if all the member's other
        # watchers answer, or enough random members do. Otherwise the pings go on.
        if monitor.hears_all_watchers(evidence) or self._headcount.is_enough(since=evidence.since):
            peer = monitor.peer
            local = self.table.local
            self.context.log.member(
                "failed",
                "Marking %s as failed, fail_after reached (%s agrees)",
                peer.name,
                other.name,
            )
            self._stop_pinging(monitor)
            verdict = Dead(peer.incarnation, peer.name, local.name)
            self.rumours.dead(verdict, local.address, (local.name, other.name))

    # Steps.

    def _notice_wave(self, lost: Peer) -> bool:
        """Return whether the loss of this member is part of a wave of failures.

        In a wave, a member may die together with all its watchers. So this node then pings the
        members whose reserve it is: each at most once in its `fail_after`.
        """
        if not self.losses.lost(lost):
            return False
        now = self.context.now
        reserve = MonitorRole.RESERVE
        for monitor in self._monitors.values():
            if not monitor.may_accuse and monitor.role is reserve and monitor.peer.is_present:
                self._ping_from(monitor, max(now, monitor.heard_at + monitor.fail_after))
                monitor.may_accuse = True
        return True

    def _has_room(self, role: MonitorRole) -> bool:
        # A shortcut, which saves counting by role.
        if len(self._monitors) < _LIMITS[role]:
            return True
        return sum(monitor.role is role for monitor in self._monitors.values()) < _LIMITS[role]

    def _begin_monitoring(self, monitor: Monitor, beat: Heartbeat) -> None:
        """Start to monitor a member: as a reserve, or as a watcher if it knows another watcher."""
        if monitor.role is MonitorRole.RESERVE:
            self._monitors[monitor.peer.name] = monitor
            monitor.kept_until = self.context.now + RESERVE_TIME * monitor.fail_after
            self._stop_pinging(monitor)
            return
        names = [name for name in (beat.second, beat.third) if name]
        named = map(self.table.get, names)
        monitor.other_watchers = [peer for peer in named if peer and peer is not self.table.local]
        # A verdict needs a second node, so without a known colleague nothing is monitored.
        if monitor.other_watchers:
            self._monitors[monitor.peer.name] = monitor
            # Copies of a kept heartbeat skip `heartbeat`'s work. So it is not kept if a copy would
            # need an offer, or names a watcher that this node may get to know later.
            if not beat.wants_offer and len(monitor.other_watchers) == len(names):
                monitor.beat = beat  # A copy of it will change nothing but the time.
            self._await_heartbeat(monitor)

    def _await_heartbeat(self, monitor: Monitor) -> None:
        monitor.heard_at = now = self.context.now
        monitor.pings_until = now + GIVE_UP * monitor.fail_after
        self._set_timer(monitor, now + OVERDUE * monitor.fail_after)

    def _ping_from(self, monitor: Monitor, at: float) -> None:
        """Ping the monitored member from the time `at` until it answers, as a reserve or deputy."""
        monitor.pings_until = at + GIVE_UP * monitor.fail_after
        # With evidence, the pings are running already. An earlier timer is not postponed.
        if monitor.evidence is None and at < monitor.timer_due:
            self._set_timer(monitor, at)

    def _inquire(self, monitor: Monitor, evidence: Evidence) -> None:
        """Ask other nodes whether they hear the silent member, if an inquiry is due."""
        silent = (self.context.now - evidence.since) / monitor.fail_after
        asked = dict.fromkeys(monitor.other_watchers)
        seq = self.acks.new_seq()
        if silent >= INQUIRY_AFTER:
            evidence.inquiry_seqs.append(seq)
        # One early inquiry goes out with the second ping. Its answers do not count: it only makes
        # the third watcher, which gets no heartbeats, begin to ping.
        elif evidence.pings != 2:
            return
        # A watcher does not answer, or this node is a reserve and knows none. Other nodes must
        # confirm the silence then: those that have answered so far, and new deputies.
        if silent >= HEADCOUNT_AFTER and not monitor.hears_all_watchers(evidence):
            self._headcount.take(since=evidence.since, again_after=monitor.fail_after)
            asked |= evidence.respondents
            asked |= dict.fromkeys(self._further_deputies(monitor, evidence))
        inquiry = Inquiry(monitor.peer.name, round(1000 * monitor.fail_after))
        for other in asked:
            self._watch_sender.send(inquiry, other, seq)

    def _further_deputies(self, monitor: Monitor, evidence: Evidence) -> list[Peer]:
        """Pick more nodes to ask about a silent member, among those that answered the headcount.

        They are drawn anew each time, because Serf never answers an inquiry.
        """
        if not self._headcount.is_enough(since=evidence.since):
            return []
        others = [
            peer
            for peer in self._headcount.answered
            if peer is not monitor.peer and peer not in evidence.respondents
        ]
        missing = max(0, RESPONDENTS - len(evidence.respondents))
        return self.context.rng.sample(others, min(missing, len(others)))

    def _acked(self, monitor: Monitor, _: Ack) -> None:
        monitor.heard_at = now = self.context.now
        # The member lives, but its heartbeats are missing, so a watcher pings again later. The ack
        # does not extend `pings_until`: without heartbeats, the monitoring ends in time.
        if monitor.role is MonitorRole.WATCHER:
            monitor.evidence = None
            self._set_timer(monitor, now + OVERDUE * monitor.fail_after)
        else:
            # Remember the ack for a while, to object if another node calls the member silent.
            monitor.kept_until = max(monitor.kept_until, now + monitor.fail_after)
            self._stop_pinging(monitor)

    def _stop_pinging(self, monitor: Monitor) -> None:
        """Stop pinging the member, and forget it as soon as `monitor.kept_until` has passed."""
        # A watcher's `kept_until` is -inf, so it forgets the member at once.
        if self.context.now >= monitor.kept_until:
            self._end_monitoring(monitor.peer.name)
            return
        self._pings.close(monitor.ping_seq)
        monitor.ping_seq = None
        monitor.evidence = None
        monitor.may_accuse = False
        monitor.pings_until = -math.inf
        self._set_timer(monitor, monitor.kept_until)

    def _set_timer(self, monitor: Monitor, due: float) -> None:
        monitor.timer_due = due
        self.context.timers.call_at(due, self._due, monitor.peer.name)

    def _end_monitoring(self, name: str) -> None:
        if (monitor := self._monitors.pop(name, None)) is not None:
            self._pings.close(monitor.ping_seq)
            self.context.timers.cancel_call(self._due, monitor.peer.name)

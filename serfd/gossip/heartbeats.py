"""`fail_after` on the member that has it: it finds watchers and sends them heartbeats.

The member chooses, so nobody has to agree on a list, and nodes that cannot watch are never chosen.
Heartbeats cost half the packets of pings with acks; `watcher` has the other side.
"""

import math

from serfd.gossip.deadlines import Due, GossipContext
from serfd.gossip.member_table import MemberTable
from serfd.gossip.peer import Peer
from serfd.gossip.prober import Prober
from serfd.gossip.watcher import FLAP_TIME
from serfd.limits import Backoff
from serfd.wire.watch_messages import Heartbeat, Offer

WATCHERS = 3
WATCHERS_MIN = 2
"""With fewer, there is no early verdict."""
INTERVAL = 0.28
"""Share of `fail_after` between two heartbeats."""
OFFER_BEATS = 10
"""Heartbeats after which a watcher must renew its offer; after twice as many it is replaced."""
INVITED = 8
"""Members that are invited at a time."""
INVITATION_BEATS = Backoff(first=1, longest=32)
"""Heartbeats between two invitations, while nobody accepts."""
FAREWELLS = 3
"""Copies of the last message to each watcher, which cannot be repeated later."""


class Heartbeats:
    """This node's watchers."""

    def __init__(
        self,
        context: GossipContext,
        table: MemberTable,
        prober: Prober,
    ) -> None:
        self._context = context
        self._table = table
        self._prober = prober
        self.fail_after = 0.0
        self.watchers: dict[Peer, int] = {}
        """Each with the number of heartbeats since its last offer."""
        self._invited: list[Peer] = []
        self._invite_in = 0
        self._invitations = 0
        """Invitations since a member last accepted."""
        self._present = 0
        self._flapping_until = -math.inf
        self._logged = ""

    def start(self, fail_after: float) -> None:
        """Have this node declared failed within that many seconds of silence."""
        self.fail_after = fail_after
        self._logged = self.fallback
        self._context.timers.set(Due.HEARTBEAT, self._context.time.now)

    def stop(self) -> None:
        """This process ends on purpose, so its silence will not be a failure."""
        self._context.timers.cancel(Due.HEARTBEAT)
        self._dismiss()

    @property
    def is_flapping(self) -> bool:
        """Whether watchers refuse this node because it fails too often."""
        return self._context.time.now < self._flapping_until

    @property
    def fallback(self) -> str:
        """Why ordinary detection applies instead; empty if `fail_after` is in effect."""
        if self.is_flapping:
            return "this node keeps failing and coming back"
        return "too few watchers" if len(self.watchers) < WATCHERS_MIN else ""

    def due(self) -> None:
        """Send the heartbeats, and replace watchers that are gone."""
        self._context.timers.set(Due.HEARTBEAT, self._context.time.now + INTERVAL * self.fail_after)
        self.watchers = {
            peer: beats + 1
            for peer, beats in self.watchers.items()
            if peer.is_present and beats < 2 * OFFER_BEATS
        }
        self._send_heartbeats()
        if len(self.watchers) < WATCHERS and not self.is_flapping:
            self._invite()
        if self.fallback != self._logged:
            self._logged = self.fallback
            if self._logged:
                self._context.log.warning("fail_after is not in effect: %s", self._logged)
            else:
                self._context.log.info("fail_after is in effect")

    def offered(self, peer: Peer, offer: Offer) -> None:
        """A member is able to watch this node."""
        if peer not in self.watchers and peer not in self._invited:
            return
        if offer.flapping_ms:
            self._flapping_until = self._context.time.now + min(offer.flapping_ms / 1000, FLAP_TIME)
            self._dismiss()
        elif peer in self.watchers:
            self.watchers[peer] = 0
        elif len(self.watchers) < WATCHERS:
            self.watchers[peer] = 0
            self._invite_in, self._invitations = 1, 0
            if len(self.watchers) == WATCHERS_MIN:  # only a heartbeat makes them begin
                self._send_heartbeats()

    def _send_heartbeats(self) -> None:
        for peer, beats in self.watchers.items():
            others = [other.name for other in self.watchers if other is not peer]
            beat = Heartbeat(round(1000 * self.fail_after), beats >= OFFER_BEATS, *others)
            self._prober.send_watch(beat, peer)

    def _invite(self) -> None:
        self._invite_in -= 1
        if self._invite_in > 0 and self._table.present == self._present:
            return
        self._present = self._table.present
        chosen = self._table.choose_alive(INVITED, self._context.rng)
        self._invited = [peer for peer in chosen if peer not in self.watchers]
        self._context.rng.shuffle(self._invited)
        if not self._invitations:
            # Those on this node's machine would die with it, so the others are tried first.
            elsewhere = [peer for peer in self._invited if peer.addr != self._table.local.addr]
            self._invited = elsewhere or self._invited
        for peer in self._invited:
            self._prober.send_watch(Heartbeat(0, wants_offer=True), peer)
        if self._invited:
            self._invitations += 1
            self._invite_in = int(INVITATION_BEATS.pause(self._invitations))

    def _dismiss(self) -> None:
        for peer in list(self.watchers) * FAREWELLS:
            self._prober.send_watch(Heartbeat(0, wants_offer=False), peer)
        self.watchers, self._invited = {}, []

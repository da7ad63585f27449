"""Disputes: one node lists a member as alive, another knows of its end. The member is asked.

Say n5 sleeps, n3 crashes, and a minute later n5 wakes up and exchanges state with n1. Incarnations
cannot tell who is right, because n3 might have restarted and begun again at 1. So both nodes ping
n3: n1 lists it again only if it answers, and n5 drops it if it does not (spec/membership 1).
"""

from collections import deque
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import NamedTuple

from serfd.base.bounded import BoundedMap
from serfd.config.settings import GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.acks import AwaitedAcks
from serfd.protocol.gossip.exchange import StreamTest
from serfd.protocol.gossip.exchanges import Exchanges
from serfd.protocol.gossip.lifeguard import Lag
from serfd.protocol.gossip.pacing import MEASURED_MAX, Pacing
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.gossip.prober import TCP_PING_PROTOCOL, Prober
from serfd.protocol.wire.swim_messages import Ack

DISPUTES_MAX = 8192
"""Disputes about whether a member is alive; further ones wait for the next state exchange."""
PINGED_MAX = 64
"""Of these, the ones whose members are being pinged; the others wait."""
STREAMS_MAX = 16
"""Of these, the ones whose members are also being pinged over TCP."""
ROUNDS_PER_INTERVAL = 4
"""Rounds of pings in one probe interval."""
DIRECT_ROUNDS = 2
"""Rounds after which other members are asked to ping too, and TCP is tried."""
ROUNDS = 5
"""Rounds after which a member counts as silent, unless its round trip is known to be longer."""
LATE_MAX = 4 * PINGED_MAX
"""Disputes whose members were silent, and whose late answers would still count."""


class _Key(NamedTuple):
    """What a dispute is about: a member at an address, and whether this node lists it as alive."""

    name: str
    address: Address
    is_present: bool


@dataclass(eq=False, repr=False)
class Dispute:
    """The question whether one member answers at one address."""

    peer: Peer
    over: Callable[[Dispute], None]
    """Is called at the end, and again if the member's answer comes after that."""
    is_thorough: bool
    """Whether more than direct pings are tried."""
    seq: int = 0
    began_at: float = 0.0
    rounds: int = 0
    is_over: bool = False
    has_answered: bool = False
    wants_stream: bool = False
    """Whether its ping over TCP is due, but too many streams were open."""
    is_nacked: bool = False
    """Whether another member has reported that it cannot reach this one either."""

    def __post_init__(self) -> None:
        self.address = self.peer.address
        self.key = _Key(self.peer.name, self.address, self.peer.is_present)


@dataclass(eq=False, repr=False)
class Disputes:
    """Pings the disputed members, a few at a time."""

    context: Context
    config: GossipConfig
    _: KW_ONLY
    acks: AwaitedAcks
    pacing: Pacing
    prober: Prober
    exchanges: Exchanges
    lag: Lag
    decided: Callable[[], None]
    """Is called after each dispute's own `over`."""

    def __post_init__(self) -> None:
        self._round_seconds = self.config.probe_interval / ROUNDS_PER_INTERVAL
        self._by_key: BoundedMap[_Key, Dispute] = self.context.sizes.mapping(
            "disputes", DISPUTES_MAX
        )
        self._waiting: deque[Dispute] = deque()
        self._pings = self.acks.open_pings("pinged disputed members", PINGED_MAX, self._acked)
        self._late_pings = self.acks.open_pings(
            "silent disputed members", LATE_MAX, self._acked_late
        )
        """The pings of disputes that ended in silence; an ack may still reverse the outcome."""
        self._open_streams = 0
        self.open_about_present = 0
        """How many of the disputed members this node lists as alive."""

    def add(self, dispute: Dispute) -> Dispute | None:
        """Return the dispute that is open for this question from now on; None: there is no room."""
        held = self._by_key.get(dispute.key)
        if held is not None:
            # The open dispute keeps its own `over`; that of the new one is never called.
            held.is_thorough |= dispute.is_thorough
            return held
        if self._by_key.is_full:
            return None
        self._by_key[dispute.key] = dispute
        self.open_about_present += dispute.key.is_present
        self._waiting.append(dispute)
        self._begin_next()
        return dispute

    def _round_due(self) -> None:
        """Ping the silent members again, or give them up."""
        for dispute in list(self._pings.subjects()):
            waited = self.context.now - dispute.began_at
            # After its last ping, a member on a slow link stays open until two of its round trips
            # have passed since the first.
            if dispute.rounds < ROUNDS:
                self._ping(dispute)
            elif waited >= 2 * self.pacing.round_trip(dispute.peer.name):
                self._end(dispute)
                # Its link may be slower than this node knows, so the same ping stays open.
                self._late_pings.open(dispute, MEASURED_MAX, seq=dispute.seq)
        self._set_timer()

    def nacked(self, seq: int) -> None:
        """A member reports that it could not reach the one that it was asked to ping."""
        if seq in self._pings:
            self._pings[seq].is_nacked = True

    def _begin_next(self) -> None:
        while self._waiting and len(self._pings) < PINGED_MAX:
            dispute = self._waiting.popleft()
            dispute.seq = self._pings.open(dispute)
            dispute.began_at = self.context.now
            self._ping(dispute)
        self._set_timer()

    def _set_timer(self) -> None:
        if not self._pings:
            self.context.timers.cancel_call(self._round_due)
        elif not self.context.timers.is_set(self._round_due):
            self.context.call_later(self.lag.stretch(self._round_seconds), self._round_due)

    def _ping(self, dispute: Dispute) -> None:
        peer = dispute.peer
        self.prober.ping(dispute.seq, peer.name, dispute.address)
        if dispute.is_thorough and dispute.rounds >= DIRECT_ROUNDS:
            # Others are asked in each round until one of them nacks. TCP is tried only once.
            if not dispute.is_nacked:
                self.prober.ping_through_others(dispute.seq, peer)
            if dispute.rounds == DIRECT_ROUNDS:
                self._ping_over_tcp(dispute)
        dispute.rounds += 1

    def _ping_over_tcp(self, dispute: Dispute) -> None:
        peer = dispute.peer
        if peer.protocol_max < TCP_PING_PROTOCOL:
            return
        dispute.wants_stream = self._open_streams >= STREAMS_MAX
        if dispute.wants_stream:
            return
        self._open_streams += 1
        ping = self.prober.ping_message(dispute.seq, peer.name)
        # The stream gets the time of the remaining rounds.
        timeout = (ROUNDS - DIRECT_ROUNDS) * self._round_seconds
        self.exchanges.test(
            dispute.address, StreamTest(ping, partial(self._stream_over, dispute)), timeout
        )

    def _stream_over(self, dispute: Dispute, outcome: Ack | str) -> None:
        self._open_streams -= 1
        # A string says why the stream has failed. That decides nothing: the rounds go on.
        if isinstance(outcome, Ack) and outcome.seq == dispute.seq and not dispute.is_over:
            self._acked(dispute, outcome)
            # Only UDP is blocked, so the members that have got no stream may well be alive too.
            for other in self._pings.subjects():
                if other.wants_stream:
                    self._ping_over_tcp(other)
                    break

    def _acked(self, dispute: Dispute, _: Ack) -> None:
        dispute.has_answered = True
        self._end(dispute)

    def _acked_late(self, dispute: Dispute, _: Ack) -> None:
        self._late_pings.close(dispute.seq)
        seconds = self.context.now - dispute.began_at
        # Open pings expire only when further ones are sent, so the age is checked here too.
        if seconds <= MEASURED_MAX:
            dispute.has_answered = True
            dispute.over(dispute)
            self.pacing.measured(dispute.peer.name, seconds)

    def _end(self, dispute: Dispute) -> None:
        dispute.is_over = True
        self._pings.close(dispute.seq)
        del self._by_key[dispute.key]
        self.open_about_present -= dispute.key.is_present
        self._begin_next()
        dispute.over(dispute)
        self.decided()

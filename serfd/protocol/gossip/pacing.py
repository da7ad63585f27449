"""`Pacing`: how long a request to a member may take, and how soon it is sent again.

Both follow the timing profile, such as `lan`, and the round trips that this node has measured.
Serf's network coordinates cannot serve here: they ignore an ack that is later than `probe_timeout`,
and follow a change only over minutes. docs/spec/questions.md has the rules.
"""

from serfd.base.bounded import BoundedMap
from serfd.config.settings import PROFILES, GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.gossip.lifeguard import Lag
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.wire.swim_messages import Ack

LAN_ANSWER_TIME: float = PROFILES["lan"].probe_timeout
"""Seconds in which a member on a LAN answers."""
MEASURED_MAX = 4.0
"""Seconds of the longest round trip that is measured. A later ack rather shows that one of the two
members was suspended."""
TIMED_MAX = 4096
"""Pings whose round trips are being measured; beyond that, the oldest is forgotten."""


class Pacing:
    """Measures round trips to members, also by acks that nobody waits for any longer."""

    def __init__(
        self, context: Context, config: GossipConfig, table: MemberTable, lag: Lag
    ) -> None:
        self._context = context
        self._config = config
        self._table = table
        self._lag = lag
        self._timed: BoundedMap[int, tuple[Peer, float, bool]] = context.sizes.mapping(
            "timed pings", TIMED_MAX
        )
        """By sequence number: to whom each ping was sent, when, and whether it is a probe."""
        self._last_probe_round_trip = 0.0
        """The least estimate for every member, because this node's own link may be slow, and some
        members are not probed for minutes."""
        self.allowance_max = max(config.probe_timeout, 2 * MEASURED_MAX) - LAN_ANSWER_TIME
        """The most seconds that `allowance` returns."""

    def allowance(self, name: str) -> float:
        """Return the seconds by which a request to a member may take longer than on a LAN."""
        return (
            max(LAN_ANSWER_TIME, self._config.probe_timeout, 2 * self.round_trip(name))
            - LAN_ANSWER_TIME
        )

    def pause(self, name: str, on_lan: float) -> float:
        """Return the seconds until a request is sent again, if a LAN would allow `on_lan`.

        A slow link gets at most four copies in a round trip. While this node is short of CPU time,
        `Lag.stretch` makes the pause longer still.
        """
        return self._lag.stretch(max(on_lan, self.round_trip(name) / 4))

    def round_trip(self, name: str) -> float:
        """Return the seconds that a round trip to a member is expected to take; 0 if unknown."""
        peer = self._table.get(name)
        if peer is self._table.local:
            return 0.0
        return max(
            peer.round_trip if peer and peer.is_present else 0.0, self._last_probe_round_trip
        )

    def ack_delay(self, peer: Peer | None) -> float:
        """Return the seconds of a member's round trip if that outlasts a probe; otherwise 0."""
        # While this node is short of CPU time, a long round trip may be its own doing.
        seconds = 0.0 if peer is None or self._lag.is_late else peer.round_trip
        return seconds if seconds > self._config.probe_interval else 0.0

    def sent(self, seq: int, peer: Peer, *, is_probe: bool = False) -> None:
        """Measure the round trip of a ping that its receiver acks at once."""
        now = self._context.now
        timed = self._timed
        while timed and next(iter(timed.values()))[1] < now - MEASURED_MAX:
            timed.popitem(last=False)
        timed[seq] = peer, now, is_probe

    def acked(self, ack: Ack) -> Peer | None:
        """An ack has arrived, in time or not. Return the member whose round trip it measures."""
        if (timed := self._timed.get(ack.seq)) is None:
            return None
        peer, sent_at, is_probe = timed
        seconds = self._context.now - sent_at
        config = self._config
        # Indirect pings begin after `probe_timeout`, and the member that relays an ack drops its
        # payload. Such an ack says nothing about the direct round trip.
        is_relayed = not ack.payload and config.probe_timeout <= seconds < config.probe_interval
        if seconds > MEASURED_MAX or is_relayed:
            return None
        del self._timed[ack.seq]
        self.measured(peer.name, seconds)
        if is_probe:
            self._last_probe_round_trip = seconds
        return peer

    def measured(self, name: str, seconds: float) -> None:
        """A round trip to a member has taken this long."""
        if (peer := self._table.get(name)) is not None:
            peer.round_trip = seconds
            peer.has_refuted = False

    def refuted(self, peer: Peer) -> None:
        """Note a member's refutation; after two without a measurement, assume a slow round trip.

        A member that keeps refuting suspicions is running, but its acks take longer than a probe.
        All members learn that by gossip, long before each has probed it. A single refutation proves
        nothing, because a restart causes one too.
        """
        if peer.has_refuted:
            peer.round_trip = max(peer.round_trip, min(self._config.probe_interval, MEASURED_MAX))
        peer.has_refuted = True

"""The prober: pings members in turn, answers pings, and pings on behalf of others.

SWIM section 3.1; Lifeguard section IV.A; spec/gossip 6.
"""

import math
from dataclasses import KW_ONLY, dataclass
from typing import Protocol

from serfd.base.limits import HostShares
from serfd.config.settings import GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.acks import AwaitedAcks
from serfd.protocol.gossip.delegate import Delegate
from serfd.protocol.gossip.lifeguard import Awareness, Lag
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.pacing import Pacing
from serfd.protocol.gossip.peer import ADDRESS_SIZES, Peer, State, socket_address
from serfd.protocol.gossip.probe import Probe, RelayedPing
from serfd.protocol.gossip.sender import Sender, takes_crc
from serfd.protocol.gossip.symptoms import DEAF_PROBES, Symptoms
from serfd.protocol.wire.swim_messages import Ack, Dead, IndirectPing, Nack, Ping, Suspect, encode

RELAYS_MAX = 1024
"""Pings on behalf of others that are open at the same time."""
RELAYS_SHARE = 256
"""Of these, the ones that one host may ask for."""
NACK_SHARE = 0.8
"""Share of the time between the direct ping's timeout and the end of a probe after which a nack is
sent. HashiCorp's Serf waits for the whole probe timeout, so with the usual settings its nacks come
just after the end, and a crash makes healthy nodes doubt their own health."""
SILENCE_INTERVALS = 3
"""Probe intervals without an answer after which a node assumes that it was not heard."""
TCP_PING_PROTOCOL = 3
"""The gossip protocol version from which a peer answers pings over TCP."""
NACK_PROTOCOL = 4
"""The gossip protocol version from which a peer sends nacks."""


class StreamPinger(Protocol):
    def ping_over_tcp(self, probe: Probe, ping: Ping) -> None:
        """Ping the probed member over TCP; sets `probe.reached_by_stream`."""


class ProbeListener(Protocol):
    """Acts on what probes find out."""

    def probe_due(self) -> None:
        """A probe interval has passed. This must call `Prober.probe_next`."""

    def probe_failed(self, accusation: Suspect) -> None:
        """The probed member has stayed silent."""

    def heard_again(self) -> None:
        """A member has answered after a long silence."""

    def suspect_reached(self, peer: Peer) -> None:
        """A suspect has answered, but only over TCP."""


@dataclass(eq=False, repr=False)
class Prober:
    """Probes one member at a time, and answers or relays the pings of others."""

    context: Context
    config: GossipConfig
    table: MemberTable
    _: KW_ONLY
    acks: AwaitedAcks
    pacing: Pacing
    sender: Sender
    streams: StreamPinger
    delegate: Delegate
    symptoms: Symptoms
    lag: Lag
    listener: ProbeListener

    def __post_init__(self) -> None:
        self._local = self.table.local
        self.awareness = Awareness(self.config.awareness_max_multiplier)
        self.acked_at = -math.inf
        """When a probe was last answered."""
        self.answered_at = self.context.now
        """When any member last answered this node in any way, if only with a nack."""
        self.last_packet_at = self.context.now
        self.ack_missed_at = -math.inf
        """When the direct ping of a probe last went unanswered."""
        self.last_answerer: Peer | None = None
        """The member that last acked a probe or a connectivity check."""
        self._probe: Probe | None = None
        self._is_next_due = False
        """Whether a probe interval has ended while a probe was still running."""
        self._probe_pings = self.acks.open_pings("probes", 1, self._probe_acked)
        self._relays = self.acks.open_pings("relayed pings", RELAYS_MAX, self._relay_acked)
        self._relay_shares = HostShares(RELAYS_MAX, RELAYS_SHARE)
        self._is_packet_answered = False

    def start(self) -> None:
        self.change_health(0)
        self.context.call_later(self.config.probe_interval, self.listener.probe_due)

    # Probing.

    def probe_next(self) -> None:
        """Probe the next member, unless a probe is still running."""
        now = self.context.now
        self.context.call_later(self.config.probe_interval, self.listener.probe_due)
        if self._probe is not None:
            # However many intervals pass during a probe, one new probe follows when it ends.
            self._is_next_due = True
            return
        peer = self.table.next_probed(now, self.context.rng)
        if peer is None:
            return
        # A node that is short of CPU time reads acks late, so `stretch` lengthens its timeout.
        # Asking others to ping would cost it over ten more packets.
        timeout = self.lag.stretch(self.config.probe_timeout)
        extra = timeout - self.config.probe_timeout
        interval = self.awareness.scale(self.config.probe_interval) + extra
        self._probe = probe = Probe(peer, self._probe_pings.open(peer), now, interval)
        self.pacing.sent(probe.seq, peer, is_probe=True)
        if self.awareness.score:
            self.context.metrics.count("memberlist.degraded.probe")
        if peer.state is State.SUSPECT:
            self.ping_suspect(probe.seq, peer)
        else:
            self.ping(probe.seq, peer.name, peer.address, with_gossip=True)
        self.context.call_later(timeout, self._ask_others, probe)

    def unsent(self, to: Address) -> None:
        """A packet could not be sent there: do not wait for the ack of a ping that never left."""
        probe = self._probe
        if (
            probe is not None
            and probe.peer.address == to
            and self.context.timers.is_set(self._ask_others, probe)
        ):
            self.context.timers.cancel_call(self._ask_others, probe)
            self._ask_others(probe)

    def _ask_others(self, probe: Probe) -> None:
        """The direct ping was not answered: ask other members to ping, and ping over TCP."""
        peer = probe.peer
        self.ack_missed_at = self.context.now
        probe.nacks_expected = self.ping_through_others(probe.seq, peer)
        if peer.protocol_max >= TCP_PING_PROTOCOL:
            self.streams.ping_over_tcp(probe, self.ping_message(probe.seq, peer.name))
        self.context.timers.call_at(probe.deadline, self._probe_over, probe)

    def ping_through_others(self, seq: int, peer: Peer) -> int:
        """Ask other members to ping this one. Return how many will send a nack if it is silent."""
        local = self._local
        nacks = 0
        for relayer in self.table.choose_alive(
            self.config.indirect_checks, self.context.rng, but=peer
        ):
            nack = relayer.protocol_max >= NACK_PROTOCOL
            nacks += nack
            request = IndirectPing(
                seq, peer.addr, peer.port, peer.name, nack, local.addr, local.port, local.name
            )
            self.sender.send((encode(request),), relayer.address, with_gossip=True)
        return nacks

    def _probe_over(self, probe: Probe) -> None:
        """The whole probe round has passed without an ack. Accuse a member that is silent."""
        peer = probe.peer
        if probe.reached_by_stream:
            self._answered_by_stream_only(probe)
            self.answered(peer)
            self._end_probe(probe, -1)
            if peer.state is State.SUSPECT:
                self.listener.suspect_reached(peer)
            return
        self.context.log.info("Suspect %s has failed, no acks received", peer.name)
        # The incarnation is that from the start of the probe, so a refutation since then stands.
        self._end_probe(probe, probe.blame)
        self.listener.probe_failed(Suspect(probe.incarnation, peer.name, self._local.name))

    def abandon(self, peer: Peer) -> None:
        """Stop probing this member, without a verdict."""
        if self._probe is not None and self._probe.peer is peer:
            self._end_probe(self._probe, 0)

    def change_health(self, change: int) -> None:
        """Change the local health score (Lifeguard section IV.A)."""
        self.awareness.apply(change)
        self.context.metrics.gauge("memberlist.health.score", self.awareness.score)

    def _answered_by_stream_only(self, probe: Probe) -> None:
        """Log it, and blame a node only as far as there is evidence."""
        self.symptoms.answered_by_stream_only()
        if probe.nacks:
            hint = "other members cannot reach it either; run serfctl doctor there"
        elif self.symptoms.unheard_probes >= DEAF_PROBES:
            hint = "no UDP at all arrives at this node; run serfctl doctor here"
        else:
            hint = "the fault may be on either node; serfctl doctor finds out"
        self.context.log.warning("Reached %s over TCP but not over UDP: %s", probe.peer.name, hint)

    def _end_probe(self, probe: Probe, health_change: int) -> None:
        self.context.metrics.sample("memberlist.probeNode", self.context.now - probe.started)
        self._probe = None
        self._probe_pings.close(probe.seq)
        self.context.timers.cancel_call(self._ask_others, probe)
        self.context.timers.cancel_call(self._probe_over, probe)
        if health_change > 0 or self.awareness.score:
            self.change_health(health_change)
        if self._is_next_due:
            self._is_next_due = False
            self.context.call_later(0.0, self.listener.probe_due)

    # Answers to this node's pings.

    @property
    def silence_max(self) -> float:
        """Seconds without an answer after which this node assumes that it was not heard.

        The member that answered last may be the only one left, so its acks get the time they need.
        """
        delay = self.pacing.ack_delay(self.last_answerer)
        return SILENCE_INTERVALS * self.config.probe_interval + delay

    def nacked(self, seq: int) -> None:
        """A member reports that it could not reach the probed one either."""
        if self._probe is not None and self._probe.seq == seq:
            self._probe.nacks += 1
            self.answered()

    def answered(self, peer: Peer | None = None) -> None:
        """A member has answered, so this node is heard. A nack or a state names no `peer`."""
        silence = self.context.now - self.answered_at
        self.answered_at = self.context.now
        self.last_answerer = peer or self.last_answerer
        if silence > self.silence_max:
            self.listener.heard_again()

    def _probe_acked(self, peer: Peer, ack: Ack) -> None:
        probe = self._probe
        now = self.context.now
        assert probe is not None
        if (
            ack.payload
            and self.context.timers.is_set(self._ask_others, probe)
            and not self.lag.is_late
        ):
            # Only a direct answer that is read in time measures the distance between the two nodes.
            # It is direct if nobody else was asked yet; its payload is the coordinate.
            self.delegate.ping_completed(peer, now - probe.started, ack.payload)
        self.acked_at = now
        peer.is_known = True
        self._end_probe(probe, -1)
        self.answered(peer)

    # Pings from others.

    def packet_started(self, *, is_own: bool = False) -> None:
        """A new packet is being handled; it may get one answer."""
        if not is_own:  # a packet from this node itself does not show that UDP arrives from others
            self.last_packet_at = self.context.now
            self.symptoms.unheard_probes = 0
        self._is_packet_answered = False

    def may_answer(self, source: Address) -> bool:
        """Whether the packet being handled has had no answer yet; from now on it has.

        With several answers per packet, this node would send many times what it received.
        """
        if self._is_packet_answered:
            self.symptoms.drop("message", source, "its packet asks for more than one answer")
            return False
        self._is_packet_answered = True
        return True

    def member_to_answer(
        self, ping: Ping, source: Address, failed: Peer | None = None
    ) -> Peer | None:
        """Return the sender of a ping for this node, if it is a member and `may_answer` allows it.

        The answer goes to that member's address, so a stranger learns nothing and directs nothing.
        If the member table has already dropped the sender, `failed` is the caller's record of it.
        """
        peer = self.table.get(ping.source_node) or failed
        if peer is None or not lives_at(peer, ping.source_addr, ping.source_port):
            return None
        return peer if ping.node == self._local.name and self.may_answer(source) else None

    def answer_ping(self, ping: Ping, source: Address) -> None:
        """Send an ack, if the ping is for this node."""
        if ping.node and ping.node != self._local.name:
            self.context.log.debug("ping for %s from %s is not for us", ping.node, source)
            return
        if self.may_answer(source):
            to, with_gossip = self._reply_address(ping, source)
            ack = encode(Ack(ping.seq, self.delegate.ack_payload()))
            self.sender.send((ack,), to, with_gossip=with_gossip)

    def relay_ping(self, request: IndirectPing, source: Address) -> None:
        """Ping a member on behalf of the node that asks."""
        if not self.may_answer(source):
            return
        asker, with_gossip = self._reply_address(request, source)
        peer = self.table.get(request.node)
        port = request.port or self._local.port
        if peer is None or not lives_at(peer, request.target, port):
            # The nack shows that this node is there; a ping goes to members' addresses only.
            if request.nack:
                self.sender.send((encode(Nack(request.seq)),), asker, with_gossip=with_gossip)
            return
        refusal = self._relay_shares.refusal(source.host)
        if refusal is not None:
            self.symptoms.drop("message", source, f"indirect pings: {refusal}")
            return
        self._relay_shares.take(source.host)
        now = self.context.now
        config = self.config
        relay = RelayedPing(
            asker,
            request.seq,
            nack=request.nack,
            deadline=now + config.probe_timeout,
            host=source.host,
            with_gossip=with_gossip,
        )
        seq = self._relays.open(relay)
        # The asker has waited a probe timeout already, so this is a share of what its probe has
        # left.
        nack_due = now + NACK_SHARE * (config.probe_interval - config.probe_timeout)
        due = min(nack_due, relay.deadline) if relay.nack else relay.deadline
        self.context.timers.call_at(due, self._relay_overdue, seq)
        self.ping(seq, peer.name, peer.address, with_gossip=True)

    def _relay_overdue(self, seq: int) -> None:
        relay = self._relays[seq]
        if relay.nack:
            self._answer_asker(relay, Nack(relay.asker_seq))
            # An ack that still arrives is relayed, too.
            relay.nack = False
            self.context.timers.call_at(relay.deadline, self._relay_overdue, seq)
            return
        self._end_relay(seq, relay)

    def _relay_acked(self, relay: RelayedPing, ack: Ack) -> None:
        self._end_relay(ack.seq, relay)
        self._answer_asker(relay, Ack(relay.asker_seq))

    def _end_relay(self, seq: int, relay: RelayedPing) -> None:
        self._relays.close(seq)
        self.context.timers.cancel_call(self._relay_overdue, seq)
        self._relay_shares.give_back(relay.host)

    def _answer_asker(self, relay: RelayedPing, answer: Ack | Nack) -> None:
        self.sender.send((encode(answer),), relay.asker, with_gossip=relay.with_gossip)

    def _reply_address(self, request: Ping | IndirectPing, source: Address) -> tuple[Address, bool]:
        """Return where to send the answer, and whether to add gossip to it.

        An address named in a packet is used only if the member named beside it lives there;
        otherwise the answer goes to the source of the packet. Gossip is for members, because each
        message is sent a limited number of times.
        """
        peer = self.table.get(request.source_node)
        if peer is None:
            return source, False
        if peer.address == source:
            return source, True
        if lives_at(peer, request.source_addr, request.source_port):
            return peer.address, False
        return source, False

    # Other pings.

    def ping_suspect(self, seq: int, peer: Peer) -> None:
        """Ping a suspect together with the suspicion, so that it can refute.

        Lifeguard section IV.C.
        """
        ping = self.ping_message(seq, peer.name)
        suspect = Suspect(peer.incarnation, peer.name, self._local.name)
        self.sender.send((encode(ping), encode(suspect)), peer.address, crc=takes_crc(peer))

    def tell_of_end(self, peer: Peer) -> None:
        """Tell a member that it is listed as left or failed: send it its leave, or a suspicion.

        A member that runs refutes either. If another node has the address by now, it learns no more
        than it would from a state exchange.
        """
        notice: Dead | Suspect = Suspect(peer.incarnation, peer.name, self._local.name)
        if peer.state is State.LEFT:
            notice = Dead(peer.incarnation, peer.name, peer.name)
        self.sender.send((encode(notice),), peer.address, crc=takes_crc(peer))

    def ping(self, seq: int, name: str, to: Address, *, with_gossip: bool = False) -> None:
        self.sender.send((encode(self.ping_message(seq, name)),), to, with_gossip=with_gossip)

    def ping_message(self, seq: int, name: str) -> Ping:
        local = self._local
        return Ping(seq, name, local.addr, local.port, local.name)


def lives_at(peer: Peer, addr: bytes, port: int) -> bool:
    """Whether an address from a packet is the member's."""
    return len(addr) in ADDRESS_SIZES and socket_address(addr, port) == peer.address

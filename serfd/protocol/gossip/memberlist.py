"""`Memberlist`: the SWIM machine. It builds the gossip components and routes inputs to them.

It knows which members are alive and spreads what it learns (spec/gossip). It knows nothing of Serf;
the layer above is its `Delegate`. A node runs the subclass `FullMemberlist`, which also reads the
fields that serfd adds to pings. Probes, suspicions and their verdicts work without it.

Its caller passes in packets, streams and `wake`, and carries out the effects that collect in the
`Context`.

| component | its task |
|---|---|
| `Prober` | pings members in turn, and answers pings |
| `Rumours` | judges and passes on alive, suspect and dead messages |
| `Outbox`, `Sender` | queue the gossip, and send packets |
| `Exchanges`, `StateRequests`, `Merges` | run TCP streams, start push/pulls, merge their states |
| `Contact` | knows whether anybody answers this node, and which of its verdicts are doubtful |
| `Disputes` | pings a member that only one of two nodes lists as alive |
| `Pacing`, `Lag` | adapt timing to measured round trips, and to a shortage of CPU time |
| `Symptoms` | notes what may explain a fault; the protocol decides nothing by it |
"""

from collections import Counter
from collections.abc import Hashable, Sequence, Sized
from copy import copy

from serfd.base.address import unmap_host
from serfd.base.errors import WireError
from serfd.config.settings import GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.effects import Address, OwnAddress, StreamId
from serfd.protocol.gossip.acks import AwaitedAcks
from serfd.protocol.gossip.allow_list import AllowList, is_private
from serfd.protocol.gossip.contact import Contact
from serfd.protocol.gossip.delegate import Delegate
from serfd.protocol.gossip.disputes import Disputes
from serfd.protocol.gossip.exchange import Exchange
from serfd.protocol.gossip.exchanges import Exchanges
from serfd.protocol.gossip.flood import LOSSY_FOR
from serfd.protocol.gossip.join import JoinRun
from serfd.protocol.gossip.lifeguard import Lag
from serfd.protocol.gossip.member_table import TOMBSTONES_MAX, MemberTable
from serfd.protocol.gossip.merges import Merges
from serfd.protocol.gossip.outbox import Outbox
from serfd.protocol.gossip.pacing import Pacing
from serfd.protocol.gossip.peer import Peer, State
from serfd.protocol.gossip.prober import Prober
from serfd.protocol.gossip.rumours import Rumours
from serfd.protocol.gossip.sender import Sender
from serfd.protocol.gossip.state_requests import StateRequests
from serfd.protocol.gossip.stream_limits import HELD_MAX, HeldBytes
from serfd.protocol.gossip.symptoms import Symptoms
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.swim_messages import (
    Ack,
    Alive,
    Dead,
    IndirectPing,
    Message,
    Nack,
    Ping,
    Suspect,
    User,
)

TIME_LOST = 10.0
"""If a timer is late by this many seconds, this process was probably suspended."""
OTHER_TIMERS_MAX = 64
"""Timers that belong to no relay, suspicion, conflict or stream, such as recurring ones."""


class Memberlist:
    """The gossip layer of one node: who is alive."""

    def __init__(
        self,
        context: Context,
        config: GossipConfig,
        *,
        name: str,
        addr: bytes,
        port: int,
        versions: bytes,
        envelope: Envelope,
        allow_list: AllowList,
        broadcast_timeout: float,
        serf_members: Sized,
        delegate: Delegate,
    ) -> None:
        """`addr`, `port`: the advertised address."""
        self._context = context
        self._config = config
        self._delegate = delegate
        self._allow_list = allow_list
        self._codec = PacketCodec(envelope)
        self.local = Peer(name, addr, port, delegate.node_meta(), versions)
        held_bytes = HeldBytes()
        context.sizes.add("bytes of streams", lambda: held_bytes.total, HELD_MAX)
        self._acks = acks = AwaitedAcks(context)
        self.symptoms = Symptoms(context)
        self.lag = Lag(context)
        self.table = table = MemberTable(
            self.local,
            reclaim_time=config.dead_node_reclaim_time,
            forget_after=config.gossip_to_the_dead_time,
            upgraded=delegate.member_upgraded,
        )
        context.sizes.add("tombstones", table.tombstones, TOMBSTONES_MAX)
        self.pacing = Pacing(context, config, table, self.lag)
        self.outbox = Outbox(
            context,
            config,
            table,
            serf_members=serf_members,
            seal_overhead=envelope.overhead,
            broadcast_timeout=broadcast_timeout,
            delegate=delegate,
            gossip_due=self._gossip,
            flood_due=self._flood,
        )
        self.sender = Sender(context, self._codec, self.outbox)
        self.exchanges = Exchanges(
            context,
            config,
            table,
            envelope=envelope,
            held_bytes=held_bytes,
            delegate=delegate,
            listener=self,
            symptoms=self.symptoms,
        )
        self.prober = Prober(
            context,
            config,
            table,
            acks=acks,
            pacing=self.pacing,
            sender=self.sender,
            streams=self.exchanges,
            delegate=delegate,
            symptoms=self.symptoms,
            lag=self.lag,
            listener=self,
        )
        self.state_requests = StateRequests(context, config, table, self.exchanges, self.lag)
        self.contact = Contact(
            context,
            config,
            table,
            acks=acks,
            pacing=self.pacing,
            prober=self.prober,
            requests=self.state_requests,
            lag=self.lag,
        )
        self.disputes = Disputes(
            context,
            config,
            acks=acks,
            pacing=self.pacing,
            prober=self.prober,
            exchanges=self.exchanges,
            lag=self.lag,
            decided=self._dispute_decided,
        )
        self.rumours = Rumours(
            context,
            config,
            table,
            acks=acks,
            pacing=self.pacing,
            allow_list=allow_list,
            outbox=self.outbox,
            prober=self.prober,
            requests=self.state_requests,
            contact=self.contact,
            disputes=self.disputes,
            delegate=delegate,
            symptoms=self.symptoms,
        )
        self.merges = Merges(
            context,
            config,
            table,
            rumours=self.rumours,
            prober=self.prober,
            outbox=self.outbox,
            contact=self.contact,
            exchanges=self.exchanges,
            requests=self.state_requests,
            held_bytes=held_bytes,
            delegate=delegate,
        )
        self.conflicts = self.rumours.conflicts
        self.suspects = self.rumours.suspects
        """The names of all suspects; a view that follows their changes."""
        self.awareness = self.prober.awareness

    def start(self) -> None:
        """Become alive. Call once, before any input."""
        self.rumours.spread(self.table.start(self._context.now))
        self._context.metrics.count("memberlist.msg.alive")
        self._delegate.members_joined((self.local,))
        self.prober.start()
        self.state_requests.start()

    # Inputs.

    def packet_received(self, data: bytes, source: Address) -> None:
        self._context.metrics.count("memberlist.udp.received", len(data))
        try:
            messages, faults = self._codec.open(data)
        except WireError as error:
            self.symptoms.drop("packet", source, error)
            return
        # A packet that this node has passed to itself does not show that UDP arrives.
        is_own = isinstance(source, OwnAddress)
        self.prober.packet_started(is_own=is_own)
        refusal = None if is_own else self._refusal_of_sender(source.host)
        for message in messages:
            # Pings are allowed from everywhere, and a member may have several addresses.
            if refusal is None or _is_probing(message):
                self._handle(message, source, len(data))
            else:
                self._note_refused(source.host)
                self.symptoms.drop("message", source, f"its sender {refusal}")
        for fault in faults:
            self.symptoms.drop("message", source, fault)

    def stream_opened(self, peer: Address) -> StreamId:
        refusal = self._refusal_of_sender(peer.host)
        if refusal is not None:
            self._note_refused(peer.host)
        return self.exchanges.opened(peer, refusal)

    def wake(self) -> None:
        """Time passed: do what is due."""
        now = self._context.now
        due = self._context.timers.earliest
        self.symptoms.check_delay(due)
        self.lag.note(due)
        if due is not None and now - due >= TIME_LOST:
            self.contact.woke_up(now - due)
        self._context.timers.call_due(now)

    def next_wakeup(self) -> float | None:
        """When to call `wake` next, in monotonic seconds; None: not until the next input."""
        return self._context.timers.earliest

    # What the layer above may ask.

    def join(self, addresses: Sequence[Address], *, handle: Hashable) -> None:
        """Exchange state with each address; the delegate's `join_over` gets the outcome."""
        run = JoinRun(addresses, handle, refusal=self._allow_list.refusal)
        self.contact.count_joins(1)
        self.exchanges.join_next(run)

    def update_meta(self, handle: Hashable | None) -> None:
        """Announce changed metadata; the handle is over when it was gossiped."""
        before = copy(self.local)
        if handle is not None:
            self.outbox.await_broadcast(handle)
        self.rumours.spread(self.table.update_self(self._delegate.node_meta()), handle=handle)
        self._context.metrics.count("memberlist.msg.alive")
        self._delegate.member_updated(self.local, before)

    def move(self, addr: bytes) -> None:
        """Announce a new address. Other members settle that as a name conflict."""
        before = copy(self.local)
        self.rumours.spread(self.table.move_self(addr))
        self._delegate.member_updated(self.local, before)
        self.state_requests.ask_any_soon(with_another=True)

    def leave(self, handle: Hashable) -> None:
        """Declare this node as left; the handle is over when that was gossiped."""
        farewell = self.table.leave(self._context.now)
        self.rumours.spread(farewell, handle=handle)
        self._context.metrics.count("memberlist.msg.dead")
        self._delegate.member_left(self.local)
        self.outbox.await_broadcast(handle)

    def measure_round_trip(self, peer: Peer) -> None:
        """Ping a member, only so that `pacing` learns the round trip."""
        seq = self._acks.new_seq()
        self.pacing.sent(seq, peer)
        self.prober.ping(seq, peer.name, peer.address)

    # What it knows.

    @property
    def is_lossy(self) -> bool:
        """Whether a probe's direct ping has gone unanswered recently."""
        return self._context.now < self.prober.ack_missed_at + LOSSY_FOR

    @property
    def health_score(self) -> int:
        """The local health score; 0 is healthy (spec/gossip 7.1)."""
        return self.awareness.score

    def is_stranger(self, host: str) -> bool:
        """Whether this node refuses a sender for being public and no member (spec/gossip 5.8)."""
        if not self._allow_list.refuses_strangers or is_private(host):
            return False
        return is_private(self.local.addr) and not self._delegate.knows_host(unmap_host(host))

    def sizes(self) -> dict[str, tuple[int, int]]:
        """How many of each thing this node holds, and how many it may hold."""
        sizes = self._context.sizes.read()
        timers = len(self._context.timers)
        return {
            **sizes,
            "timers": (timers, self._timers_max(sizes)),
            "places in the timer heap": (
                self._context.timers.places,
                2 * timers + 2 * OTHER_TIMERS_MAX,
            ),
        }

    def _timers_max(self, sizes: dict[str, tuple[int, int]]) -> int:
        """Allow a timer for each relay, suspicion and conflict, two per stream, and a few more."""
        return (
            sizes["relayed pings"][0]
            + sizes["suspicions"][0]
            + sizes["name conflicts"][0]
            + 2 * sizes["streams"][0]
            + OTHER_TIMERS_MAX
        )

    def measure(self) -> None:
        """Set the metrics of members in each state."""
        counts = Counter(peer.state for peer in self.table)
        for name, state in (
            ("memberlist.node.instances.alive", State.ALIVE),
            ("memberlist.node.instances.suspect", State.SUSPECT),
            ("memberlist.node.instances.dead", State.DEAD),
            ("memberlist.node.instances.left", State.LEFT),
        ):
            self._context.metrics.gauge(name, counts[state])

    # What streams bring (`exchanges.StreamListener`).

    def state_refusal(self, exchange: Exchange) -> str | None:
        return self.merges.refusal(exchange)

    def state_received(self, exchange: Exchange, user_state: bytes) -> None:
        self.merges.add(exchange, user_state)

    def stream_pinged(self, ping: Ping, source: Address) -> bytes:
        """Return the payload of the ack to a ping over TCP; only a subclass has one."""
        return b""

    # What probes bring (`prober.ProbeListener`).

    def probe_due(self) -> None:
        self.prober.probe_next()
        self.contact.probe_due()

    def probe_failed(self, accusation: Suspect) -> None:
        self._suspect(accusation, self.local.address)

    def heard_again(self) -> None:
        self.rumours.heard_again()

    def suspect_reached(self, peer: Peer) -> None:
        """Exchange state with a suspect, so that TCP carries the suspicion and its refutation.

        n1 gets no UDP, and suspects n2. n2 learns of that from n1's state, after it has sent its
        own. So n1 needs a second exchange to hear the refutation.
        """
        self.state_requests.ask(peer.address, peer.name)
        self.state_requests.ask_any_soon()

    # Steps.

    def _refusal_of_sender(self, host: str) -> str | None:
        if self.is_stranger(host):
            return f"{host} is public and no member, and this node asks for no key"
        return self._allow_list.refusal(host)

    def _note_refused(self, host: str) -> None:
        if self._allow_list.refuses_strangers:
            self.symptoms.stranger_refused(unmap_host(host))

    def _flood(self) -> None:
        for parts, to in self.outbox.flood_round(self.prober.ack_missed_at):
            self.sender.send(parts, to)

    def _dispute_decided(self) -> None:
        self.merges.finish_decided()

    def _handle(self, message: Message, source: Address, packet_size: int) -> None:
        # The most frequent first. A `match` takes several times as long to tell types apart.
        if type(message) is Ping:
            self._pinged(message, source, packet_size)
        elif type(message) is User:
            self._delegate.message_received(message.payload, source)
        elif type(message) is Ack:
            self._acked(message, source)
        elif type(message) is Alive:
            self.rumours.alive(message, source)
            self.contact.may_be_back(message.node)
        elif type(message) is Dead:
            self.rumours.dead(message, source)
        elif type(message) is Suspect:
            self._suspect(message, source)
        elif type(message) is IndirectPing:
            self.prober.relay_ping(message, source)
        else:
            assert type(message) is Nack
            self.prober.nacked(message.seq)
            self.disputes.nacked(message.seq)

    def _pinged(self, ping: Ping, source: Address, packet_size: int) -> None:
        """Answer an ordinary ping. A subclass takes the pings that have extra fields."""
        self.prober.answer_ping(ping, source)
        # This node would ask a stranger for its state, and so make it a member.
        if ping.node == self.local.name and self.is_stranger(source.host):
            self._note_refused(source.host)
        elif ping.node == self.local.name:
            self.contact.pinged_by(ping.source_node, source)

    def _suspect(self, rumour: Suspect, source: Address) -> None:
        """Take a suspicion, this node's own or another's. A subclass may also act on it."""
        self.rumours.suspect(rumour, source)

    def _acked(self, ack: Ack, source: Address) -> None:
        peer = self.pacing.acked(ack)
        # Nothing awaits this ack any more, but it shows that this node is still heard.
        if peer is not None and ack.seq not in self._acks.by_seq:
            self.contact.acked_late(peer, ack)
        try:
            self._acks.received(ack)
        except WireError as error:  # The answer in its payload is invalid.
            self.symptoms.drop("message", source, error)

    def _gossip(self) -> None:
        self.outbox.round_started()
        config = self._config
        peers = self.table.next_to_gossip(
            config.gossip_nodes, died_after=self._context.now - config.gossip_to_the_dead_time
        )
        for peer in peers:
            self.sender.send_gossip(peer)
        # With no peer to send to, wait until a member appears.
        if peers:
            self.outbox.schedule()


def _is_probing(message: Message) -> bool:
    """Whether a message only asks or tells if somebody is there."""
    if isinstance(message, Ping):
        # serfd's extra fields carry heartbeats, requests for leases, and questions.
        return not (message.watch or message.ballot or message.question)
    return isinstance(message, Ack | Nack)

"""`FullMemberlist`: the one place where the extensions attach to `Memberlist`.

Each extension has an extra field in pings, by which `_pinged` dispatches.
"""

from collections.abc import Hashable
from typing import Any

from serfd.base.errors import WireError
from serfd.config.settings import GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.extensions.examiner import Examiner
from serfd.protocol.extensions.heartbeats.heartbeats import Heartbeats
from serfd.protocol.extensions.heartbeats.losses import Losses
from serfd.protocol.extensions.heartbeats.recap import Recap
from serfd.protocol.extensions.heartbeats.watcher import Watcher
from serfd.protocol.extensions.leases.votes import Votes
from serfd.protocol.extensions.questions import Questions
from serfd.protocol.gossip.memberlist import Memberlist
from serfd.protocol.wire import watch_messages
from serfd.protocol.wire.swim_messages import Ping, Suspect


class FullMemberlist(Memberlist):
    """The gossip layer of every node of serfd, which also reads the extra fields of pings."""

    def __init__(self, context: Context, config: GossipConfig, *, zone: str, **kwargs: Any) -> None:
        """`zone` is this node's failure domain, or empty. The rest is for `Memberlist`."""
        super().__init__(context, config, **kwargs)
        table = self.table
        acks = self._acks
        delegate = self._delegate
        self.votes = Votes(
            context,
            table,
            acks=acks,
            prober=self.prober,
            sender=self.sender,
            symptoms=self.symptoms,
            find_member=delegate.listed_member,
            message_max=self.outbox.message_max,
        )
        self.questions = Questions(
            context, table, acks=acks, pacing=self.pacing, prober=self.prober, sender=self.sender
        )
        losses = Losses(context, table, config.probe_interval)
        recap = Recap(context, table, outbox=self.outbox, sender=self.sender)
        self.watcher = Watcher(
            context,
            table,
            acks=acks,
            prober=self.prober,
            sender=self.sender,
            rumours=self.rumours,
            losses=losses,
            recap=recap,
            lag=self.lag,
            zone=zone,
        )
        self.heartbeats = Heartbeats(context, table, sender=self.sender, losses=losses, zone=zone)
        self.examiner = Examiner(
            context,
            config,
            acks=acks,
            prober=self.prober,
            exchanges=self.exchanges,
            sender=self.sender,
            packet_overhead=self.outbox.seal_overhead,
            find_member=delegate.listed_member,
        )

    def leave(self, handle: Hashable) -> None:
        """Dismiss this node's watchers, and then declare it as left."""
        self.heartbeats.stop()
        super().leave(handle)

    def stream_pinged(self, ping: Ping, source: Address) -> bytes:
        """Return the payload of the ack to a ping over TCP."""
        return self.examiner.stream_pinged(ping, source)

    def _timers_max(self, sizes: dict[str, tuple[int, int]]) -> int:
        # The limit for pending timers grows by one for each member that this node watches.
        return super()._timers_max(sizes) + sizes["watched members"][0]

    def _suspect(self, rumour: Suspect, source: Address) -> None:
        super()._suspect(rumour, source)
        self.watcher.member_suspected(rumour.node)

    def _pinged(self, ping: Ping, source: Address, packet_size: int) -> None:
        try:
            if ping.ballot:
                self._ballot(ping, source)
            elif ping.watch:
                self._watch(ping, source)
            elif ping.question:
                self.questions.received(ping, source)
            elif ping.exam:
                self.examiner.echo(ping, source, packet_size)
            else:
                super()._pinged(ping, source, packet_size)
        except WireError as error:  # The extra field is invalid.
            self.symptoms.drop("message", source, error)

    def _ballot(self, ping: Ping, source: Address) -> None:
        try:
            self.votes.answer(ping, source)
        finally:
            # Even an invalid ballot, like a plain ping, shows that its sender takes this node for
            # a member.
            if ping.node == self.local.name:
                self.contact.pinged_by(ping.source_node, source)

    def _watch(self, ping: Ping, source: Address) -> None:
        """Pass a message of `fail_after` to `watcher`, or an offer to watch to `heartbeats`."""
        peer = self.table.get(ping.source_node)
        if peer is None or peer is self.local or ping.node != self.local.name:
            return
        message = watch_messages.decode(ping.watch)
        # One packet gets at most one answer, and this call uses that up.
        if not self.prober.may_answer(source):
            return
        if parts := watch_messages.unknown_parts(ping.watch):
            self.symptoms.sent_unknown(peer.name, parts)
        match message:
            case watch_messages.Heartbeat():
                self.watcher.heartbeat(peer, message)
            case watch_messages.Offer():
                self.heartbeats.offered(peer, message)
            case watch_messages.Inquiry():
                self.watcher.inquired(peer, ping.seq, message)
            case watch_messages.Silence():
                self.watcher.answered(peer, ping.seq, message)

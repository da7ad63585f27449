"""`Votes`: every node votes on leases, whether or not it runs the plugin that wants one."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from serfd.bounded import BoundedMap
from serfd.effects import Address, Notify
from serfd.gossip.acks import AwaitedAcks
from serfd.gossip.deadlines import GossipContext
from serfd.gossip.dropped_input import DroppedInput
from serfd.gossip.leases.voter import KEYS_MAX, Memory, TableFullError, Voter
from serfd.gossip.member_table import MemberTable
from serfd.gossip.peer import Peer
from serfd.gossip.prober import Prober
from serfd.gossip.sender import Sender
from serfd.wire.ballots import (
    Ballot,
    Vote,
    decode_ballot,
    decode_vote,
    encode_ballot,
    encode_vote,
)
from serfd.wire.swim_messages import Ack, Ping, encode

__all__ = ["Ballot", "Vote", "Votes"]

ASKED_MAX = 4096
"""Votes that a node waits for; beyond that, it forgets the oldest question."""

Voted = Callable[[Vote], None]


class _Question(NamedTuple):
    voter: str
    ballot: Ballot
    voted: Voted


class Votes:
    """Sends this node's ballots, and answers those of other members."""

    def __init__(
        self,
        context: GossipContext,
        table: MemberTable,
        *,
        acks: AwaitedAcks,
        prober: Prober,
        sender: Sender,
        dropped: DroppedInput,
        listed: Callable[[str], Peer | None],
    ) -> None:
        """`listed` finds a member that gossip has forgotten: its packets may get through again."""
        self._context = context
        self._table = table
        self._prober = prober
        self._sender = sender
        self._dropped = dropped
        self._listed = listed
        self.voter = Voter(table.local.name, context.time.now)
        context.sizes.add("leases", self.voter, KEYS_MAX)
        self._asked = acks.open_pings("ballots", ASKED_MAX, self._acked)
        self._listeners: BoundedMap[bytes, Voted] = context.sizes.mapping("own leases", KEYS_MAX)
        """By key, who gets the votes that this node's voter sends unasked."""
        self._is_stopped = False

    def ask(self, voters: Iterable[str], ballot: Ballot, voted: Voted) -> None:
        """Send a ballot once; a `Notify` calls `voted` for each vote that arrives."""
        ballot = self.voter.vetted(self._context.time.now, ballot)
        encoded = encode_ballot(ballot)
        for name in voters:
            peer = self._table.get(name) or self._listed(name)
            if peer is self._table.local:
                self._listen(ballot, voted)
                if vote := self._vote(peer, ballot):
                    self._context.effects.append(Notify(partial(voted, vote)))
            elif peer is not None:
                seq = self._asked.open(_Question(name, ballot, voted))
                ping = self._prober.ping_message(seq, name)
                self._sender.send((encode(ping._replace(ballot=encoded)),), peer.address)

    def answer(self, ping: Ping, source: Address) -> None:
        """Vote on a member's ballot. Raises WireError."""
        peer = self._prober.member_to_answer(ping, source, self._listed(ping.source_node))
        if peer is None:
            return
        if vote := self._vote(peer, decode_ballot(ping.ballot)):
            self._sender.send((encode(Ack(ping.seq, encode_vote(vote))),), peer.address)

    def stop(self, now: float) -> Memory:
        """Vote no more, so that the result is all that this node has promised."""
        self._is_stopped = True
        return self.voter.memory(now)

    def _listen(self, ballot: Ballot, voted: Voted) -> None:
        if ballot.local_role is not None:
            self._listeners.pop(ballot.key, None)
            if self._listeners.is_full:
                del self._listeners[next(iter(self._listeners))]
            self._listeners[ballot.key] = voted

    def _vote(self, member: Peer, ballot: Ballot) -> Vote | None:
        if self._is_stopped:
            return None
        try:
            vote, news = self.voter.vote(self._context.time.now, member.name, ballot)
        except TableFullError as error:
            self._dropped.add("ballot", member.address, error)
            return None
        if (voted := self._listeners.get(ballot.key)) is not None:
            self._context.effects.extend(Notify(partial(voted, each)) for each in news)
        return vote

    def _acked(self, question: _Question, ack: Ack) -> None:
        """Pass on the vote in an ack. Raises WireError."""
        self._asked.close(ack.seq)
        vote = decode_vote(question.voter, question.ballot, ack.payload)
        self._context.effects.append(Notify(partial(question.voted, vote)))

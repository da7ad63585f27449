"""`Votes`: carries ballots and votes between this node and other members."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import KW_ONLY, dataclass

from msgspec import Struct

from serfd.base.bounded import BoundedMap
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.extensions.leases.voter import KEYS_MAX, Memory, TableFullError, Voter
from serfd.protocol.gossip.acks import ROUND_TRIP_MAX, AwaitedAcks
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.gossip.prober import Prober
from serfd.protocol.gossip.sender import Sender
from serfd.protocol.gossip.symptoms import Symptoms
from serfd.protocol.wire.ballots import (
    BUNDLE_MAX,
    PART_OVERHEAD,
    Ballot,
    Vote,
    decode_bundle,
    decode_vote,
    decode_votes,
    encode_ballot,
    encode_vote,
    encode_votes,
    is_later_ballot,
    is_later_vote,
)
from serfd.protocol.wire.swim_messages import Ack, Ping, encode

ASKED_MAX = 4096
"""Pings with one ballot whose acks a node waits for; beyond that, it forgets the oldest."""
BUNDLES_MAX = 512
"""The most pings with several ballots whose acks a node waits for."""
BUNDLING_MAX = 1024
"""Voters of which a node remembers that they read bundles."""
_FIELD_OVERHEAD = 40
"""Bytes for the sequence number, and around the ballots in a ping or the votes in an ack."""

Voted = Callable[[Vote], None]


class _OpenBallot(Struct, frozen=True):
    """A ballot, and the function that gets the vote on it."""

    ballot: Ballot
    encoded: bytes
    voted: Voted


class _Bundle(Struct, eq=False):
    """The ballots that one ping takes to a voter."""

    peer: Peer
    bytes_left: int
    open_ballots: list[_OpenBallot] = []


@dataclass(eq=False, repr=False)
class Votes:
    """Sends this node's ballots, and answers those of other members.

    The ballots of one moment go to a voter together, once it has shown that it reads bundles.
    """

    context: Context
    table: MemberTable
    _: KW_ONLY
    acks: AwaitedAcks
    prober: Prober
    sender: Sender
    symptoms: Symptoms
    find_member: Callable[[str], Peer | None]
    """Must find a member even if gossip's `table` has forgotten it. Such a member is still asked
    and answered, because its packets may get through again."""
    message_max: int

    def __post_init__(self) -> None:
        self._room = self.message_max - _FIELD_OVERHEAD
        self.voter = Voter(self.table.local.name, self.context.now)
        self.context.sizes.add("leases", self.voter, KEYS_MAX)
        self._single_pings = self.acks.open_pings("ballots", ASKED_MAX, self._acked)
        self._bundle_pings = self.acks.open_pings("bundles of ballots", BUNDLES_MAX, self._acked)
        self._bundle_readers: BoundedMap[str, None] = self.context.sizes.mapping(
            "voters that read bundles", BUNDLING_MAX
        )
        self._unsent: dict[str, _Bundle] = {}
        """By voter. They go when they fill a packet, or when a timer calls `send_bundles`."""
        self._news_listeners: BoundedMap[bytes, Voted] = self.context.sizes.mapping(
            "own leases", KEYS_MAX
        )
        """By a lease's key."""
        self._is_stopped = False

    def ask(self, voters: Iterable[str], ballot: Ballot, voted: Voted) -> None:
        """Send a ballot once; a `Notify` calls `voted` for each vote that arrives."""
        ballot = self.voter.vetted(self.context.now, ballot)
        encoded = b""
        for name in voters:
            peer = self.table.get(name) or self.find_member(name)
            if peer is self.table.local:
                self._listen(ballot, voted)
                if vote := self._vote(peer, ballot):
                    self.context.notify(voted, vote)
            elif peer is not None:
                encoded = encoded or encode_ballot(ballot)
                self._add(peer, _OpenBallot(ballot, encoded, voted))

    def send_bundles(self) -> None:
        """Send the ballots that were held back so that several can share one packet."""
        for name in list(self._unsent):
            self._send(name)

    def answer(self, ping: Ping, source: Address) -> None:
        """Vote on a member's ballots. Raises WireError."""
        peer = self.prober.member_to_answer(ping, source, self.find_member(ping.source_node))
        if peer is None:
            return
        ballots, is_bundle = decode_bundle(ping.ballot)
        if is_later_ballot(ping.ballot):
            self.symptoms.sent_unknown(peer.name, ["the end of a ballot is ignored"])
        votes = self._votes_for_one_ack(peer, ballots)
        # An ack without a vote tells the asker only that the other ballots need another ping.
        if any(votes) or len(votes) < len(ballots):
            # A current asker marks even a single ballot as a bundle, and learns from this form of
            # the answer that this node reads bundles.
            payload = encode_votes(votes) if is_bundle else votes[0]
            self.sender.send((encode(Ack(ping.seq, payload)),), peer.address)

    def member_left(self, name: str) -> None:
        """Stop waiting for the restart of a member that has left, or was forced to leave."""
        self._tell_own_leases(self.voter.end_restart_waits(self.context.now, name))

    def stop(self, now: float) -> Memory:
        """Stop voting, and return the voter's memory, to which no request can be added now."""
        self._is_stopped = True
        return self.voter.memory(now)

    def _listen(self, ballot: Ballot, voted: Voted) -> None:
        """Let `voted` get the news about this ballot's lease from now on."""
        # Only a lease's ballot for its own voter has a role. A key has one listener, the latest.
        if ballot.local_role is not None:
            self._news_listeners.renew(ballot.key, voted)

    def _vote(self, member: Peer, ballot: Ballot) -> Vote | None:
        if self._is_stopped:
            return None
        try:
            vote, news = self.voter.vote(self.context.now, member.name, ballot)
        except TableFullError as error:
            self.symptoms.drop("ballot", member.address, error)
            return None
        self._tell_own_leases(news)
        return vote

    def _tell_own_leases(self, news: Iterable[Vote]) -> None:
        for vote in news:
            self.context.notify(self._news_listeners.get(vote.ballot.key), vote)

    def _votes_for_one_ack(self, member: Peer, ballots: Sequence[Ballot]) -> list[bytes]:
        """Return the encoded votes on the first ballots: as many as fit, and at least one."""
        votes: list[bytes] = []
        room = self._room
        for ballot in ballots:
            vote = self._vote(member, ballot)
            encoded = b"" if vote is None else encode_vote(vote)
            room -= len(encoded) + PART_OVERHEAD
            if votes and room < 0:
                break
            votes.append(encoded)
        return votes

    def _add(self, peer: Peer, open_ballot: _OpenBallot) -> None:
        name = peer.name
        size = len(open_ballot.encoded) + PART_OVERHEAD
        if name in self._unsent and self._unsent[name].bytes_left < size:
            self._send(name)
        if (bundle := self._unsent.get(name)) is None:
            head = encode(self.prober.ping_message(0, name))
            bundle = self._unsent[name] = _Bundle(peer, self._room - len(head))
        bundle.open_ballots.append(open_ballot)
        bundle.bytes_left -= size
        # A voter that is not known to read bundles gets each ballot alone. For the others, a timer
        # without delay lets all leases that are due at this moment add their ballots first.
        if name not in self._bundle_readers or len(bundle.open_ballots) == BUNDLE_MAX:
            self._send(name)
        elif not self.context.timers.is_set(self.send_bundles):
            self.context.call_later(0.0, self.send_bundles)

    def _send(self, name: str) -> None:
        bundle = self._unsent.pop(name)
        first, *others = bundle.open_ballots
        further = tuple(other.encoded for other in others)
        seq = (self._bundle_pings if further else self._single_pings).open(bundle, ROUND_TRIP_MAX)
        content = encode_ballot(first.ballot, further)
        ping = self.prober.ping_message(seq, name)._replace(ballot=content)
        self.sender.send((encode(ping),), bundle.peer.address)

    def _acked(self, bundle: _Bundle, ack: Ack) -> None:
        """Pass on the votes in an ack, and repeat the ballots beyond them. Raises WireError."""
        # The ping is in one of the two tables, depending on how many ballots it had.
        self._single_pings.close(ack.seq)
        self._bundle_pings.close(ack.seq)
        name = bundle.peer.name
        open_ballots = bundle.open_ballots
        # None: the ack is no list of votes, so the voter has read only the first ballot.
        if (payloads := decode_votes(ack.payload)) is None:
            self._bundle_readers.pop(name, None)
            self._pass_on(name, open_ballots[0], ack.payload)
        else:
            self._bundle_readers.renew(name, None)
            for open_ballot, payload in zip(open_ballots, payloads, strict=False):
                # An empty vote means that the voter has ignored the ballot, which is not repeated.
                if payload:
                    self._pass_on(name, open_ballot, payload)
        # The voter had no room for more votes, or has gone back to a release without bundles.
        for open_ballot in open_ballots[len(payloads) if payloads else 1 :]:
            self._add(bundle.peer, open_ballot)

    def _pass_on(self, voter: str, open_ballot: _OpenBallot, payload: bytes) -> None:
        vote = decode_vote(voter, open_ballot.ballot, payload)
        if is_later_vote(payload):
            self.symptoms.sent_unknown(voter, ["the end of a vote is ignored"])
        self.context.notify(open_ballot.voted, vote)

"""Every node as a voter on leases, whether or not it runs the plugin that wants one.

A voter keeps, for each key, the claims of members in the order of their arrival, and answers a
ballot with the members whose claims come first. `serfd.toolkit.lease_state` draws the conclusions.

A ballot travels in an extra field of a ping, and the vote in its ack. Serf and serfd up to 0.2.0
ignore the field and send an ordinary ack, which tells them from a member that is cut off.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Annotated, NamedTuple, TypeVar

from msgspec import Meta, MsgspecError, Struct, msgpack, structs

from serfd.address import unmap_ipv4
from serfd.effects import Address, Notify
from serfd.errors import WireError
from serfd.gossip.acks import AwaitedAcks
from serfd.gossip.deadlines import GossipContext
from serfd.gossip.dropped_input import DroppedInput
from serfd.gossip.member_table import MemberTable
from serfd.gossip.peer import Peer
from serfd.gossip.prober import Prober
from serfd.gossip.sender import Sender
from serfd.wire.gomsgpack import as_bytes
from serfd.wire.swim_messages import Ack, Ping, encode

KEYS_MAX = 1024
"""Keys on which a node votes. While all have claims, it drops ballots for further ones."""
CLAIMS_MAX = 16
"""Claims to one key that a node remembers."""
RIVALS_MAX = 3
"""Rivals that a vote names."""
ASKED_MAX = 4096
"""Votes that a node waits for; beyond that, it forgets the oldest question."""
DURATION_MAX = 86_400.0
"""Seconds for which a claim holds at most."""

_VERSION = b"\xc1\x01"
"""Begins ballots and votes. The coordinate in an ordinary ack begins with 1."""
_Number = Annotated[int, Meta(ge=0, le=2**53)]
T = TypeVar("T")


class Ballot(Struct, frozen=True, array_like=True):
    """A member's claim to a key, or the end of its claim."""

    key: Annotated[bytes, Meta(max_length=16)]
    session: _Number
    """Random; a member starts a new session when it starts the plugin."""
    number: _Number
    """Grows within a session, so that a late ballot cannot undo a newer one."""
    duration: Annotated[float, Meta(ge=0)]
    """Seconds from now for which the claim holds; 0: the member only asks who has claims."""
    mark: _Number = 0
    """How far the holders have got with their work. A voter keeps the highest mark."""
    mark_max: _Number = 0
    """A higher mark is wrong, and is discarded."""
    is_holding: bool = False
    mark_since: _Number = 0
    """The mark says nothing about work before this one: a holder that knew none began there."""


class Vote(Struct, frozen=True):
    """A member's answer to a ballot."""

    voter: str
    ballot: Ballot
    rivals: tuple[str, ...] = ()
    """Other members whose claims come first."""
    mark: int = 0
    uptime: float | None = None
    """How many seconds the voter's memory reaches back; None if it knows no ballots."""
    knows_holder: bool = False
    """Whether it has heard from a holder in that time, so that older claims no longer matter."""
    mark_since: int = 0


class _Claim(NamedTuple):
    number: int
    until: float


class _Entry(Struct):
    claims: dict[tuple[str, int], _Claim] = {}
    """By member and session, oldest first; also those that have ended, for their numbers."""
    mark: int = 0
    mark_since: int = 0
    knows_holder: bool = False


class _Question(NamedTuple):
    voter: str
    ballot: Ballot
    voted: Callable[[Vote], None]


class TableFullError(Exception):
    """A voter cannot record a ballot without forgetting a claim that still holds."""


class ClaimTable:
    """What one voter remembers."""

    def __init__(self, name: str, now: float) -> None:
        self._name = name
        self._started = now
        self._entries: dict[bytes, _Entry] = {}

    def __len__(self) -> int:
        return len(self._entries)

    def vote(self, now: float, member: str, ballot: Ballot) -> Vote | None:
        """Record a ballot and answer it; None if it is outdated. Raises TableFullError."""
        entry = self._entry(now, ballot.key)
        claims, own = entry.claims, (member, ballot.session)
        before = claims.get(own)
        if before is None and len(claims) >= CLAIMS_MAX:
            first = min(claims, key=lambda each: claims[each].until)
            if claims[first].until > now:
                raise TableFullError(f"its lease has {CLAIMS_MAX} requests already")
            del claims[first]
        elif before is not None and ballot.number < before.number:
            return None
        elif before is not None and (before.until <= now or not ballot.duration):
            del claims[own]
        claims[own] = _Claim(ballot.number, now + min(ballot.duration, DURATION_MAX))
        ahead = list(claims.items())[: list(claims).index(own)]
        rivals = {name: None for (name, _), claim in ahead if claim.until > now and name != member}
        if not ballot.mark <= entry.mark <= ballot.mark_max:
            entry.mark, entry.mark_since = ballot.mark, min(ballot.mark_since, ballot.mark)
        entry.knows_holder |= ballot.is_holding
        named, uptime = tuple(rivals)[:RIVALS_MAX], now - self._started
        return Vote(
            self._name, ballot, named, entry.mark, uptime, entry.knows_holder, entry.mark_since
        )

    def _entry(self, now: float, key: bytes) -> _Entry:
        entries = self._entries
        if key not in entries and len(entries) >= KEYS_MAX:
            oldest = next(iter(entries))
            entry = entries.pop(oldest)
            if any(claim.until > now for claim in entry.claims.values()):
                entries[oldest] = entry  # the next ballot tries another one
                raise TableFullError(f"this node votes on {KEYS_MAX} leases already")
        entries[key] = entries.pop(key, _Entry())
        return entries[key]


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
    ) -> None:
        self._context = context
        self._table = table
        self._prober = prober
        self._sender = sender
        self._dropped = dropped
        self._claims = ClaimTable(table.local.name, context.time.now)
        context.sizes.add("leases", self._claims, KEYS_MAX)
        self._asked = acks.open_pings("ballots", ASKED_MAX, self._acked)

    def ask(self, voters: Iterable[str], ballot: Ballot, voted: Callable[[Vote], None]) -> None:
        """Send a ballot once; a `Notify` calls `voted` for each vote that arrives."""
        encoded = _VERSION + msgpack.encode(ballot)
        for name in voters:
            peer = self._table.get(name)
            if peer is self._table.local:
                if vote := self._vote(peer, ballot):
                    self._context.effects.append(Notify(partial(voted, vote)))
            elif peer is not None:
                seq = self._asked.open(_Question(name, ballot, voted))
                ping = self._prober.ping_message(seq, name)
                self._sender.send((encode(ping._replace(ballot=encoded)),), peer.address)

    def answer(self, ping: Ping, source: Address) -> None:
        """Vote on a member's ballot. Raises WireError."""
        peer = self._table.get(ping.source_node)
        if (
            peer is None
            or (unmap_ipv4(peer.addr), peer.port)
            != (unmap_ipv4(ping.source_addr), ping.source_port)
            or ping.node != self._table.local.name
            or not self._prober.may_answer(source)
        ):
            return
        if vote := self._vote(peer, _decode(ping.ballot, Ballot)):
            rivals, uptime = tuple(map(as_bytes, vote.rivals)), vote.uptime or 0.0
            answer = _Answer(rivals, vote.mark, uptime, vote.knows_holder, vote.mark_since)
            ack = Ack(ping.seq, _VERSION + msgpack.encode(answer))
            self._sender.send((encode(ack),), peer.address)

    def _vote(self, member: Peer, ballot: Ballot) -> Vote | None:
        try:
            return self._claims.vote(self._context.time.now, member.name, ballot)
        except TableFullError as error:
            self._dropped.add("ballot", member.address, error)
            return None

    def _acked(self, question: _Question, ack: Ack) -> None:
        """Pass on the vote in an ack. Raises WireError."""
        self._asked.close(ack.seq)
        name, ballot, voted = question
        vote = Vote(name, ballot)
        if ack.payload.startswith(_VERSION[:1]):
            answer = _decode(ack.payload, _Answer)
            rivals = tuple(each.decode("utf-8", "surrogateescape") for each in answer.rivals)
            vote = Vote(name, ballot, rivals, *structs.astuple(answer)[1:])
        self._context.effects.append(Notify(partial(voted, vote)))


class _Answer(Struct, array_like=True):
    """A vote on the wire; the fields are in the order of `Vote`."""

    rivals: Annotated[tuple[bytes, ...], Meta(max_length=RIVALS_MAX)]
    mark: _Number
    uptime: float
    knows_holder: bool
    mark_since: _Number = 0


def _decode(data: bytes, kind: type[T]) -> T:
    if not data.startswith(_VERSION):
        raise WireError("a ballot or vote of an unknown version")
    try:
        return msgpack.decode(data[len(_VERSION) :], type=kind)
    except (MsgspecError, RecursionError, UnicodeDecodeError) as error:
        raise WireError(f"an invalid ballot or vote: {error}") from None

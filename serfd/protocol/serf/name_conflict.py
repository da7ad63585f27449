"""Conflicts over names: two nodes claim the same name, and the cluster votes (spec/serf 12.2)."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from enum import Enum, auto
from math import inf

from serfd.base.bounded import BoundedMap
from serfd.base.errors import CommandError, WireError
from serfd.base.text import shown
from serfd.events import Member, QueryAnswer, QueryDone, Status
from serfd.protocol.context import Context
from serfd.protocol.effects import Address, Stop
from serfd.protocol.gossip.peer import Peer, socket_address
from serfd.protocol.serf.members import MemberRecord, Members, tags_of
from serfd.protocol.serf.query_receiver import QueryReceiver
from serfd.protocol.serf.query_sender import QuerySender
from serfd.protocol.serf.query_values import HeardQuery, QueryParams
from serfd.protocol.wire.serf_messages import (
    CONFLICT_RESPONSE,
    ConflictMember,
    ConflictResponse,
    decode,
    encode,
)
from serfd.protocol.wire.swim_messages import Alive

QUERY = "_serf_conflict"
LOG_INTERVAL = 15.0
"""Seconds until a conflict over the same name is logged again."""
LOGGED_MAX = 4096
"""Names whose conflicts have been logged recently."""


def whois(record: MemberRecord | None) -> ConflictResponse:
    """Return what this node knows about a name."""
    if record is None:
        return ConflictResponse(None)
    peer = record.peer
    tags = dict(tags_of(peer.meta))
    return ConflictResponse(
        ConflictMember(peer.name, peer.addr, peer.port, tags, record.status, peer.versions)
    )


class NameVerdict(Enum):
    """The outcome of a vote over this node's name."""

    KEEP = auto()
    QUIT = auto()
    """The majority considers another node the holder."""


@dataclass(eq=False, repr=False)
class ConflictVote:
    """Counts the members that consider this node the holder of its name.

    It is the `Asker` of a query to all members. Each host has one vote, that of the majority of its
    members, because anybody can invent any number of members at an address of their own. Votes that
    come from another address than the voter's do not count. A host has no vote for itself;
    otherwise such a member alone could stop this node while the answers of others are lost. A tie
    stops neither claimant, for the same reason; in Serf it stops both.
    """

    has_enough = False

    context: Context
    local: Peer
    members: Members
    _: KW_ONLY
    report: Callable[[NameVerdict], None]

    def __post_init__(self) -> None:
        self._votes_by_host: dict[str, list[bool]] = {}
        """True is a vote for this node."""

    def answered(self, answer: QueryAnswer) -> None:
        """A member reports at which address it knows the name."""
        sender = shown(answer.sender)
        try:
            response = decode(answer.payload, [CONFLICT_RESPONSE])
        except WireError as error:
            self.context.log.error_limited(
                "vote", "Failed to decode conflict query response of %s: %s", sender, error
            )
            return
        assert isinstance(response, ConflictResponse)
        voter = self.members.get(answer.sender)
        if voter is None:
            return
        local = self.local.address
        holder = _address(response.member)
        host = voter.peer.address.host
        # A voter on the rival's host does not count for the rival. Any other answer that names
        # another address than this node's, or none, is a vote against this node.
        if holder is not None and holder.host == host != local.host:
            return
        self._votes_by_host.setdefault(host, []).append(holder == local)

    def over(self, done: QueryDone) -> None:
        log = self.context.log
        # A host is in favour if at least half of its members are.
        in_favour = sum(2 * sum(votes) >= len(votes) for votes in self._votes_by_host.values())
        hosts = len(self._votes_by_host)
        votes = (in_favour, hosts)
        if not hosts:
            # In Serf two lone nodes both exit; here a stranger's claim alone is not enough.
            log.error("Name conflict query got no answers; keeping the name")
        elif 2 * in_favour > hosts:
            log.info("majority in name conflict resolution [%d / %d]", *votes)
        elif 2 * in_favour == hosts:
            log.error("tie in name conflict resolution, keeping the name [%d / %d]", *votes)
        else:
            log.warning("minority in name conflict resolution, quitting [%d / %d]", *votes)
            self.report(NameVerdict.QUIT)
            return
        self.report(NameVerdict.KEEP)


@dataclass(eq=False, repr=False)
class NameConflicts:
    """Logs conflicts over names, and lets the cluster vote about this node's name."""

    context: Context
    local: Peer
    members: Members
    sender: QuerySender
    receiver: QueryReceiver
    _: KW_ONLY
    is_voting_enabled: bool

    def __post_init__(self) -> None:
        self._logged_at: BoundedMap[str, float] = self.context.sizes.mapping(
            "logged name conflicts", LOGGED_MAX
        )
        self.is_voting = False
        """Whether this node may have to give up its name, or has been told to."""

    def seen(self, held: Peer, rumour: Alive) -> None:
        """Two addresses claim one name: log it, at most once in `LOG_INTERVAL`."""
        now = self.context.now
        if now - self._logged_at.get(held.name, -inf) < LOG_INTERVAL:
            return
        self._logged_at.renew(held.name, now)
        claimant = Member(rumour.node, rumour.addr, rumour.port, {}, Status.NONE, rumour.vsn)
        if held is self.local:
            self.context.log.error_limited(
                "own name",
                "Node name conflicts with another node at %s. Names must be unique!",
                claimant.address,
            )
        else:
            self.context.log.warn_limited(
                "name",
                "Name conflict for %s: both %s and %s are claiming it",
                shown(held.name),
                held.address,
                claimant.address,
            )

    def contested(self) -> None:
        """Another node answers to this node's name: let the cluster decide."""
        if not self.is_voting_enabled or self.is_voting:
            return
        name = self.local.name.encode("utf-8", "surrogateescape")
        vote = ConflictVote(self.context, self.local, self.members, report=self._vote_over)
        try:
            params = QueryParams(wait_all=True, own_address_only=True)
            self.sender.ask(QUERY, name, params, vote)
            self.is_voting = True
        except CommandError as error:
            self.context.log.error_limited(
                "vote", "cannot hold a vote over this node's name: %s", error
            )

    def answer(self, heard: HeardQuery) -> None:
        """Answer another node's query about a name, unless it is this node's own."""
        name = heard.message.payload.decode("utf-8", "surrogateescape")
        # The two claimants have no vote.
        if name == self.local.name:
            return
        try:
            self.receiver.answer(heard, encode(whois(self.members.get(name))))
        except CommandError as error:
            self.context.log.error_limited(
                "answer", "failed to respond to conflict query: %s", error
            )

    def _vote_over(self, verdict: NameVerdict) -> None:
        # After QUIT, `is_voting` stays set: a joining node must not become trusted as it stops.
        if verdict is NameVerdict.QUIT:
            self.context.effects.append(Stop("another node bears this node's name"))
        else:
            self.is_voting = False


def _address(member: ConflictMember | None) -> Address | None:
    if member is None or len(member.addr) not in (4, 16):
        return None
    return socket_address(member.addr, member.port)

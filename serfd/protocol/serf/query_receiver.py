"""The queries that reach this node: whether they are meant for it, and its answers (spec/serf 11).

They include this node's own queries, which it may answer like any member. Answers are rationed
unless the asker is a member at the address that the query names.
"""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass

from serfd.base.bounded import BoundedMap
from serfd.base.errors import AnswerTooLong, CommandError, WireError
from serfd.base.limits import Bucket, Rates
from serfd.base.text import shown
from serfd.events import Query
from serfd.protocol.context import Context
from serfd.protocol.effects import Address, Emit
from serfd.protocol.gossip.memberlist import Memberlist
from serfd.protocol.gossip.peer import socket_address
from serfd.protocol.serf.handled import Handled, digest_of
from serfd.protocol.serf.heard_queries import HEARD_MAX, HeardQueries, QueryKey
from serfd.protocol.serf.lamport import LamportClock
from serfd.protocol.serf.members import Members
from serfd.protocol.serf.own_tags import OwnTags
from serfd.protocol.serf.patterns import CompileBudget
from serfd.protocol.serf.query_values import (
    ASKED_AGAIN_MAX,
    INTERNAL,
    QUERY_TIMEOUT_MAX,
    HeardQuery,
    check_size,
    is_meant,
)
from serfd.protocol.serf.recent_ring import RecentRing
from serfd.protocol.wire.serf_messages import (
    NO_BROADCAST,
    WANTS_ACK,
    WANTS_FAILURES,
    QueryMessage,
    Relay,
    encode,
)

RELAYS_MAX = 5
"""Members that this node asks to relay one answer, even if the query requests more. Each relay
costs two packets; with three of them, 99.8 % of all answers arrive although a tenth of all packets
is lost."""
RELAYS_RATE = 100.0
RELAYS_BURST = 500.0
"""Relays for one address, per second and in one moment; further answers are sent directly only."""
STRANGERS_RATE = 2.0
STRANGERS_BURST = 20.0
"""Answers to addresses that are not the asker's as a member, per second and in one moment. A member
may ask before others have heard of it; but anyone can put another host's address into a query."""
INTERNAL_RATE = 10.0
INTERNAL_BURST = 100.0
"""Answers to Serf's own queries for one address, per second and in one moment. They are much longer
than a forged question about a name; an owner who changes many keys needs a few dozen."""
REPEATABLE_MAX = 256
"""Queries whose answers are kept in order to be sent again: the latest ones."""
RELAY_PROTOCOL_MIN = 5
"""The first version of memberlist's protocol with which a member can relay."""
_RESPONSE = b"\x05"  # the first byte of an answer to a query, which gives its type


@dataclass(eq=False, repr=False)
class QueryReceiver:
    """Queries of other nodes and of this node, each until its deadline."""

    context: Context
    own_name: str
    own_tags: OwnTags
    members: Members
    memberlist: Memberlist
    _: KW_ONLY
    answer_internal: Callable[[HeardQuery], None]
    """Is called with each of Serf's own queries."""
    response_size_limit: int
    """Bytes of an encoded answer."""

    def __post_init__(self) -> None:
        self.clock = LamportClock()
        self.compile_budget = CompileBudget()
        self._recent_ids: RecentRing[int] = RecentRing()
        self.handled = Handled()
        self._has_joined = False
        self._answerable = HeardQueries()
        self.context.sizes.add("heard queries", self._answerable, HEARD_MAX)
        self._repeatable: BoundedMap[QueryKey, HeardQuery] = self.context.sizes.mapping(
            "repeatable queries", REPEATABLE_MAX
        )
        self._relay_rates = Rates(RELAYS_RATE, RELAYS_BURST)
        self._stranger_rate = Bucket(STRANGERS_RATE, STRANGERS_BURST)
        self._internal_rates = Rates(INTERNAL_RATE, INTERNAL_BURST)

    def clock_learned(self, ltime: int, handled: bytes, *, asked: bool) -> None:
        """Adopt the digests of the queries that a member has `handled`, all before `ltime`.

        This applies only when this node has just joined. Those queries are not meant for it: after
        a restart, a recorded query would otherwise reach its handlers again.
        """
        if not self._has_joined:
            # A state that this node has not asked for may be a replay, so the next one is adopted
            # too.
            self._has_joined = asked
            ltime = min(ltime, self.clock.time)
            self.handled.joined(handled, clock=ltime, assumed_past=ltime)

    def heard(self, message: QueryMessage) -> bool:
        """A query arrived. Return whether it is new, so that it must be passed on.

        Raises WireError if it is too long, or its Lamport time is out of reach.
        """
        check_size(message)
        self.clock.observe(message.ltime)
        if not self._recent_ids.is_new(message.ltime, message.id, self.clock.time):
            # Gossip brings copies by itself. But a copy with this flag comes straight from the
            # asker, which still lacks this node's ack or answer.
            if message.flags & NO_BROADCAST:
                self._repeat(message)
            return False
        self.context.metrics.count_one_of("serf.queries", message.name)
        is_internal = message.name.startswith(INTERNAL)
        if not is_internal:
            digest = digest_of(message.ltime, b"%d" % message.id)
            # It is from before this node's restart or join: passed on, but not delivered.
            if digest in self.handled:
                return True
            self.handled.add(digest)
        # A stranger can make up any name, so all names that are not members' become None. They
        # share one budget for compiling filters, and one allowance of open queries.
        known = self.members.get(message.source_node) is not None
        asker = message.source_node if known else None
        if not self._is_meant(message, asker):
            return True
        timeout = min(message.timeout_ns / 1e9, QUERY_TIMEOUT_MAX)
        query = HeardQuery(message, self.context.now + timeout)
        self._repeatable[message.ltime, message.id] = query
        if message.flags & WANTS_ACK:
            self._send(query, encode(query.acknowledgement(self.own_name)))
        # Its deadline has passed on arrival, so it gets an ack at most.
        if timeout <= 0:
            return True
        if is_internal:
            # It is answered now, so it needs no place among those that may be answered later.
            self.answer_internal(query)
            return True
        self._keep(query, asker)
        self.context.effects.append(Emit(query.event))
        return True

    def forget(self, key: QueryKey) -> None:
        """A query can no longer be answered: it has expired, or this node has withdrawn it."""
        self._answerable.remove(key)
        self.context.timers.cancel_call(self.forget, key)

    def respond(self, query: Query, payload: bytes) -> None:
        """Answer for the node's owner.

        Raises CommandError if the answer is too long, too late, or not the first.
        """
        heard = self._answerable.get((query.ltime, query.id))
        if heard is None:
            raise CommandError("response is past the deadline")
        try:
            self.answer(heard, payload)
        except AnswerTooLong:
            limit = f"query_response_size_limit = {self.response_size_limit}"
            self.report_failure(query, f"its answer is too large for {limit}")
            raise

    def report_failure(self, query: Query, reason: str) -> None:
        """Tell an asker that wants it why a handler has failed; the query can still be answered.

        Only the first failure is sent, and none after an answer or after the deadline.
        """
        heard = self._answerable.get((query.ltime, query.id))
        if heard is None or heard.answered or heard.has_failed:
            return
        asked = heard.message
        # The reason names this node's plugins and scripts, which is nothing for a stranger.
        if asked.flags & WANTS_FAILURES and self._is_from_member(asked):
            heard.has_failed = True
            self._send(heard, encode(heard.failure(self.own_name, reason)))

    def answer(self, heard: HeardQuery, payload: bytes) -> None:
        """Send an answer. Raises CommandError if it is too long, not the first, or over a rate."""
        encoded = encode(heard.response(self.own_name, payload))
        if len(encoded) > self.response_size_limit:
            raise AnswerTooLong(f"response exceeds limit of {self.response_size_limit} bytes")
        if heard.answered:
            raise CommandError("response already sent")
        asked = heard.message
        is_internal = asked.name.startswith(INTERNAL)
        if is_internal and not self._internal_rates.of(asked.addr).take(self.context.now):
            raise CommandError("too many answers to one address")
        heard.answered = True
        heard.repeated = 0  # Requests that came before the answer could not repeat it.
        self._answerable.answered((asked.ltime, asked.id))
        self._send(heard, encoded)

    def relay(self, message: Relay, source: Address) -> None:
        """Pass on another member's answer to the member that asked.

        Other messages and other addresses are refused, so that the node is not an open relay. So
        are long answers, and several in one packet: compressed, they cost their sender little.
        """
        target = self.members.get(message.name)
        if (
            len(message.addr) not in (4, 16)
            or target is None
            or target.peer.address != socket_address(message.addr, message.port)
            or message.inner[:1] != _RESPONSE
            or len(message.inner) > self.response_size_limit
        ):
            self.context.log.warn_limited(
                "relay", "refused to relay a message of %s to %s", source, shown(message.name)
            )
            return
        if self.memberlist.prober.may_answer(source):
            self.memberlist.sender.send_user(message.inner, target.peer.address)

    def _is_meant(self, message: QueryMessage, asker: str | None) -> bool:
        """Whether a query's filters match this node; an invalid filter is logged."""
        try:
            return is_meant(
                message.filters,
                self.own_name,
                self.own_tags.tags,
                may_compile=lambda pattern: self.compile_budget.pay(
                    pattern, asker, self.context.now
                ),
            )
        except WireError as error:
            name = shown(message.name)
            source = shown(message.source_node)
            self.context.log.warn_limited("filters", "query %s of %s: %s", name, source, error)
            return False

    def _repeat(self, message: QueryMessage) -> None:
        """Send all messages about a query again: the asker lacks the ack or the answer."""
        query = self._repeatable.get((message.ltime, message.id))
        if query is None or query.repeated >= ASKED_AGAIN_MAX:
            return
        query.repeated += 1
        for encoded in query.sent[:]:
            self._send(query, encoded, again=True)

    def _keep(self, query: HeardQuery, asker: str | None) -> None:
        """Keep a query until its deadline, so that this node's owner can answer it."""
        key = query.message.ltime, query.message.id
        displaced = self._answerable.add(key, query, asker)
        self.context.timers.call_at(query.deadline, self.forget, key)
        if displaced is not None:
            self.forget(displaced)
            self.context.log.warn_limited(
                "queries",
                "Too many open queries of %s: an older query can no longer be answered",
                shown(query.message.source_node),
            )

    def _is_from_member(self, message: QueryMessage) -> bool:
        """Whether the address for a query's answers is that of the member which it names."""
        asker = self.members.get(message.source_node)
        if asker is None or len(message.addr) not in (4, 16):
            return False
        return asker.peer.address == socket_address(message.addr, message.port)

    def _send(self, heard: HeardQuery, encoded: bytes, *, again: bool = False) -> None:
        """Send a message directly to the asker, and through relays as it requests (spec/serf 11.6).

        With `again`, send it only directly.
        """
        message = heard.message
        if len(message.addr) not in (4, 16):
            self.context.log.debug("query %s has no address to answer to", shown(message.name))
            return
        to = socket_address(message.addr, message.port)
        is_stranger = not self._is_from_member(message)
        if is_stranger and not self._stranger_rate.take(self.context.now):
            self.context.log.warn_limited(
                "stranger",
                "Not answering query %s of %s: %s is not its address as a member",
                shown(message.name),
                shown(message.source_node),
                to,
            )
            return
        self.memberlist.sender.send_user(encoded, to)
        # Members do not relay to strangers.
        if is_stranger or again:
            return
        heard.sent.append(encoded)
        # As in Serf, nothing is relayed if there are fewer other members than relays requested.
        if not message.relay_factor or len(self.members) < message.relay_factor + 1:
            return
        relays = min(message.relay_factor, RELAYS_MAX)
        if not self._relay_rates.of(to).take(self.context.now, relays):
            self.context.log.warn_limited(
                "relays", "Too many answers to relay to %s", shown(message.source_node)
            )
            return
        relayed = encode(Relay(message.addr, message.port, message.source_node, encoded))
        if len(relayed) > self.response_size_limit:
            self.context.log.warn_limited(
                "long answer", "the answer to %s is too long to be relayed", shown(message.name)
            )
            return
        for peer in self.memberlist.table.choose_alive(relays, self.context.rng):
            if peer.protocol_max >= RELAY_PROTOCOL_MIN:
                self.memberlist.sender.send_user(relayed, peer.address)

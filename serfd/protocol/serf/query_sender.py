"""The queries that this node asks: sent, asked again, answers collected (spec/serf 10, 11.7)."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from serfd.base.errors import CommandError, WireError
from serfd.base.text import shown
from serfd.config.settings import Config
from serfd.events import QueryAnswer, QueryDone, Status
from serfd.protocol.context import Context
from serfd.protocol.effects import Address, Answer, Command, Effect, Finish
from serfd.protocol.gossip.memberlist import Memberlist
from serfd.protocol.gossip.outbox import OutboxTopic
from serfd.protocol.serf.members import Members, tags_of
from serfd.protocol.serf.query_receiver import QueryReceiver
from serfd.protocol.serf.query_values import (
    ASKED_AGAIN_MAX,
    INTERNAL,
    INTERNAL_OPEN_MAX,
    PING,
    QUERIES_OPEN_MAX,
    QUERY_TIMEOUT_MAX,
    OpenQuery,
    QueryParams,
    encode_filters,
    is_meant,
)
from serfd.protocol.wire.serf_messages import (
    IS_ACK,
    IS_FAILURE,
    NO_BROADCAST,
    WANTS_ACK,
    WANTS_FAILURES,
    QueryMessage,
    QueryResponse,
    encode,
)

QUERY_PROTOCOL_MIN = 4
"""The first version of Serf's protocol that has queries."""
ASK_AGAIN_AFTER = 1.0
"""Seconds after which members that have not answered get the query again, directly and normally
twice; or a quarter of the query's timeout if that is less. An answer is one packet, which may be
lost."""
ASKED_AGAIN_LOSSY_MAX = 5
"""How many times they get it while this node loses packets; the further times follow twice as fast.
If 30 % are lost, half of the requests bring nothing: two bring 92 % of the answers, five 97 %."""
ASKED_AGAIN_MEMBERS = 64
"""Members that are asked again at a time; of more, a random sample."""


class Asker(Protocol):
    """Receives the answers to one query."""

    def answered(self, answer: QueryAnswer) -> None:
        """A member answered or acknowledged; only the first of each kind from each member."""

    @property
    def has_enough(self) -> bool:
        """Whether more answers would change nothing."""

    def over(self, done: QueryDone) -> None:
        """The query has ended; no more answers will come."""


@dataclass(eq=False, repr=False)
class UserAsker:
    """Passes every answer, as an effect, to the command by which the node's owner has asked."""

    has_enough = False

    _effects: list[Effect]
    command: Command[QueryDone]

    def answered(self, answer: QueryAnswer) -> None:
        self._effects.append(Answer(self.command, answer))

    def over(self, done: QueryDone) -> None:
        self._effects.append(Finish(self.command, done))


@dataclass(eq=False, repr=False)
class QuerySender:
    """Queries of this node, each until it is answered or its deadline has passed."""

    context: Context
    config: Config
    own_name: str
    members: Members
    memberlist: Memberlist
    receiver: QueryReceiver
    """It gets this node's own queries too: a node may answer itself."""

    def __post_init__(self) -> None:
        # By Lamport time, which differs between the queries of one node.
        self._open: dict[int, OpenQuery] = {}
        self._askers: dict[int, Asker] = {}
        self._messages: dict[int, QueryMessage] = {}
        self.context.sizes.add("open queries", self._open, QUERIES_OPEN_MAX + INTERNAL_OPEN_MAX)

    @property
    def default_timeout(self) -> float:
        """Seconds; depends on the size of the cluster (spec/serf 10)."""
        config = self.config
        rounds = math.ceil(math.log10(self.memberlist.table.present + 1))
        return config.gossip.gossip_interval * config.query_timeout_mult * rounds

    def ask(self, name: str, payload: bytes, params: QueryParams, asker: Asker) -> None:
        """Send a query to all members.

        Raises CommandError if the query cannot be sent; then nothing was sent.
        """
        config = self.config
        memberlist = self.memberlist
        if config.protocol < QUERY_PROTOCOL_MIN:
            raise CommandError("Feature not supported")
        # Serf's internal queries are few, and must not wait for others, so the limit spares them.
        # `PING`, which members only acknowledge, counts as an ordinary query here.
        internal = name.startswith(INTERNAL) and name != PING
        if not internal and len(self._open) >= QUERIES_OPEN_MAX:
            raise CommandError(f"{QUERIES_OPEN_MAX} queries are open already; try later")
        timeout = min(params.timeout or self.default_timeout, QUERY_TIMEOUT_MAX)
        local = memberlist.local
        message = QueryMessage(
            ltime=self.receiver.clock.time,
            id=self.context.rng.getrandbits(31),
            addr=local.addr,
            port=local.port,
            source_node=self.own_name,
            filters=encode_filters(params),
            flags=_flags_of(params),
            relay_factor=params.relay_factor,
            timeout_ns=int(timeout * 1e9),
            name=name,
            payload=payload,
        )
        encoded = encode(message)
        if len(encoded) > config.query_size_limit:
            raise CommandError(f"query exceeds limit of {config.query_size_limit} bytes")
        if len(encoded) > memberlist.outbox.message_max:
            fits = memberlist.outbox.message_max
            raise CommandError(f"query exceeds limit of {fits} bytes: it fits no packet")
        audience = self._audience(message.filters)
        assert message.ltime not in self._open  # the clock only goes forward
        self._open[message.ltime] = OpenQuery(
            message.id, params, audience, acks_suffice=name == PING
        )
        self._askers[message.ltime] = asker
        self._messages[message.ltime] = message
        self.context.call_later(max(0.0, timeout), self.over, message.ltime)
        self.context.call_later(_ask_again_pause(timeout), self._ask_again, message.ltime)
        # Deliver the query to this node too. That also advances the Lamport clock.
        self.receiver.heard(message)
        if memberlist.table.anyone_else:
            memberlist.outbox.add(OutboxTopic.QUERY, encoded)

    def is_own(self, message: QueryMessage) -> bool:
        """Whether this is an open query of this node."""
        asked = self._open.get(message.ltime)
        return asked is not None and asked.id == message.id

    def response(self, message: QueryResponse, source: Address) -> None:
        """A response, an acknowledgement or the report of a failure arrived."""
        asked = self._open.get(message.ltime)
        if asked is None or asked.id != message.id:
            self.context.log.debug("reply for non-running query (LTime: %d)", message.ltime)
            return
        member = self.members.get(message.sender)
        if member is None:
            self.context.log.warn_limited(
                "answer", "query answered by %s, which is not a member", shown(message.sender)
            )
            return
        if asked.params.own_address_only and member.peer.address.host != source.host:
            self.context.log.warn_limited(
                "address", "Ignoring an answer of %s from %s", shown(message.sender), source
            )
            return
        if message.flags & IS_ACK and message.flags & IS_FAILURE:
            if failure := asked.take_failure(message):
                self._askers[message.ltime].answered(failure)
            return
        answer = asked.take(message)
        kind = "acks" if message.flags & IS_ACK else "responses"
        if answer is None:
            self.context.metrics.count(f"serf.query_duplicate_{kind}")
            return
        self.context.metrics.count(f"serf.query_{kind}")
        asker = self._askers[message.ltime]
        asker.answered(answer)
        if asker.has_enough or asked.is_answered:
            self.over(message.ltime)

    def _ask_again(self, ltime: int) -> None:
        """Send a query again to the members that have not answered it.

        It is the same query, so a member that is about to answer ignores it. A member that has
        answered sends its answer again; HashiCorp's Serf does not.
        """
        asked = self._open[ltime]
        message = self._messages[ltime]
        missing = asked.missing
        if len(missing) > ASKED_AGAIN_MEMBERS:
            missing = self.context.rng.sample(missing, ASKED_AGAIN_MEMBERS)
        again = encode(message._replace(flags=message.flags | NO_BROADCAST))
        for name in missing:
            record = self.members.get(name)
            if record is not None and name != self.own_name:
                self.memberlist.sender.send_user(again, record.peer.address)
        asked.asked_again += 1
        pause = _ask_again_pause(message.timeout_ns / 1e9)
        if asked.asked_again < ASKED_AGAIN_MAX:
            self.context.call_later(pause, self._ask_again, ltime)
        elif asked.asked_again < ASKED_AGAIN_LOSSY_MAX and self.memberlist.is_lossy:
            self.context.call_later(self.memberlist.lag.stretch(pause / 2), self._ask_again, ltime)

    def over(self, ltime: int) -> None:
        """End a query of this node: all members have answered, or its deadline has passed."""
        asker = self._askers[ltime]
        asker.over(self._close(ltime).done)

    def forget(self, command: Command[QueryDone]) -> bool:
        """End the query of this command, without a result. Return whether there is one."""
        for ltime, asker in self._askers.items():
            if isinstance(asker, UserAsker) and asker.command is command:
                self.receiver.forget((ltime, self._close(ltime).id))
                return True
        return False

    def member_gone(self, name: str) -> None:
        """A member left or failed: do not wait for its answers."""
        for ltime, asked in list(self._open.items()):
            asked.forget(name)
            if asked.is_answered:
                self.over(ltime)

    def _close(self, ltime: int) -> OpenQuery:
        self.context.timers.cancel_call(self.over, ltime)
        self.context.timers.cancel_call(self._ask_again, ltime)
        del self._messages[ltime]
        del self._askers[ltime]
        return self._open.pop(ltime)

    def _audience(self, filters: Sequence[bytes]) -> set[str]:
        """Return the names of the living members that match; an invalid filter matches none."""
        peers = [r.peer for r in self.members if r.status is Status.ALIVE]
        try:
            return {
                p.name
                for p in peers
                if is_meant(filters, p.name, tags_of(p.meta), may_compile=self._compile_for_owner)
            }
        except WireError:
            return set()

    def _compile_for_owner(self, pattern: bytes) -> bool:
        # The time for compiling patterns is rationed only for other nodes' queries.
        self.receiver.compile_budget.allow(pattern)
        return True


def _flags_of(params: QueryParams) -> int:
    flags = WANTS_ACK if params.want_ack else 0
    if params.want_failures:
        flags |= WANTS_FAILURES
    return flags


def _ask_again_pause(timeout: float) -> float:
    return min(ASK_AGAIN_AFTER, max(0.0, timeout) / 4)

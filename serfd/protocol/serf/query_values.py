"""Values of queries: parameters, filters, and which members answered (spec/serf 10 to 12)."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from serfd.base.errors import CommandError, WireError
from serfd.base.problems import printable
from serfd.events import Query, QueryAnswer, QueryDone
from serfd.protocol.serf.patterns import matcher
from serfd.protocol.wire.gomsgpack import as_bytes, pack, string, unpack, unpack_list
from serfd.protocol.wire.serf_messages import IS_ACK, IS_FAILURE, QueryMessage, QueryResponse

QUERIES_OPEN_MAX = 1024
"""Queries of this node that are open at the same time; Serf's internal queries are not counted."""
INTERNAL_OPEN_MAX = 2
"""Serf's internal queries of this node at a time: a change of keys, and a vote over a name."""
QUERY_TIMEOUT_MAX = 86_400.0
"""Seconds; a longer timeout, from a peer or from this node's owner, is cut to this."""
ASKED_AGAIN_MAX = 2
"""How many times a member is asked again, and how many times it repeats what it answered."""
ANSWERS_MAX = 100_000
"""Members whose answers to one query are remembered, to recognize duplicates."""
QUERY_SIZE_MAX = 9216
"""Bytes of a query's name, payload and filters: `query_size_limit` cannot be higher. A real agent's
query fits a packet."""
FILTERS_MAX = 64
"""Filters of one query; a query with more matches no node."""
PATTERNS_SIZE_MAX = 1024
"""Bytes of all patterns of one query. What compiling them costs is limited by `CompileBudget`."""
REASON_MAX = 200
"""Bytes of the reason with which a member reports that its handler has failed."""
INTERNAL = "_serf_"
"""Queries whose name starts with this are Serf's own."""
PING = "_serf_ping"
"""A query that is only acknowledged, never answered: it shows which members are reached."""

_BY_NODE = 0
_BY_TAG = 1


class QueryParams(NamedTuple):
    """How a query is asked."""

    nodes: Sequence[str] = ()
    """Only these members answer; empty: all members."""
    tags: Mapping[str, str] = {}
    """Only members whose tags match these patterns (Go's regular expressions) answer."""
    want_ack: bool = False
    relay_factor: int = 0
    """How many other members relay each answer, in case it cannot be sent directly; 0 to 255."""
    timeout: float = 0.0
    """Seconds; 0: depends on the size of the cluster."""
    wait_all: bool = False
    """Whether to wait for the timeout even if all members have answered, as Serf does."""
    own_address_only: bool = False
    """Whether an answer counts only if it comes from the answering member's address; otherwise,
    anyone can answer in the name of others."""
    want_failures: bool = False
    """Whether the answers include each `QueryFailure`."""


class QueryFailure(QueryAnswer):
    """A member's report that a handler has failed. Like an acknowledgement, it is no answer.

    Another handler of that member may still answer, so the query goes on.
    """

    __slots__ = ()

    @property
    def reason(self) -> str:
        """Why the handler has failed, as one line for people."""
        return printable(self.payload.decode(errors="replace"))


EVERYBODY = QueryParams()
"""All members, without acknowledgements, with the default timeout."""


def encode_filters(params: QueryParams) -> tuple[bytes, ...]:
    """Return the filters, each encoded as a query carries it."""
    filters: list[bytes] = []
    if params.nodes:
        filters.append(bytes((_BY_NODE,)) + pack(list(params.nodes)))
    for tag in params.tags:
        filters.append(bytes((_BY_TAG,)) + pack({"Expr": params.tags[tag], "Tag": tag}))
    return tuple(filters)


def is_meant(
    filters: Iterable[bytes],
    name: str,
    tags: Mapping[str, str],
    *,
    may_compile: Callable[[bytes], bool] = lambda _: True,
) -> bool:
    """Whether all filters match a node with this name and these tags (spec/serf 11).

    `may_compile` is called before each pattern is compiled. Raises WireError for a filter that is
    invalid or must not be compiled; such a filter matches no node.
    """
    patterns_size = 0
    for count, raw_filter in enumerate(filters):
        if count >= FILTERS_MAX:
            raise WireError(f"query: more than {FILTERS_MAX} filters")
        if not raw_filter:
            # It crashes real agents.
            raise WireError("query: an empty filter")
        if raw_filter[0] == _BY_NODE:
            if as_bytes(name) not in unpack_list(raw_filter[1:], "query: node filter"):
                return False
        elif raw_filter[0] == _BY_TAG:
            fields = unpack(raw_filter[1:], "query: tag filter")
            tag = string(fields, "query: tag filter", b"Tag")
            pattern = string(fields, "query: tag filter", b"Expr")
            encoded = as_bytes(pattern)
            patterns_size += len(encoded)
            if patterns_size > PATTERNS_SIZE_MAX:
                raise WireError(f"query: patterns of more than {PATTERNS_SIZE_MAX} bytes")
            if not may_compile(encoded):
                raise WireError("query: its sender had too many patterns compiled just now")
            try:
                found = matcher(pattern, whole=False)
            except ValueError as error:
                raise WireError(f"query: pattern {pattern[:80]!r}: {error}") from None
            if not found(tags.get(tag, "")):
                return False
        else:
            raise WireError(f"query: unknown filter type {raw_filter[0]}")
    return True


def check_size(message: QueryMessage) -> None:
    """Raise WireError if a query is too long to be kept, or to have its filters evaluated."""
    size = len(as_bytes(message.name)) + len(message.payload) + sum(map(len, message.filters))
    if size > QUERY_SIZE_MAX:
        raise WireError(f"a query of {size} bytes, at most {QUERY_SIZE_MAX} are possible")


class OpenQuery:
    """A query that this node has asked, and which members have answered it (spec/serf 11.7)."""

    __slots__ = (
        "_acks",
        "_acks_suffice",
        "_awaited",
        "_failures",
        "_responses",
        "asked_again",
        "id",
        "params",
    )

    def __init__(
        self,
        number: int,
        params: QueryParams,
        audience: set[str],
        *,
        acks_suffice: bool = False,
    ) -> None:
        """`number`: the query's id. `audience`: the living members that match the filters.

        `acks_suffice`: members only acknowledge this query, they never respond.
        """
        self.id = number
        self.params = params
        self._acks_suffice = acks_suffice and params.want_ack
        self._awaited = audience
        self._acks: set[str] = set()
        self._responses: set[str] = set()
        self._failures: set[str] = set()
        self.asked_again = 0
        """How many times the members that had not answered were asked again."""

    def take(self, message: QueryResponse) -> QueryAnswer | None:
        """Count an answer. Return None if it is a duplicate, or exceeds the limit."""
        is_ack = bool(message.flags & IS_ACK)
        seen = self._acks if is_ack else self._responses
        if message.sender in seen or len(seen) >= ANSWERS_MAX:
            return None
        seen.add(message.sender)
        return QueryAnswer(message.sender, message.payload, is_ack)

    def take_failure(self, message: QueryResponse) -> QueryFailure | None:
        """Count a report of a failure. Return None unless it is the first news from its member."""
        sender = message.sender
        is_known = sender in self._failures or sender in self._responses
        if is_known or not self.params.want_failures or len(self._failures) >= ANSWERS_MAX:
            return None
        self._failures.add(sender)
        return QueryFailure(sender, message.payload[:REASON_MAX], is_ack=True)

    @property
    def is_answered(self) -> bool:
        """Whether all members that match have answered, so that no more answers can arrive."""
        if self.params.wait_all or not self._awaited:
            return False
        done = self._acks_suffice or self._awaited <= self._responses
        return done and (not self.params.want_ack or self._awaited <= self._acks)

    @property
    def missing(self) -> list[str]:
        """The members whose answer or acknowledgement is missing, in alphabetical order."""
        missing = set() if self._acks_suffice else self._awaited - self._responses
        if self.params.want_ack:
            missing |= self._awaited - self._acks
        return sorted(missing)

    def forget(self, name: str) -> None:
        """A member is gone: do not wait for its answer."""
        self._awaited.discard(name)

    @property
    def done(self) -> QueryDone:
        """The outcome so far."""
        return QueryDone(len(self._acks), len(self._responses), len(self._awaited))


class HeardQuery(Struct, eq=False):
    """A query that this node may answer once, until its deadline."""

    message: QueryMessage
    deadline: float
    answered: bool = False
    has_failed: bool = False
    sent: list[bytes] = []
    """The messages sent to the asker, encoded: the acknowledgement, a failure and the answer."""
    repeated: int = 0
    """How many times these messages were sent again."""

    __repr__ = object.__repr__  # a Struct's would show the payload, which may be a key

    @property
    def event(self) -> Query:
        """The query as this node's owner sees it."""
        m = self.message
        return Query(m.ltime, m.id, m.name, m.payload, m.source_node, self.deadline)

    def response(self, name: str, payload: bytes) -> QueryResponse:
        """Return this node's answer, unsent."""
        return QueryResponse(self.message.ltime, self.message.id, name, 0, payload)

    def acknowledgement(self, name: str) -> QueryResponse:
        """Return this node's acknowledgement, unsent."""
        return QueryResponse(self.message.ltime, self.message.id, name, IS_ACK, b"")

    def failure(self, name: str, reason: str) -> QueryResponse:
        """Return this node's report that a handler has failed, unsent."""
        payload = reason.encode(errors="replace")[:REASON_MAX]
        asked = self.message
        return QueryResponse(asked.ltime, asked.id, name, IS_ACK | IS_FAILURE, payload)


def check_name(name: str, payload: bytes) -> None:
    """Raise CommandError for a name that is reserved for Serf's own queries, except a bare ping."""
    if name.startswith(INTERNAL) and not (name == PING and not payload):
        raise CommandError("Queries cannot contain the '_serf_' prefix")

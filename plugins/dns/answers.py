"""`Responder`: answers DNS queries about the members of the cluster.

`Server` passes each query in. `Zone` finds the members behind a name, `Records` encodes them, and
this module caches the result.
"""

from collections.abc import Sequence
from dataclasses import KW_ONLY, InitVar, dataclass
from random import Random
from typing import NamedTuple

from twisted.internet.defer import Deferred

from serfd.hooks import Agent, Selection, Status
from serfd.hooks._bundled import follow_missing_members

from .messages import (
    IN,
    MESSAGE_SIZE_MAX,
    Answer,
    BadQuery,
    Code,
    Kind,
    Name,
    Request,
    read,
    refuse,
)
from .records import ADDRESSES, REFUSED, SERVFAIL, Found, Options, Records
from .recursion import Recursion
from .recursors import Recursors
from .replies import Reply
from .zone import ALL_MEMBERS, Host, NameRules, Zone

KEPT_SIZE_MAX = 4 << 20
"""The approximate limit for cached records and answers, in bytes."""
KEPT_OVERHEAD = 400
"""The approximate memory that an answer takes in addition to its content, in bytes."""
HOSTS_MAX = 1000
"""Members in one answer, chosen at random if there are more. Twisted's resolver reads at most
this many records."""
RENEWAL_PAUSE = 200e-6
"""Seconds that cached answers stay while members keep changing, for each host in them: with
thousands, encoding them again takes a while."""
ORDER_TIME_MAX = 10.0
"""Seconds until the members of an answer are chosen and sorted again."""


class SizeLimits(NamedTuple):
    """The limits for an answer's size, which depend on how it is sent."""

    plain: int
    """Bytes for a client that does not say how much it accepts."""
    most: int
    """Bytes for any other client."""

    def of(self, request: Request) -> int:
        """Return the most bytes that the answer to a query may have."""
        if request.edns is None:
            return self.plain
        return max(self.plain, min(request.edns.size, self.most))


LOOPBACK = SizeLimits(512, 8192)
"""HAProxy, for example, needs a whole service in one datagram."""
NETWORK = SizeLimits(512, 1232)
"""Longer datagrams could be fragmented, and fragments get lost. DNS flag day 2020."""
TCP = SizeLimits(MESSAGE_SIZE_MAX, MESSAGE_SIZE_MAX)


@dataclass(eq=False, repr=False)
class Responder:
    """Answers queries. It looks at the members only when they have changed."""

    agent: Agent
    rules: InitVar[NameRules]
    options: InitVar[Options]
    _: KW_ONLY
    is_sorted: bool
    """If set, the nearest members come first; otherwise their order is random."""
    fails_if_isolated: bool
    rng: Random
    recursors: InitVar[Recursors | None] = None

    def __post_init__(
        self, rules: NameRules, options: Options, recursors: Recursors | None
    ) -> None:
        self._renewed_at = self._expires_at = 0.0
        alive = self.agent.watch(Selection(statuses=[Status.ALIVE]), self._changed, trusted=False)
        self.agent.on_trust_change(lambda _: self._clear_cache())
        self._zone = Zone(self.agent, alive, rules)
        follow_missing_members(self.agent, self._missing_changed)
        self._records = Records(
            self._zone, options, serial=lambda: alive.version, order=self._choose_and_order
        )
        self._addresses_max = options.addresses_max
        self._recursion = Recursion(self._records, recursors) if recursors else None
        self._answers: dict[tuple[bytes, int, bool], Answer] = {}
        """By the query without its ID, the most bytes of its answer, and `may_recurse`."""
        self._found: dict[tuple[Name, int], Found] = {}
        """The records by name and type, from which answers to differing queries are built."""
        self.kept_size = 0
        """The approximate size of cached records and answers, in bytes."""

    def renew(self) -> None:
        """Answer with the members as they are now, even while they keep changing."""
        self._changed()
        self._expires_at = 0.0

    def respond(
        self, query: bytes, limits: SizeLimits, *, may_recurse: bool = False
    ) -> bytes | Deferred[bytes]:
        """Return the answer to a query; nothing if it must not be answered.

        `may_recurse` says whether recursors may be asked for this client. Their answer comes later.
        """
        now = self.agent.reactor.seconds()
        if now >= self._expires_at:
            self._renewed_at = now
            self._expires_at = now + ORDER_TIME_MAX
            self._zone.hosts_examined = 0
            self._clear_cache()
        id_ = query[:2]
        key = (query[2:], limits.most, may_recurse)
        answer = self._answers.get(key)
        if answer is None:
            request = read(query)
            if request is None:
                return b""
            if isinstance(request, BadQuery):
                self.agent.metrics.count(request.code.name.lower())
                return refuse(query, *request)
            size = limits.of(request)
            found = self._find_locally(request)
            recursion = self._recursion if may_recurse else None
            if recursion is not None and recursion.is_needed(request, found):
                resolved = recursion.resolve(request, found)
                return resolved.addCallback(self._resolved, id_, request, size)
            answer = self._answer(request, found, size, may_recurse=recursion is not None)
            self._make_room(len(query) + answer.size)
            self._answers[key] = answer
        self.agent.metrics.count(answer.outcome)
        # The second argument rotates the cached records, so that clients spread over the members.
        return answer.encode(id_, 0.0 if self.is_sorted else self.rng.random())

    def _resolved(self, result: Found | Reply, id_: bytes, request: Request, size: int) -> bytes:
        if not isinstance(result, Found):
            self.agent.metrics.count("forwarded")
            return result.passed_on(id_, request, size)
        answer = self._answer(request, self._if_trusted(result), size, may_recurse=True)
        self.agent.metrics.count(answer.outcome)
        return answer.encode(id_, 0.0 if self.is_sorted else self.rng.random())

    def _answer(self, request: Request, found: Found, size: int, *, may_recurse: bool) -> Answer:
        has_addresses = request.kind in ADDRESSES or request.kind == Kind.ANY
        return Answer(
            request,
            found.code,
            size=size,
            aliases=found.aliases,
            answers=found.answers,
            answers_max=self._addresses_max if has_addresses else 0,
            additional=found.additional,
            authority=found.authority,
            is_own=found.is_own,
            may_recurse=may_recurse,
        )

    def _find_locally(self, request: Request) -> Found:
        if request.edns is not None and request.edns.version:
            return Found(Code.BADVERS)
        return self._find(request.name, request.kind) if request.class_ == IN else REFUSED

    def _find(self, name: Name, kind: int) -> Found:
        """Look a name up. Long answers are kept for clients that vary the case of their queries."""
        found = self._found.get((name, kind))
        if found is None:
            # Take note of pending changes first. If one were cached now and undone before the next
            # look, the zone would see no difference, and the cache would keep the wrong state.
            self._changed()
            found = self._records.find(name, kind)
            if found.answers.records or found.aliases:
                more = KEPT_OVERHEAD // 4 * len(found.answers.records)
                more += sum(map(len, found.aliases))
                self._make_room(found.answers.size + found.additional.size + more)
                self._found[name, kind] = found
        return self._if_trusted(found)

    def _if_trusted(self, found: Found) -> Found:
        """Return `found`, or SERVFAIL if the settings ask for that while the view is distrusted."""
        if self.fails_if_isolated and not self.agent.trust and found.code != Code.REFUSED:
            return SERVFAIL
        return found

    # The cache.

    def _make_room(self, size: int) -> None:
        """Count `size` bytes that will be cached. Empty the cache if it would be too large."""
        size += KEPT_OVERHEAD
        if self.kept_size + size > KEPT_SIZE_MAX:
            self._clear_cache()
            # That has also dropped the dependencies of the answer that is cached next.
            self._zone.dependencies.add(ALL_MEMBERS)
        self.kept_size += size

    def _clear_cache(self) -> None:
        self._answers.clear()
        self._found.clear()
        self._zone.dependencies.clear()
        self.kept_size = 0

    # The members.

    def _changed(self, _: object = None) -> None:
        """Let the cache expire soon if a member or service that it depends on has changed."""
        if self._zone.has_changed():
            self._expire_soon()

    def _missing_changed(self) -> None:
        self._zone.missing_changed()
        self._expire_soon()

    def _expire_soon(self) -> None:
        # The cache lasts for a pause after its last renewal, so that constant changes do not keep
        # the node encoding records.
        pause = RENEWAL_PAUSE * min(self._zone.hosts_examined, 5 * HOSTS_MAX)
        self._expires_at = min(self._expires_at, self._renewed_at + pause)

    def _choose_and_order(self, hosts: Sequence[Host]) -> Sequence[Host]:
        chosen = self.rng.sample(hosts, min(len(hosts), HOSTS_MAX))
        return sorted(chosen, key=self._round_trip) if self.is_sorted else chosen

    def _round_trip(self, host: Host) -> float:
        if host.member.name == self.agent.name:
            return 0.0
        found = self.agent.rtt(host.member.name)
        return float("inf") if found is None else found

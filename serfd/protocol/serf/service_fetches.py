"""`ServiceFetches`: fetches definitions of services; decides what to ask for, and when again.

A try is one request over TCP, for a batch of digests. It names the publisher's previous definitions
as a base for each, so that the answer need only have the difference. An agent that knows no
fetches, such as Serf's, merely acks. `FetchSources` chooses whom to ask.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Protocol

from msgspec import Struct

from serfd.base.errors import WireError
from serfd.base.limits import Backoff, Bucket
from serfd.config.settings import GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.exchange import Fetch
from serfd.protocol.gossip.memberlist import Memberlist
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.serf.fetch_sources import PUBLISHER_AFTER, FetchSources
from serfd.protocol.timers import Timers
from serfd.protocol.wire.service_transfers import NO_BASE, decode_answer, encode_request

FETCHES_MAX = 3
"""Fetches that a node waits for at the same time."""
LATE_MAX = 16
"""Overdue fetches that are open. From this number on, a new one is closed when it is overdue."""
BATCH = 32
"""Digests in one fetch; its answer is decoded in one iteration of the reactor."""
ACKS_FREE = 24
"""Requests to agents that merely ack which do not count as tries, in a large cluster."""
PAUSE_MAX = 30.0
"""The longest pause between two tries for a digest, in seconds."""
FRUITLESS_RATE = 50.0
"""Fetches a second that may bring nothing."""


class FetchListener(Protocol):
    """Gets the outcomes of fetches."""

    def base_of(self, publisher: str) -> tuple[bytes, bytes] | None:
        """Return the digest and the definitions that a member had so far, if it had any."""

    def definitions_arrived(self, digest: bytes, data: bytes, publisher: str) -> bool:
        """Keep definitions; return False if there is no room."""

    def fetch_ended(self, names: Iterable[str]) -> None:
        """These members' definitions were asked for, with or without success."""


class _Want(Struct, eq=False):
    """Lacking definitions: their publishers by name, and the tries and mere acks so far."""

    publishers: dict[str, Peer] = {}
    tries: int = 0
    acks: int = 0
    is_denied: bool = False
    """Whether a member has answered a request for them, and did not have them."""

    @property
    def publisher(self) -> Peer:
        return next(iter(self.publishers.values()))


class _Try(Struct, eq=False):
    source: Peer
    batch: dict[bytes, _Want]
    bases: Mapping[bytes, bytes]
    """The definitions that the request names as bases, by digest; the answer builds on them."""
    overdue_on_lan_at: float


@dataclass(eq=False, repr=False)
class ServiceFetches:
    """Asks for wanted definitions until they arrive or no member has them any longer.

    A try that is overdue makes room for the next one, but stays open until `tcp_timeout`.
    """

    context: Context
    config: GossipConfig
    memberlist: Memberlist
    listener: FetchListener

    def __post_init__(self) -> None:
        self._wants: dict[bytes, _Want] = {}
        self._next_tries: Timers[bytes] = Timers()
        """When to ask for each digest; those being asked for are missing."""
        self._awaited_tries: Timers[_Try] = Timers()
        """When each becomes overdue."""
        self._overdue_tries: set[_Try] = set()
        self._sources = FetchSources(self.context, self.memberlist.table)
        interval = self.config.gossip_interval
        self._while_spreading = Backoff(first=interval / 10, longest=min(interval / 2, PAUSE_MAX))
        """The pauses of the first tries, in which other members may get the definitions."""
        self._when_overdue = Backoff(first=interval, longest=PAUSE_MAX)
        self._fruitless = Bucket(FRUITLESS_RATE, FRUITLESS_RATE)
        self._next_fetch_allowed_at = -inf
        self.context.sizes.add("fetches", self._awaited_tries, FETCHES_MAX)
        self.context.sizes.add("late fetches", self._overdue_tries, LATE_MAX + 2 * FETCHES_MAX)
        self.context.sizes.add(
            "wanted definitions", self._wants, lambda: len(self.memberlist.table)
        )

    def want(self, digest: bytes, publisher: Peer) -> None:
        """Fetch the definitions that a member announces."""
        want = self._wants.get(digest)
        if want is None:
            want = self._wants[digest] = _Want()
        elif self.is_asking(digest) or want.tries < PUBLISHER_AFTER:
            # Another member has the same definitions. The tries that are under way serve it too.
            want.publishers[publisher.name] = publisher
            return
        # Either the digest is new, or its tries have reached the long pauses. This publisher may be
        # easier to reach than the others, so it goes first, and the tries begin anew at once.
        want.publishers = {publisher.name: publisher} | want.publishers
        want.tries = 0
        self._next_tries.set(digest, self.context.now)
        self._schedule()

    def cancel(self, digest: bytes, name: str) -> None:
        """Undo a `want`, unless the definitions have arrived."""
        if (want := self._wants.get(digest)) is not None:
            want.publishers.pop(name, None)
            if not want.publishers:
                del self._wants[digest]
                self._next_tries.cancel(digest)

    def start_over(self) -> list[str]:
        """Ask at once for all that was asked for in vain, and return its publishers' names."""
        # This is called when this node's isolation ends, which probably made the tries fail.
        publishers: list[str] = []
        for digest, tried in self._wants.items():
            if tried.tries:
                # A new object, so that the end of a fetch that still hangs does not count.
                self._wants[digest] = _Want(tried.publishers)
                publishers += tried.publishers
                self._next_tries.set(digest, self.context.now)
        self._schedule()
        return publishers

    def is_asking(self, digest: bytes) -> bool:
        """Whether an answer about these definitions is awaited."""
        return digest in self._wants and digest not in self._next_tries

    def is_denied(self, digest: bytes) -> bool:
        """Whether a member has answered without these definitions, so TCP works on this node."""
        return digest in self._wants and self._wants[digest].is_denied

    def _due(self) -> None:
        """Stop waiting for the tries that are overdue, and start a fetch if one is due."""
        now = self.context.now
        while (tried := self._awaited_tries.pop_due(now)) is not None:
            overdue_at = self._overdue_at(tried)
            if overdue_at > now:  # the link has become slower
                self._awaited_tries.set(tried, overdue_at)
            else:
                self._overdue_tries.add(tried)
                self._sources.failed(tried.source.address)
                self._conclude(tried, None, is_acked=False)
        if self._next_start() <= now:
            self._start()
        self._schedule()

    def _next_start(self) -> float:
        due = self._next_tries.earliest
        if due is None or len(self._awaited_tries) >= FETCHES_MAX:
            return inf
        return max(due, self._next_fetch_allowed_at)

    def _schedule(self) -> None:
        overdue_at = self._awaited_tries.earliest
        due = min(self._next_start(), inf if overdue_at is None else overdue_at)
        if due < inf:
            self.context.timers.call_at(max(self.context.now, due), self._due)

    def _start(self) -> None:
        """Start a fetch. Its first digest decides who is asked; the others ride along."""
        now = self.context.now
        config = self.config
        batch: dict[bytes, _Want] = {}
        while len(batch) < BATCH and (digest := self._next_tries.pop_due(now)):
            batch[digest] = self._wants[digest]
        first = next(iter(batch.values()))
        source = self._sources.choose(first.publisher, first.tries)
        if first.tries and source is first.publisher:
            # In a large cluster, this node has probably never probed the publisher. A measured
            # round trip gives a distant one enough time.
            self.memberlist.measure_round_trip(source)
        bases = {
            digest: self.listener.base_of(want.publisher.name) or (NO_BASE, b"")
            for digest, want in batch.items()
        }
        # Each try gets one probe interval more than the one before, up to `tcp_timeout`.
        on_lan = min(config.tcp_timeout, config.probe_interval * (1 + first.tries))
        tried = _Try(source, batch, dict(bases.values()), now + on_lan)
        overdue_at = self._overdue_at(tried)
        self._awaited_tries.set(tried, overdue_at)
        timeout = overdue_at - now
        if len(self._overdue_tries) < LATE_MAX:
            timeout = max(timeout, config.tcp_timeout)
        request = encode_request({digest: base for digest, (base, _) in bases.items()})
        self.memberlist.exchanges.fetch(
            source.address, Fetch(request, partial(self._over, tried)), timeout
        )

    def allowance(self, member: str) -> float:
        """Return the seconds by which a fetch from a member may take longer than on a LAN."""
        return 2 * self.memberlist.pacing.allowance(member)  # TCP connects, and then asks

    def _overdue_at(self, tried: _Try) -> float:
        return tried.overdue_on_lan_at + self.allowance(tried.source.name)

    def _over(self, tried: _Try, fetch: Fetch) -> None:
        """Handle the end of a fetch. One that was overdue still counts for what it has brought."""
        found = self._read(tried.source.address, fetch, tried.bases)
        if tried in self._overdue_tries:
            self._overdue_tries.remove(tried)
            for digest, definitions in (found or {}).items():
                want = self._wants.get(digest) if digest in tried.batch else None
                if want is not None:
                    self._take(digest, want, definitions)
                    self.listener.fetch_ended(want.publishers)
        else:
            self._awaited_tries.cancel(tried)
            self._conclude(tried, found, is_acked=fetch.is_acked)
        self._schedule()

    def _conclude(self, tried: _Try, found: dict[bytes, bytes] | None, *, is_acked: bool) -> None:
        """Take what a try has brought in time, and plan the next try for the rest."""
        now = self.context.now
        wanted_before = len(self._wants)
        for position, (digest, want) in enumerate(tried.batch.items()):
            # It was cancelled, has arrived or was started over while this try ran.
            if self._wants.get(digest) is not want:
                continue
            # An answer has a limited size, so one that brings something may have had no room for a
            # digest after the first.
            is_refused = found is not None and digest not in found and not (found and position)
            # Either shows that this node's TCP works, which is all that callers ask.
            want.is_denied |= is_refused or is_acked
            if found and digest in found:
                self._take(digest, want, found[digest])
            elif position:  # It only rode along, so this was not its own try.
                self._next_tries.set(digest, now)
            elif is_acked and want.acks < ACKS_FREE and self._sources.spares_publisher(want.tries):
                # This member knows no fetches. Another is asked at once, and the try is not
                # counted, since counted tries lead to the publisher, which a large cluster spares.
                want.acks += 1
                self._next_tries.set(digest, now)
            else:
                self._count_failed_try(digest, want)
            self.listener.fetch_ended(want.publishers)
        if len(self._wants) == wanted_before:
            self._fruitless.charge(now, 1)
            self._next_fetch_allowed_at = now + self._fruitless.missing(now) / FRUITLESS_RATE

    def _take(self, digest: bytes, want: _Want, definitions: bytes) -> None:
        if self.listener.definitions_arrived(digest, definitions, want.publisher.name):
            del self._wants[digest]
            self._next_tries.cancel(digest)
        else:
            # The catalog is full, and asking again soon would not help.
            self._next_tries.set(digest, self.context.now + PAUSE_MAX)

    def _read(
        self, source: Address, fetch: Fetch, bases: Mapping[bytes, bytes]
    ) -> dict[bytes, bytes] | None:
        if fetch.answer is not None:
            try:
                found = decode_answer(fetch.answer, bases)
            except WireError as error:
                self.memberlist.symptoms.drop("message", source, error)
            else:
                self._sources.answered(source)
                return found
        self._sources.failed(source)
        return None

    def _count_failed_try(self, digest: bytes, want: _Want) -> None:
        want.tries += 1
        publisher = want.publisher
        if want.tries % 2 == 0:  # Of several publishers, the next one is asked.
            want.publishers[publisher.name] = want.publishers.pop(publisher.name)
        if want.tries <= PUBLISHER_AFTER:
            pause = self._while_spreading.pause(want.tries)
        else:
            pause = self._when_overdue.pause(want.tries - PUBLISHER_AFTER)
        self._next_tries.set(digest, self.context.now + pause)

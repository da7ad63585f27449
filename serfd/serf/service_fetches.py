"""Fetching definitions of services: whom to ask, for what, and when to ask again.

If all members asked the owner, one change would bring it thousands of connections. So a node asks
the member that told it the rumour, and definitions follow the paths that the rumour took.
"""

from collections.abc import Iterable
from functools import partial
from typing import Protocol

from serfd.bounded import BoundedMap
from serfd.config.settings import GossipConfig
from serfd.effects import Address
from serfd.errors import WireError
from serfd.events import SERVICES_TAG
from serfd.gossip.exchange import Fetch
from serfd.gossip.memberlist import Memberlist
from serfd.gossip.peer import Peer
from serfd.limits import Bucket
from serfd.serf.deadlines import Due, SerfContext
from serfd.serf.members import tags_of
from serfd.text import shown
from serfd.timers import Timers
from serfd.wire.service_messages import decode_answer

FETCHES_MAX = 3
"""Fetches that a node makes at the same time."""
BATCH = 32
"""Digests in one fetch; its answer is decoded in one turn of the reactor."""
DIRECT_MAX = 32
"""Members up to which everybody asks the owner first."""
TELLER_TRIES = 3
"""Tries that go to the member that told the rumour: it may still be fetching itself."""
OWNER_AFTER = 16
"""Tries after which every other one goes to the owner in a cluster of any size."""
PATIENCE = 21
"""Tries, in about five seconds, after which definitions count as unavailable."""
ACKS_FREE = 24
"""Requests to agents that merely ack which do not count as tries, in a large cluster."""
DRAWS = 3
"""Random members among which one with services is preferred, because it is no Serf agent."""
PAUSE_MAX = 30.0
"""Seconds between two tries, and for which a member that gave no answer is avoided."""
AVOIDED_MAX = 256
FRUITLESS_RATE = 50.0
"""Fetches a second that may bring nothing."""


class FetchListener(Protocol):
    """Gets the outcomes of fetches."""

    def definitions_arrived(self, digest: bytes, data: bytes, owner: str) -> bool:
        """Keep definitions; return False if there is no room."""

    def try_over(self, names: Iterable[str], *, is_hopeless: bool) -> None:
        """These members' definitions were asked for; `is_hopeless`: others lack them too."""


class _Want:
    __slots__ = ("acks", "is_denied", "owners", "tries")

    def __init__(self) -> None:
        self.owners: dict[str, Peer] = {}
        self.tries = self.acks = 0
        self.is_denied = False
        """Whether an owner or a serfd node has answered that it lacks them."""

    @property
    def owner(self) -> Peer:
        return next(iter(self.owners.values()))


class ServiceFetches:
    """Asks for wanted definitions until they arrive or no member has them any longer."""

    def __init__(
        self,
        context: SerfContext,
        config: GossipConfig,
        memberlist: Memberlist,
        listener: FetchListener,
    ) -> None:
        self._context = context
        self._config = config
        self._memberlist = memberlist
        self._listener = listener
        self._wants: dict[bytes, _Want] = {}
        self._turns: Timers[bytes] = Timers()
        """When to ask for each digest; those being asked for are missing."""
        self._running = 0
        self._teller: Peer | None = None
        """The last one, because finding a member by its address is slow."""
        self._avoided: BoundedMap[Address, float] = context.sizes.mapping(
            "members avoided by fetches", AVOIDED_MAX
        )
        """Until when."""
        self._fruitless = Bucket(FRUITLESS_RATE, FRUITLESS_RATE)
        context.sizes.add("fetches", lambda: self._running, FETCHES_MAX)
        context.sizes.add("wanted definitions", self._wants, lambda: len(memberlist.table))

    def want(self, digest: bytes, owner: Peer) -> None:
        """Fetch the definitions that a member announces."""
        want = self._wants.get(digest)
        if want is None:
            want = self._wants[digest] = _Want()
        elif self.is_asking(digest) or want.tries < OWNER_AFTER:
            want.owners[owner.name] = owner
            return
        want.owners, want.tries = {owner.name: owner} | want.owners, 0
        self._turns.set(digest, self._context.time.now)
        self._schedule()

    def cancel(self, digest: bytes, name: str) -> None:
        """Undo a `want`, unless the definitions have arrived."""
        if (want := self._wants.get(digest)) is not None:
            want.owners.pop(name, None)
            if not want.owners:
                del self._wants[digest]
                self._turns.cancel(digest)

    def is_asking(self, digest: bytes) -> bool:
        """Whether an answer about these definitions is awaited."""
        return digest in self._wants and digest not in self._turns

    def due(self) -> None:
        """Start a fetch. Its first digest decides who is asked; the others ride along."""
        batch: dict[bytes, _Want] = {}
        while len(batch) < BATCH and (digest := self._turns.pop_due(self._context.time.now)):
            batch[digest] = self._wants[digest]
        if batch:
            first, config = next(iter(batch.values())), self._config
            source = self._source(first).address
            timeout = min(config.tcp_timeout, config.probe_interval * (1 + first.tries))
            self._running += 1
            fetch = Fetch(b"".join(batch), partial(self._over, source, batch))
            self._memberlist.fetch(source, fetch, timeout)
        self._schedule()

    def _schedule(self) -> None:
        due, now = self._turns.next_deadline(), self._context.time.now
        if due is not None and self._running < FETCHES_MAX:
            allowed = now + self._fruitless.missing(now) / FRUITLESS_RATE
            self._context.timers.set(Due.FETCH, max(now, due, allowed))

    def _source(self, want: _Want) -> Peer:
        table, owner, tries = self._memberlist.table, want.owner, want.tries
        if not self._spares_owner(want):
            if tries % 2 == 0:
                return owner
        elif tries < TELLER_TRIES:
            teller = self._teller
            if not (teller and teller.is_present and teller.address == owner.told_by):
                # A state that a peer has pushed comes from a port at which no member lives.
                teller = self._teller = (owner.told_by and table.at(owner.told_by)) or owner
            if self._may_answer(teller):
                return teller
        return max(
            table.choose_alive(DRAWS, self._context.rng),
            key=lambda peer: (self._may_answer(peer), SERVICES_TAG in tags_of(peer.meta)),
            default=owner,
        )

    def _spares_owner(self, want: _Want) -> bool:
        return self._memberlist.table.present > DIRECT_MAX and want.tries < OWNER_AFTER

    def _may_answer(self, peer: Peer) -> bool:
        return self._avoided.get(peer.address, self._context.time.now) <= self._context.time.now

    def _over(self, source: Address, batch: dict[bytes, _Want], fetch: Fetch) -> None:
        self._running -= 1
        found, wanted = self._read(source, fetch), len(self._wants)
        for position, (digest, want) in enumerate(batch.items()):
            if self._wants.get(digest) is not want:
                continue
            if found and digest in found:
                if self._listener.definitions_arrived(digest, found[digest], want.owner.name):
                    del self._wants[digest]
                else:
                    self._turns.set(digest, self._context.time.now + PAUSE_MAX)
            elif position:
                self._turns.set(digest, self._context.time.now)
            elif fetch.is_acked and want.acks < ACKS_FREE and self._spares_owner(want):
                want.acks += 1
                self._turns.set(digest, self._context.time.now)
            else:
                is_no_serfd = fetch.is_acked and source == want.owner.address
                want.is_denied |= found is not None or is_no_serfd
                self._missed(digest, want)
            is_hopeless = want.is_denied and want.tries >= PATIENCE and digest in self._wants
            self._listener.try_over(want.owners, is_hopeless=is_hopeless)
        if len(self._wants) == wanted:
            self._fruitless.charge(self._context.time.now, 1)
        self._schedule()

    def _read(self, source: Address, fetch: Fetch) -> dict[bytes, bytes] | None:
        self._avoided.pop(source, None)
        if fetch.answer is not None:
            try:
                return decode_answer(fetch.answer)
            except WireError as error:
                self._memberlist.drop("message", source, error)
        self._avoided[source] = self._context.time.now + PAUSE_MAX
        return None

    def _missed(self, digest: bytes, want: _Want) -> None:
        want.tries += 1
        owner = want.owner
        if want.tries % 2 == 0:  # The next of several owners has its turn.
            want.owners[owner.name] = want.owners.pop(owner.name)
        if want.tries == PATIENCE:
            self._context.log.warn_limited(
                "fetch",
                "Cannot fetch the services of %s from any member; is TCP to %s open?",
                shown(owner.name),
                owner.address,
            )
        steps = min(want.tries, 6) << min(max(want.tries - OWNER_AFTER, 0), 16)
        pause = min(PAUSE_MAX, steps * self._config.gossip_interval / 10)
        self._turns.set(digest, self._context.time.now + pause)

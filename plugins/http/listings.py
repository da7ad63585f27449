"""Answers that consist of one part for each member, and the requests that wait for a change.

A change of a member outdates only its own part. Parts are encoded when they are needed, in slices,
so that no list holds up the daemon.

`ListingCache` keeps the listings within the limits of memory, and `LongPolls` has the requests that
wait. `Listings` connects both to the changes of the members.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from itertools import chain
from typing import Any, TypeAlias

from twisted.internet.defer import Deferred

from serfd.hooks import Agent, Catalog, HttpAnswer, MaintenanceChange, Member, Selection, Wakeup
from serfd.hooks._bundled import Remembered

from .router import Refused

WAITS_MAX = 1024
"""Requests that wait for a change at the same time."""
WAIT_TIME_MAX = 600
"""Seconds that a request may wait. A client that follows a list asks at least this often, so a list
that nobody has asked for in this time is dropped if it is outdated or empty."""
KEPT_MAX = 2048
"""The most lists that are kept."""
KEPT_SIZE_MAX = 64 << 20
"""Bytes of all lists beyond which those that nobody waits for are dropped."""
WATCHED_SIZE_MAX = 256 << 20
"""Bytes of the lists that requests wait for; a single longer list is kept alone. It is the
catalog's own limit, so that a router can watch all services and all checks of any catalog."""
OUTDATED_MAX = 1000
"""A list that nobody waits for is dropped when this many of its members have changed."""
SLICE = 200
"""Members and instances that are encoded in one iteration of the reactor."""

Response: TypeAlias = HttpAnswer | Deferred[HttpAnswer]
TopicsOf: TypeAlias = Callable[[Catalog, Member | None, Member | None], Iterable[Hashable]]
"""Returns what a change is about, given the member before and after it."""


def json_list(parts: Sequence[bytes]) -> bytes:
    """Return encoded values as an array, with one copy: they may be many megabytes."""
    pieces = [*parts] or [b""]
    pieces[0] = b"[" + pieces[0]
    pieces[-1] += b"]"
    return b",".join(pieces)


@dataclass(eq=False, repr=False)
class Listing:
    """The cached answer to one kind of request."""

    encode: Callable[[Member], bytes]
    """Returns a member's part, or nothing."""
    assemble: Callable[[Sequence[bytes]], bytes] = json_list
    """Gets the parts, sorted by name."""
    _: KW_ONLY
    service: str = ""
    node: str = ""
    """With `service` or `node`, only members with that service or name can have a part."""
    needs_trust: bool = True
    has_remembered: bool = False
    """Whether failed members have a part even after a restart of serfd."""
    topics: Callable[[], Collection[Hashable]] | None = None
    """A change that is about one of these moves the index even if the answer stays the same."""

    def __post_init__(self) -> None:
        self.service = self.service.lower()
        self.node = self.node.lower()
        self.is_touched = False
        """Whether a change about one of `topics` has come since the index last moved."""
        self.parts: dict[str, bytes] = {}
        """The encoded parts by member; a member without a part is absent."""
        self.outdated: set[str] = set()
        """The members whose parts must be encoded again."""
        self.is_assembled = False
        self.body = b""
        self.size = 0
        self.index = 0
        """Grows when `body` changes or the list is touched. It follows the clock, so that a restart
        does not lower it."""
        self.waits: dict[Deferred[Listing], Callable[[Listing], bool] | None] = {}
        """The waiting requests, each with a test of whether its client has this answer already;
        None if any answer will do."""
        self.used_at = 0.0
        """When the latest request began or ended, in seconds on the reactor's clock."""

    def may_have(self, name: str) -> bool:
        """Whether a member of this name can have a part."""
        return not self.node or name.lower() == self.node

    def encode_slice(self, find: Callable[[str], Member | None]) -> None:
        """Encode the outdated parts of up to `SLICE` members and instances, and update `size`.

        `find` returns the member of a name, or None if that member is gone.
        """
        budget = SLICE
        while self.outdated and budget > 0:
            name = self.outdated.pop()
            old = self.parts.get(name, b"")
            new = b""
            member = find(name)
            if member is not None:
                new = self.encode(member)
                budget -= 1 + len(member.services)
            if new != old:
                self.parts[name] = new
                self.is_assembled = False
                if not new:
                    del self.parts[name]
                self.size += 2 * (len(new) - len(old))  # once more in the body


class ListingCache(dict[Hashable, Listing]):
    """The listings by their keys; the most recently used comes last, and the first is evicted.

    A listing for which a request waits is never evicted.
    """

    size = 0
    """Bytes of all listings; whoever changes the size of one adds the difference."""

    def use(self, cache_key: Hashable, make: Callable[[], Listing], now: float) -> Listing:
        """Return the listing for a key, which `make` creates if none is kept."""
        listing = self.pop(cache_key, None) or make()
        self[cache_key] = listing
        listing.used_at = now
        return listing

    def drop(self, cache_key: Hashable) -> None:
        """Forget the listing for a key."""
        self.size -= self.pop(cache_key).size

    def drop_abandoned(self, now: float) -> None:
        """Drop the listings that no client follows and that describe nothing as it is now."""
        for cache_key, listing in list(self.items()):
            is_followed = listing.used_at >= now - WAIT_TIME_MAX or listing.waits
            if not is_followed and (listing.outdated or not listing.parts):
                self.drop(cache_key)

    def make_room(self, wanted: Listing) -> None:
        """Evict other listings until the limits are kept. Raises Refused if that is impossible."""
        while len(self) > KEPT_MAX or self.size > max(KEPT_SIZE_MAX, wanted.size):
            idle = (
                key for key, listing in self.items() if not listing.waits and listing is not wanted
            )
            oldest = next(idle, None)
            if oldest is None:
                break
            self.drop(oldest)
        if len(self) > KEPT_MAX or self.size > max(WATCHED_SIZE_MAX, wanted.size):
            raise Refused(429, f"limit reached: watched lists take {WATCHED_SIZE_MAX >> 20} MiB")


@dataclass(eq=False, repr=False)
class LongPolls:
    """Holds the requests that wait for a listing, and answers them when it is ready or has changed.

    The listings that need work take turns, one in each iteration of the reactor.
    """

    reactor: Any
    follow: Callable[[], None]
    """Is called before each turn, to outdate the parts of members that have changed."""
    advance: Callable[[Listing], bool]
    """Works on a listing, and returns whether it is up to date. It may raise Refused."""

    def __post_init__(self) -> None:
        self._waiting_requests = 0
        self._due: dict[Listing, None] = {}
        """The listings that wait for a turn, in the order of their turns."""
        self._turns = Wakeup(self.reactor)

    def wait(
        self, listing: Listing, is_known: Callable[[Listing], bool] | None, seconds: float
    ) -> Deferred[Listing]:
        """Wait until a listing is up to date, and for up to `seconds` while `is_known` is true.

        Raises Refused if too many requests wait for a change.
        """
        if is_known and self._waiting_requests >= WAITS_MAX:
            raise Refused(429, f"limit reached: {WAITS_MAX} requests are waiting for a change")

        def expire() -> None:
            listing.waits[wait] = None
            self.schedule(listing)

        def forget(result: Any) -> Any:
            self._waiting_requests -= 1
            del listing.waits[wait]
            listing.used_at = self.reactor.seconds()
            if timer.active():
                timer.cancel()
            return result

        wait: Deferred[Listing] = Deferred()
        listing.waits[wait] = is_known
        self._waiting_requests += 1
        timer = self.reactor.callLater(max(seconds, 0), expire)
        self.schedule(listing)
        return wait.addBoth(forget)

    def schedule(self, listing: Listing) -> None:
        """Give a listing a turn soon, if a request waits for it."""
        if listing.waits:
            if not self._due:
                self.reactor.callLater(0, self._take_turn)
            self._due[listing] = None

    async def until_answered(self, member: str) -> None:
        """Wait until the requests that wait for a change of this member have their answers."""
        await self._turns.until(
            lambda: all(
                listing.is_assembled and member not in listing.outdated for listing in self._due
            )
        )

    def _take_turn(self) -> None:
        """Work on one listing, and leave the others to later iterations of the reactor."""
        self.follow()
        listing = next(iter(self._due))
        del self._due[listing]
        self._turns.wake()
        if self._due:
            self.reactor.callLater(0, self._take_turn)
        try:
            if not (listing.waits and self.advance(listing)):
                return self.schedule(listing)
        except Refused as refusal:
            for wait in tuple(listing.waits):
                wait.errback(refusal)
        for wait, is_known in tuple(listing.waits.items()):
            if not (wait.called or (is_known and is_known(listing))):
                wait.callback(listing)


class Listings:
    """Answers requests from listings, which it keeps up to date as members change."""

    def __init__(self, agent: Agent, *, fails_if_isolated: bool) -> None:
        self._agent = agent
        self._fails_if_isolated = fails_if_isolated
        self.watch = agent.watch(Selection(), self._follow, trusted=False)
        self._remembered = Remembered(agent, self._follow)
        self._last_remembered: Mapping[str, Member] = {}
        self._kept = ListingCache()
        self._polls = LongPolls(agent.reactor, self._follow, self._advance)
        agent.on_trust_change(lambda _: list(map(self._polls.schedule, self._kept.values())))
        agent.add_reader(self._apply)
        self._catalog: Catalog | None = None
        self._highest_index = 0
        self.topics_of: TopicsOf = lambda *_: ()
        """To be replaced by whoever makes lists with `topics`."""

    def answer(
        self,
        cache_key: Hashable,
        make: Callable[[], Listing],
        respond: Callable[[Listing], HttpAnswer],
        is_known: Callable[[Listing], bool] | None = None,
        seconds: float = 0,
    ) -> Response:
        """Respond once the list is not the known one, or after `seconds`. Raises Refused."""

        def make_outdated() -> Listing:
            listing = make()
            listing.outdated.update(self._candidates(listing))
            return listing

        self._follow()
        listing = self._kept.use(cache_key, make_outdated, self._agent.reactor.seconds())
        is_known = is_known if seconds > 0 else None
        if self._advance(listing) and not (is_known and is_known(listing)):
            return respond(listing)
        return self._polls.wait(listing, is_known, seconds).addCallback(respond)

    def members_with(self, service: str) -> Mapping[str, Member]:
        """Return the members that have a service, which is given in lower case."""
        return self.watch.grouped(self._agent.catalog.names_of).get(service, {})

    async def _apply(self, change: MaintenanceChange) -> None:
        """Wait until the long polls that a change of maintenance concerns have been answered.

        A drain waits for this, so that these clients have been told before the instance stops.
        """
        self._follow()
        await self._polls.until_answered(change.member)

    def _candidates(self, listing: Listing) -> Iterable[str]:
        listed = self.members_with(listing.service) if listing.service else self.watch.by_name
        names = chain(listed, self._last_remembered) if listing.has_remembered else listed
        return filter(listing.may_have, names) if listing.node else names

    def _changes(self) -> dict[str, tuple[Member | None, Member | None]]:
        """Return each member before and after its change, whether it is listed or remembered."""
        changes = self.watch.changes()
        before = self._last_remembered
        after = self._remembered.by_name
        self._last_remembered = after
        if before or after:
            for name, (old, new) in changes.items():
                changes[name] = old or before.get(name), new or after.get(name)
        if before is not after:
            for name in sorted({*before, *after} - self.watch.by_name.keys()):
                if before.get(name) != after.get(name):
                    changes.setdefault(name, (before.get(name), after.get(name)))
        return changes

    def _follow(self, _: object = None) -> None:
        changes = self._changes()
        catalog = self._agent.catalog
        # A new catalog, as after a reload, may give any member other services, so all is outdated.
        if catalog is not self._catalog:
            self._catalog = catalog
            self.watch.grouped(catalog.names_of)  # so that it grows with the cluster
            for cache_key, listing in list(self._kept.items()):
                listing.is_touched = listing.topics is not None
                self._outdate(cache_key, listing, [*listing.parts, *self._candidates(listing)])
        if not (changes and self._kept):
            return
        self._kept.drop_abandoned(self._agent.reactor.seconds())
        # The changed members by service; a listing without a service takes all of them, under "".
        by_service = {"": list(changes)}
        listed = {listing.service for listing in self._kept.values()}
        for name, both in changes.items():
            services: set[str] = set()
            for member in filter(None, both):
                services.update(catalog.names_of(member) & listed)
            for service in services:
                by_service.setdefault(service, []).append(name)
        for cache_key, listing in list(self._kept.items()):
            if names := list(filter(listing.may_have, by_service.get(listing.service, ()))):
                self._outdate(cache_key, listing, names)
        self._touch(catalog, changes.values())

    def _touch(self, catalog: Catalog, changes: Iterable[Sequence[Member | None]]) -> None:
        """Move the index of each listing that has one of these changes among its topics."""
        untouched = [
            listing for listing in self._kept.values() if listing.topics and not listing.is_touched
        ]
        if not untouched:
            return
        topics = {topic for both in changes for topic in self.topics_of(catalog, *both)}
        for listing in untouched:
            if listing.topics and not topics.isdisjoint(listing.topics()):
                listing.is_touched = True
                self._polls.schedule(listing)

    def _outdate(self, cache_key: Hashable, listing: Listing, names: Iterable[str]) -> None:
        listing.outdated.update(names)
        self._polls.schedule(listing)
        if len(listing.outdated) > OUTDATED_MAX and not listing.waits:
            self._kept.drop(cache_key)

    def _advance(self, listing: Listing) -> bool:
        """Encode one slice, and return whether the list is up to date. Raises Refused."""
        self._kept.make_room(listing)
        if listing.needs_trust and self._fails_if_isolated and not self._agent.trust:
            # After an error, clients keep the list that they have.
            raise Refused(503, f"the list may be incomplete: {self._agent.trust.reason}")
        if listing.outdated:
            members = self.watch.by_name
            size_before = listing.size
            remembered = self._last_remembered if listing.has_remembered else {}
            try:
                listing.encode_slice(lambda name: members.get(name) or remembered.get(name))
            finally:  # a listing's `encode` may refuse the request in the middle of a slice
                self._kept.size += listing.size - size_before
        if listing.outdated:
            return False
        body = listing.body
        if not listing.is_assembled:
            listing.is_assembled = True
            body = listing.assemble([listing.parts[name] for name in sorted(listing.parts)])
        if listing.is_touched or body != listing.body:
            self._highest_index = max(self._highest_index + 1, int(self._agent.wall_clock() * 1000))
            listing.body = body
            listing.index = self._highest_index
            listing.is_touched = False
        return True

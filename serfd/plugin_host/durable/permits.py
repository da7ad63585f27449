"""`Permits`: lets a user event begin only when a power cut can no longer hide that.

An event gets its permit from a sync. The snapshot then has the event, so no replay brings it again,
and its `Fate` says that it is allowed to begin. In a burst, one sync serves many waiting events.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from itertools import islice

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from serfd.base.limits import Bucket
from serfd.system.timer import Timer

SYNCS_RATE = 10.0
SYNCS_BURST = 20.0
"""Syncs that one mailbox asks for, per second and in one moment."""
BATCH_MAX = 256
"""The most permits of one sync."""
UNUSED_FOR = 1.0
"""Seconds after which unused permits are withdrawn, or a power cut would list them as begun."""


@dataclass(eq=False, repr=False)
class Permits:
    """Asks for the sync that a user event needs before it begins.

    Events are named by their keys in the mailbox.
    """

    _clock: IReactorTime
    user_events: Iterable[int]
    """A live view of the mailbox's user events, the oldest first."""
    allow: Callable[[Collection[int]], Deferred[str]]
    """Marks these events, and fires when that is synced or the disk has failed."""
    disallow: Callable[[Collection[int]], None]
    """Removes those marks."""

    def __post_init__(self) -> None:
        self._syncs = Bucket(SYNCS_RATE, SYNCS_BURST)
        self._next_sync = Timer(self._clock, lambda: self._sync(BATCH_MAX))
        self._expiry = Timer(self._clock, self._withdraw)
        self._wanted_key = 0
        self._syncing: set[int] | None = None
        self._unused: set[int] = set()
        self._used: set[int] = set()
        """These stay valid, so that a postponed event needs no sync for each attempt."""
        self._used_since_sync = 0
        self._waiters: dict[Callable[[], object], None] = {}

    def __contains__(self, key: int) -> bool:
        return key in self._unused or key in self._used

    @property
    def is_awaited(self) -> bool:
        """Whether an event waits for its permit."""
        return bool(self._waiters)

    def ask(self, key: int, wake: Callable[[], object]) -> bool:
        """Return whether an event has its permit. If not, `wake` is called when to ask again."""
        if key not in self and self._syncing is None and not self._next_sync.is_set:
            self._wanted_key = key
            if pause := self._syncs.reserve(self._clock.seconds()):
                self._next_sync.set(pause)
            else:
                # The batch grows as 1, 3, 7 … while the plugin gets through each one in time.
                self._sync(min(2 * self._used_since_sync + 1, BATCH_MAX))
        if key not in self:
            self._waiters[wake] = None
        return key in self

    def use(self, key: int) -> None:
        """Note that an event with a permit begins."""
        self._used_since_sync += key in self._unused
        self._unused.discard(key)
        self._used.add(key)

    def forget(self, key: int) -> None:
        """Note that an event has left the mailbox for good."""
        self._unused.discard(key)
        self._used.discard(key)
        if self._syncing is not None:
            self._syncing.discard(key)

    def close(self) -> None:
        """Withdraw the unused permits, and ask for no further sync."""
        self._next_sync.cancel()
        if self._syncing is not None:
            self._unused |= self._syncing
            self._syncing.clear()
        self._withdraw()

    def _sync(self, count: int) -> None:
        following = (key for key in self.user_events if key >= self._wanted_key)
        self._syncing = set(islice((key for key in following if key not in self), count))
        self._used_since_sync = 0
        _ = self.allow(sorted(self._syncing)).addCallback(self._synced)

    def _synced(self, _: str) -> None:
        self._unused |= self._syncing or set()
        self._syncing = None
        if self._unused:
            self._expiry.set(UNUSED_FOR)
        waiters, self._waiters = self._waiters, {}
        for wake in waiters:
            wake()

    def _withdraw(self) -> None:
        self._expiry.cancel()
        unused, self._unused = self._unused, set()
        self._used_since_sync = 0
        self.disallow(unused)

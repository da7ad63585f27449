"""The simulated network (loss, latency, cuts), and the faults that a seed draws for a run.

This module only chooses faults: `serfd.sim.inflict` applies them.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from enum import Enum
from random import Random

RETRANSMIT = 0.2
"""Seconds after which TCP sends a lost segment again; doubled after each attempt."""
GIVE_UP = 900.0
"""Seconds. Once the wait between attempts has grown to this, a segment is not lost again; every
exchange has timed out by then."""


class Network:
    """Decides what is lost between two places, named by their keys, and how long the rest takes."""

    def __init__(self, rng: Random, *, latency: float, jitter: float, loss: float) -> None:
        """Make a network without disturbances.

        `latency`: seconds one way; `jitter`: the most that is added to it, drawn evenly; `loss`:
        the share of packets that are lost, and of TCP segments that are sent again.
        """
        self._rng = rng
        self._latency = latency
        self._jitter = jitter
        self._losses = [loss]
        """The share of losses for the whole run, then that of each `lossy` block in effect."""
        self.loss = loss
        """The current share of losses."""
        self._cuts: list[tuple[frozenset[str], frozenset[str], bool]] = []
        """For each cut in effect: its sources, its targets, and whether it spares streams."""
        self._lags: dict[str, float] = {}
        self._jumbles: list[float] = []
        self._without_streams: list[str] = []
        self._blocked_until: dict[str, float] = {}
        self._remote_sites: list[tuple[frozenset[str], float]] = []

    def second_site(self, keys: Collection[str], latency: float) -> None:
        """Move these places to a new site; packets that enter or leave it take `latency` longer.

        Each call adds a site, so a packet between two of them pays for both.
        """
        self._remote_sites.append((frozenset(keys), latency))

    @property
    def is_disturbed(self) -> bool:
        """Whether anything is wrong now, apart from the loss of the whole run."""
        wrong = self._cuts or self._lags or self._jumbles or self._without_streams
        return bool(wrong) or len(self._losses) > 1

    def passes(self, source: str, target: str, *, by_stream: bool = False) -> bool:
        """Whether no cut separates `target` from what `source` sends, in packets or by stream."""
        if by_stream and target in self._without_streams:
            return False
        return not self._cuts or not any(
            source in froms and target in tos and not (by_stream and packets_only)
            for froms, tos, packets_only in self._cuts
        )

    def loses(self) -> bool:
        """Draw whether the next packet is lost."""
        return self.loss > 0 and self._rng.random() < self.loss

    def delay(self, source: str, target: str, now: float = 0.0) -> float:
        """Draw the seconds that the next packet takes; `now` matters only if a place is blocked."""
        delay = self._latency + self._jitter * self._rng.random()
        for site, latency in self._remote_sites:
            if (source in site) != (target in site):
                delay += latency
        if self._blocked_until:
            held = max(self._blocked_until.get(key, 0.0) for key in (source, target))
            delay += max(0.0, held - now)
        if self._lags:
            delay += self._lags.get(source, 0.0) + self._lags.get(target, 0.0)
        return delay

    def detours(self) -> Sequence[float]:
        """Draw how many copies of the next packet arrive, and the additional seconds of each."""
        if not self._jumbles:
            return (0.0,)
        return [self._rng.uniform(0, max(self._jumbles)) for _ in range(self._rng.randint(1, 2))]

    def segment_delay(self, source: str, target: str, now: float = 0.0) -> float:
        """Draw the seconds that a segment of a stream takes, including attempts that are lost."""
        delay = self.delay(source, target, now)
        again = RETRANSMIT
        while again < GIVE_UP and self.loses():
            delay += again
            again *= 2
        return delay

    def cut(
        self, sources: Collection[str], targets: Collection[str], *, packets_only: bool = False
    ) -> AbstractContextManager[None]:
        """Let nothing, or no packets, pass from `sources` to `targets`; the way back works."""
        return _listed(self._cuts, (frozenset(sources), frozenset(targets), packets_only))

    def jumbled(self, seconds: float) -> AbstractContextManager[None]:
        """Duplicate half of all packets, and reorder them by delays of up to `seconds`."""
        return _listed(self._jumbles, seconds)

    def without_streams(self, key: str) -> AbstractContextManager[None]:
        """Let the streams to and from this place hang; packets pass."""
        return _listed(self._without_streams, key)

    @contextmanager
    def lossy(self, share: float) -> Iterator[None]:
        """Lose at least this share of packets."""
        self._losses.append(share)
        self.loss = max(self._losses)
        try:
            yield
        finally:
            self._losses.remove(share)
            self.loss = max(self._losses)

    @contextmanager
    def slow(self, key: str, lag: float) -> Iterator[None]:
        """Delay everything to and from this place by `lag` seconds."""
        self._lags[key] = lag
        try:
            yield
        finally:
            del self._lags[key]

    def block(self, key: str, *, until: float) -> None:
        """Hold back everything to and from this place until then; nothing is lost."""
        self._blocked_until[key] = until


@contextmanager
def _listed[T](entries: list[T], entry: T) -> Iterator[None]:
    """Keep `entry` in `entries` for the duration of the block."""
    entries.append(entry)
    try:
        yield
    finally:
        entries.remove(entry)


class Kind(Enum):
    """What can happen in a random run; each value says it in words."""

    CRASH = "crashes"
    BOUNCE = "crashes and comes back"
    MOVE = "crashes and comes back with a new address"
    PAUSE = "is paused"
    SLOW = "is slow"
    DEAF = "is deaf"
    MUTE = "is mute"
    PARTITION = "are cut off"
    LOSS = "packets are lost"
    LEAVE = "leaves"
    RETURN = "leaves and comes back"
    TAG = "changes a tag"
    JUMBLE = "packets are duplicated and reordered"
    NO_STREAMS = "has streams that hang"
    STALE_DISK = "crashes and loses the end of its snapshot"
    MASS_RESTART = "crash together and come back"
    CLOCK = "has its clock set"
    TWIN = "has a twin of the same name"
    NEW_KEY = "replaces the key"
    STORM = "sends a storm of events"
    LAST_TAG = "changes a tag while it leaves, and comes back"
    EARLY_PRUNE = "crashes, is pruned at once and comes back"
    LATE_PRUNE = "crashes, is pruned when it has failed and comes back"
    MISSED_DEPLOY = "is cut off between two events of one name"


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault, or one command for a node."""

    at: float
    """Seconds after the start of the run."""
    kind: Kind
    who: tuple[str, ...]
    """The places it happens to; empty if it happens to the network."""
    lasts: float
    """Seconds."""
    much: float = 0.0
    """The fault's size, by its kind: the share of packets or of a snapshot that is lost, the
    seconds by which packets are delayed or the clock is set, or those from a leave to its tag."""

    @property
    def extent(self) -> str:
        """`much` and `lasts` in words."""
        much = f"({self.much:.3g}) " if self.much else ""
        return f"{much}for {self.lasts:.1f} s"


# The weight of each kind, and the shortest and longest time it lasts, in seconds.
_KINDS: dict[Kind, tuple[int, float, float]] = {
    Kind.CRASH: (3, 0.0, 0.0),
    Kind.BOUNCE: (4, 0.1, 60.0),
    Kind.MOVE: (3, 0.1, 60.0),
    Kind.PAUSE: (4, 0.2, 20.0),
    Kind.SLOW: (2, 5.0, 40.0),
    Kind.DEAF: (2, 2.0, 60.0),
    Kind.MUTE: (2, 2.0, 60.0),
    Kind.PARTITION: (3, 2.0, 90.0),
    Kind.LOSS: (2, 5.0, 40.0),
    Kind.LEAVE: (2, 0.0, 0.0),
    Kind.RETURN: (2, 0.5, 60.0),
    Kind.TAG: (3, 0.0, 0.0),
    Kind.JUMBLE: (2, 5.0, 40.0),
    Kind.NO_STREAMS: (2, 5.0, 60.0),
    Kind.STALE_DISK: (2, 0.1, 60.0),
    Kind.MASS_RESTART: (1, 0.1, 10.0),
    Kind.CLOCK: (1, 0.0, 0.0),
    Kind.TWIN: (1, 2.0, 30.0),
    Kind.NEW_KEY: (2, 0.0, 0.0),
    Kind.STORM: (1, 0.0, 0.0),
    Kind.LAST_TAG: (2, 0.5, 60.0),
    Kind.EARLY_PRUNE: (2, 0.1, 20.0),
    Kind.LATE_PRUNE: (2, 10.0, 60.0),
    Kind.MISSED_DEPLOY: (2, 0.2, 0.8),
}
_PERMANENT_KINDS = {Kind.CRASH, Kind.LEAVE}


def draw_faults(
    rng: Random,
    keys: Sequence[str],
    *,
    seconds: float,
    every: float,
    kinds: Collection[Kind] = tuple(Kind),
) -> list[Fault]:
    """Draw the faults of a run of `seconds`, about one in `every` seconds, in order of time.

    A place has one fault at a time, so that no fault changes the effect of another. At most a third
    of the places end forever.
    """
    free_at = dict.fromkeys(keys, 0.0)
    faults: list[Fault] = []
    gone_max = len(keys) // 3
    gone = 0
    at = 0.0
    while (at := at + rng.expovariate(1 / every)) < seconds:
        possible = [kind for kind in kinds if gone < gone_max or kind not in _PERMANENT_KINDS]
        kind = rng.choices(possible, [_KINDS[kind][0] for kind in possible])[0]
        free = [key for key in keys if free_at[key] <= at]
        shortest, longest = _KINDS[kind][1:]
        lasts = round(min(rng.uniform(shortest, longest), max(shortest, seconds - at)), 1)
        count = 1
        much = 0.0
        match kind:
            case Kind.LOSS:
                count = 0
                much = rng.uniform(0.01, 0.2)
            case Kind.SLOW:
                much = rng.uniform(0.05, 0.6)
            case Kind.PARTITION:
                count = rng.randint(1, max(1, len(keys) // 2))
            case Kind.JUMBLE:
                count = 0
                much = rng.uniform(0.01, 0.5)
            case Kind.LAST_TAG:
                much = rng.uniform(0.0, 0.6)
            case Kind.STALE_DISK:
                much = rng.random()
            case Kind.MASS_RESTART:
                count = max(1, len(free) - 1)
            case Kind.CLOCK:
                much = rng.uniform(-1e6, 1e6)
            case _:
                pass
        if len(free) < count + 1:  # one place must stay without a fault
            continue
        who = tuple(rng.sample(free, count))
        for key in who:
            free_at[key] = float("inf") if kind in _PERMANENT_KINDS else at + lasts + 1.0
        gone += kind in _PERMANENT_KINDS
        faults.append(Fault(at, kind, who, lasts, much))
    return faults

"""Limits on rates, retries, slots and log lines.

A limit on what strangers can make grow applies twice: to a single source and to all sources
together. With only the total, one source could use it up and lock out all others.
"""

import logging
from collections import Counter
from collections.abc import Hashable
from functools import lru_cache
from ipaddress import IPv6Address
from random import Random
from typing import Any, NamedTuple

from serfd.base.bounded import BoundedMap

INTERVAL = 1.0
"""Seconds until another log line of the same kind may be written."""
EVENT_LINES_RATE = 20.0
EVENT_LINES_BURST = 8192.0
"""Log lines a second, and in a burst, about one kind of event. All members of a large cluster may
come or go at the same moment, but a stranger can invent members and events endlessly."""
MEMBERS_MAX = 100_000
"""Members that a node knows, including failed and left ones; it ignores further ones."""
SOURCES_MAX = 4096
"""Sources for which a `Rates` keeps a bucket. Beyond that, it drops the least recently seen one."""
_DOUBLINGS_MAX = 64
"""Enough to reach any longest pause, and too few to overflow a float."""


class Backoff(NamedTuple):
    """Pauses between attempts that double, from `first` up to `longest` (usually in seconds).

    It is a constant: the caller counts the failures, and starts again at 0 after a success.
    """

    first: float
    longest: float

    def pause(self, failures: float, jitter: Random | None = None) -> float:
        """Return the pause after so many `failures` in a row: 0 after none, `first` after one.

        With `jitter`, the pause is shortened at random by up to a half, so that nodes that have
        failed together do not all try again together.
        """
        if failures <= 0:
            return 0.0
        doublings = min(failures - 1, _DOUBLINGS_MAX)
        pause: float = min(self.first * 2.0**doublings, self.longest)
        return pause if jitter is None else pause * jitter.uniform(0.5, 1.0)


class Bucket:
    """A token bucket: allows a burst of `burst`, and `rate` per second in the long run."""

    __slots__ = ("_at", "_burst", "_level", "_rate")

    def __init__(self, rate: float, burst: float) -> None:
        self._rate = rate
        self._burst = burst
        self._level = burst
        self._at = 0.0

    def take(self, now: float, amount: float = 1.0) -> bool:
        """Use up `amount` at `now` (monotonic seconds). Return False if less is left."""
        if now > self._at:
            self._level = min(self._burst, self._level + (now - self._at) * self._rate)
        self._at = now
        if self._level < amount:
            return False
        self._level -= amount
        return True

    def missing(self, now: float) -> float:
        """Return how much is missing until `take` allows one; 0 or less if it would now."""
        self.take(now, 0.0)
        return 1.0 - self._level

    def charge(self, now: float, amount: float) -> None:
        """Use up `amount` even if less is left. `take` refuses until the debt is paid off."""
        self.take(now, 0.0)
        self._level -= amount

    def reserve(self, now: float) -> float:
        """Use up one, if necessary in advance; return the seconds to wait until it is due."""
        self.charge(now, 1.0)
        return max(0.0, -self._level / self._rate)


class Rates:
    """A `Bucket` for each source: an address or a member's name."""

    __slots__ = ("_buckets", "_burst", "_rate")

    def __init__(self, rate: float, burst: float) -> None:
        self._rate = rate
        self._burst = burst
        self._buckets: BoundedMap[Hashable, Bucket] = BoundedMap(SOURCES_MAX)

    def __len__(self) -> int:
        """Return the number of sources that have a bucket, at most `SOURCES_MAX`."""
        return len(self._buckets)

    def of(self, source: Hashable) -> Bucket:
        """Return the bucket of a source."""
        bucket = self._buckets.get(source)
        if bucket is None:
            bucket = self._buckets[source] = Bucket(self._rate, self._burst)
        else:
            self._buckets.move_to_end(source)
        return bucket


@lru_cache(maxsize=SOURCES_MAX)
def network_of(host: str) -> str:
    """Return an IPv4 address itself, and of an IPv6 address its /64 network.

    Within that network, one host can have as many addresses as it likes.
    """
    if ":" not in host:
        return host
    address = IPv6Address(host.partition("%")[0])
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return f"{IPv6Address(int(address) >> 64 << 64)}/64"


class Shares:
    """Slots to take and give back: at most `total` in all, and at most `each` per source."""

    __slots__ = ("_each", "_held", "_total", "taken")

    def __init__(self, total: int, each: int) -> None:
        self._total = total
        self._each = each
        self._held: Counter[Hashable] = Counter()
        self.taken = 0
        """Slots taken by all sources together."""

    def held_by(self, source: Hashable) -> int:
        """Return the number of slots that a source has."""
        return self._held[source]

    def largest(self) -> tuple[Hashable, int]:
        """Return the source with the most slots, and their number. At least one must be taken."""
        return self._held.most_common(1)[0]

    def has_room(self, source: Hashable) -> bool:
        """Return whether a source has fewer slots than it may have."""
        return self.held_by(source) < self._each

    def refusal(self, source: Hashable) -> str | None:
        """Return why this source would get no slot now, or None if it would get one."""
        if not self.has_room(source):
            return f"limit of {self._each} per source reached"
        if self.taken >= self._total:
            return f"limit of {self._total} in total reached"
        return None

    def take(self, source: Hashable) -> bool:
        """Give the source a slot until `give_back`. Return False if a limit is reached."""
        if self.refusal(source) is not None:
            return False
        self._held[source] += 1
        self.taken += 1
        return True

    def give_back(self, source: Hashable) -> None:
        """Release one of the source's slots."""
        assert source in self._held
        self.taken -= 1
        self._held[source] -= 1
        if not self._held[source]:
            del self._held[source]


class HostShares(Shares):
    """Slots of hosts, given by their addresses: at most `each` per address.

    The addresses of one IPv6 network together get at most three quarters of all slots, because a
    single host can have all of them.
    """

    __slots__ = ("_networks",)

    def __init__(self, total: int, each: int) -> None:
        super().__init__(total, each)
        self._networks = Shares(total, total * 3 // 4)

    def refusal(self, source: Any) -> str | None:
        """Return why this host would get no slot now, or None if it would get one."""
        return super().refusal(source) or self._networks.refusal(network_of(source))

    def take(self, source: Any) -> bool:
        """Give the host a slot until `give_back`. Return False if a limit is reached."""
        return super().take(source) and self._networks.take(network_of(source))

    def give_back(self, source: Any) -> None:
        """Release one of the host's slots."""
        super().give_back(source)
        self._networks.give_back(network_of(source))

    def frees_slot(self, owner: str, host: str) -> bool:
        """Whether `host`, which is refused a slot, would get the one that `owner` gives back."""
        if not self.has_room(host):
            return owner == host
        network = network_of(host)
        return self._networks.has_room(network) or network_of(owner) == network


class LimitedLog:
    """Limits the rate of log lines that strangers can cause, separately for each kind of line.

    Suppressed lines are counted; the next line of that kind ends with their number.
    """

    __slots__ = ("_left_out", "_log", "_rates")

    def __init__(
        self, log: logging.Logger, *, rate: float = 1.0 / INTERVAL, burst: float = 1.0
    ) -> None:
        """Allow a burst of `burst` lines of one kind, and `rate` per second in the long run."""
        self._log = log
        self._rates = Rates(rate, burst)
        self._left_out: Counter[str] = Counter()

    def __call__(
        self,
        level: int,
        kind: str,
        now: float,
        text: str,
        *args: object,
        exc_info: bool | BaseException = False,
    ) -> None:
        """Log `text % args`, unless too many lines of this kind were logged just before.

        `kind` is one of a few fixed names in the code, never derived from a stranger's input.
        `exc_info` adds the traceback of the exception that is being handled.
        """
        if not self._rates.of(kind).take(now):
            self._left_out[kind] += 1
            return
        if kind in self._left_out:
            text += " (%d more suppressed)"
            args = (*args, self._left_out.pop(kind))
        log = self._log
        if exc_info:
            log.log(level, text, *args, exc_info=exc_info)
        elif log.isEnabledFor(level):
            # `log` would also search the stack for its caller, which is always this method.
            log.handle(log.makeRecord(log.name, level, "limits.py", 0, text, args, None))


def event_lines(log: logging.Logger) -> LimitedLog:
    """Return a log for lines that matter one by one: only a flood of them is cut short."""
    return LimitedLog(log, rate=EVENT_LINES_RATE, burst=EVENT_LINES_BURST)

"""Slows down the guessing of the RPC key `rpc_auth`: wrong keys delay a source's next attempts."""

from typing import Final

from serfd.base.limits import Backoff, Rates

FREE: Final = 3
"""Wrong keys of a source that cost no time, since people mistype."""
FORGIVEN_AFTER: Final = 30.0
"""Seconds after which one wrong key is forgotten."""
DELAY_FIRST: Final = 0.25
"""Seconds for the first wrong key that is not free; doubled with each further one."""
DELAY_MAX: Final = 4.0
"""The most seconds for which the answer to a key is delayed after wrong keys. The right key has to
wait as well, so this is well below the time limit of clients."""
_DELAYS: Final = Backoff(first=DELAY_FIRST, longest=DELAY_MAX)


class AuthThrottle:
    """The wrong keys that each source has shown."""

    def __init__(self) -> None:
        self._buckets = Rates(1 / FORGIVEN_AFTER, FREE)
        """By source. A wrong key takes a token, and the debt sets the delay."""

    def delay(self, source: str, now: float) -> float:
        """Return the seconds until a key from `source` may be checked.

        A right key has to wait as well; otherwise a client that hangs up early would know that its
        key was wrong.
        """
        return _DELAYS.pause(self._buckets.of(source).missing(now))

    def wrong_key(self, source: str, now: float) -> None:
        """A client of `source` showed a wrong key."""
        # Not beyond the longest delay, so that a source is forgiven within minutes.
        if self.delay(source, now) < DELAY_MAX:
            self._buckets.of(source).charge(now, 1.0)

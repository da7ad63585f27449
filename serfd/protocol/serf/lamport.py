"""Lamport clocks (spec/serf 5)."""

from serfd.base.errors import WireError

LEAP_MAX = 2**63 - 1
"""The highest time to which a peer can set a clock; no cluster reaches it by itself."""
STEP_MAX = 4096
"""How far a peer can move a clock that is beyond `LEAP_MAX`: 2⁶⁴ stays out of reach forever."""


class LamportClock:
    """A counter that is always ahead of the times in all messages seen. Lamport 1978."""

    __slots__ = ("time",)

    def __init__(self) -> None:
        self.time = 1
        """The Lamport time of this node's next message. Only this class assigns it."""

    def increment(self) -> int:
        """Advance by one and return the new time."""
        self.time += 1
        return self.time

    def observe(self, seen: int) -> None:
        """Advance past a time that a message carries; never go back.

        For a time out of reach, advance as far as possible and raise WireError. In HashiCorp's
        Serf, the clock follows any time and wraps to 0.
        """
        here = self.time
        reach = max(LEAP_MAX, here + STEP_MAX)
        self.time = max(here, min(seen, reach) + 1)
        if seen > reach:
            raise WireError(f"LTime {seen} is out of reach of the clock, at {here}")

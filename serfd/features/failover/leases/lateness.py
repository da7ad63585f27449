"""`Lateness` and `Workload`: how long a lease should wait before it repeats its ballot.

Votes are late when a daemon lacks CPU. If a hundred leases then repeat their ballots at each step,
they take the rest of it, and no vote arrives in time to count. `Lateness` notices that a voter is
short of CPU, and `Workload` that this process is, even before any other voter has answered.
"""

import math
from dataclasses import dataclass

from serfd.features.failover.protocol.state import LeaseState
from serfd.protocol.wire.ballots import Vote

PATIENCE = 3
"""After a late vote, a ballot is repeated only after this many times that vote's round trip."""
BOOKING = 4
"""How many times its duration a step books. A step causes about as much work again in the voters
and the plugin, so leases that only repeat their ballots leave half of the CPU time free."""


@dataclass(eq=False, repr=False)
class Lateness:
    """Measures the round trip to the quickest other voter. A lost vote slows nothing down."""

    _state: LeaseState
    _last_answered_number: int = 0
    _round_trip: float = 0.0
    _slowed_until: float = -math.inf

    def measure_round_trip(self, now: float, vote: Vote) -> None:
        """Take in a vote that has arrived."""
        known = self._state.known
        # Only the first vote on each ballot is measured, which is that of the quickest voter.
        if vote.ballot.number > self._last_answered_number and vote.voter != known.name:
            self._last_answered_number = vote.ballot.number
            term = known.terms.term
            sent = self._state.grants.sent.get(self._last_answered_number)
            # `sent` forgets a ballot after a term, so this vote has taken at least that long.
            self._round_trip = term if sent is None else now - sent.at
            self._slowed_until = now + term if self._round_trip > known.terms.step else -math.inf

    def patience(self, now: float) -> float:
        """Return the seconds between two ballots at least; 0 unless a recent vote was late."""
        return PATIENCE * self._round_trip if now < self._slowed_until else 0.0


class Workload:
    """Measures the time that the steps of all leases in this process take.

    Each step books `BOOKING` times its duration, after the earlier bookings. While the bookings
    reach into the future, the leases pause for that long, so their repeated ballots leave time for
    reading the votes.
    """

    def __init__(self) -> None:
        self._booked_until = -math.inf

    def book_steps(self, began: float, ended: float, *, most: float) -> None:
        """Book the time for a lease's steps, but for at most `most` seconds beyond their end."""
        until = max(self._booked_until, began) + BOOKING * (ended - began)
        self._booked_until = max(self._booked_until, min(until, ended + most))

    def patience(self, now: float) -> float:
        """Return the least seconds between two ballots of a lease; 0 if the process has time."""
        return max(0.0, self._booked_until - now)

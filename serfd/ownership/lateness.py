"""`Lateness`: how long a lease should wait for votes before it repeats its ballot.

Votes are late when a daemon lacks CPU. If a hundred leases then repeat their ballots at each step,
they take the rest of it, and no vote arrives in time to count.
"""

import math

from serfd.ownership.protocol.state import LeaseState
from serfd.wire.ballots import Vote

PATIENCE = 3
"""How many of the last round trips pass before a ballot is repeated."""


class Lateness:
    """Measures the round trip to the quickest other voter. A lost vote slows nothing down."""

    def __init__(self, state: LeaseState) -> None:
        self._state = state
        self._number = 0
        """The last ballot that another voter has answered."""
        self._round_trip = 0.0
        self._until = -math.inf

    def note_vote(self, now: float, vote: Vote) -> None:
        """Take in a vote that has arrived."""
        known = self._state.known
        if vote.ballot.number > self._number and vote.voter != known.name:
            self._number, term = vote.ballot.number, known.terms.term
            sent = self._state.grants.sent.get(self._number)
            self._round_trip = term if sent is None else now - sent.at
            self._until = now + term if self._round_trip > known.terms.step else -math.inf

    def patience(self, now: float) -> float:
        """Return the seconds between two ballots at least; 0 unless a recent vote was late."""
        return PATIENCE * self._round_trip if now < self._until else 0.0

"""Claims to a member's name from another address, and how they are settled.

A machine that restarts with a new address claims the name that it had; so does a second machine
that was given the same name by mistake or on purpose. The holder's address decides: it is pinged
several times, directly and through other members. If it answers, the name stays. If it is silent
for as long as a suspect may take to refute, the name moves, and no member has failed. For a holder
that has failed or left already, a shorter silence is enough; a forged death notice is not.

The claimant must answer, too. Otherwise the rumours about a dead member that had two addresses
would move its name back and forth forever, and it would never be reported as failed.
"""

from collections.abc import Iterator

from serfd.wire.swim_messages import Alive, Dead

CLAIMS_MAX = 1024
"""Names with a second claimant that are remembered at the same time."""
REST = 10.0
"""Seconds after the holder's answer until the same name can be claimed again."""


class Claim:
    """One name that is claimed from a second address."""

    __slots__ = (
        "_wait", "claimant_seq", "deadline", "is_open", "is_spread", "notice", "rested_at",
        "rumour", "seq", "since",
    )  # fmt: skip

    def __init__(
        self,
        rumour: Alive,
        seq: int,
        now: float,
        *,
        claimant_seq: int,
        deadline: float,
        wait: float,
    ) -> None:
        """`seq`: of the pings to the holder; `wait`: seconds from the first to the second."""
        self.rumour = rumour
        self.seq = seq
        self.claimant_seq: int | None = claimant_seq
        """The sequence number of the pings to the claimant; None once it has answered."""
        self.notice: Dead | None = None
        """A death notice about the holder, which waits for the outcome."""
        self.since = now
        self.deadline = deadline
        """When the name moves unless its holder has answered."""
        self.is_open = True
        """Whether the holder is being pinged; otherwise it has answered."""
        self.rested_at = 0.0
        """When the name can be claimed again after the holder has answered."""
        self.is_spread = False
        """Whether the claim was gossiped, so that others ping the holder at the same time."""
        self._wait = wait

    def heard_again(self, rumour: Alive) -> None:
        """Note a newer rumour of the same claimant; another claimant has to wait."""
        held = self.rumour
        if (rumour.addr, rumour.port) == (held.addr, held.port):
            self.rumour = max(held, rumour, key=lambda one: one.incarnation)

    def next_step(self, now: float) -> float:
        """Return when to ping again or to decide; each wait is twice as long as the last."""
        due = min(now + self._wait, max(self.deadline, now))
        self._wait *= 2
        return due

    def hasten(self, deadline: float) -> None:
        """Decide by `deadline`, because the holder is said to be dead."""
        self.deadline = min(self.deadline, deadline)


class Claims:
    """All claims to names of other members; no claim waits for another."""

    __slots__ = ("_by_claimant_seq", "_by_name", "_by_seq", "_claims_max")

    def __init__(self, claims_max: int = CLAIMS_MAX) -> None:
        self._claims_max = claims_max
        self._by_name: dict[str, Claim] = {}
        self._by_seq: dict[int, Claim] = {}
        self._by_claimant_seq: dict[int | None, Claim] = {}

    def __len__(self) -> int:
        """The number of names with a second claimant."""
        return len(self._by_name)

    def get(self, name: str) -> Claim | None:
        """The claim to this name, whether or not its holder has answered."""
        return self._by_name.get(name)

    def open(self, name: str) -> Claim | None:
        """The claim to this name if its holder is being pinged."""
        claim = self._by_name.get(name)
        return claim if claim is not None and claim.is_open else None

    def spread(self) -> Iterator[Claim]:
        """The open claims that were gossiped."""
        return (claim for claim in self._by_seq.values() if claim.is_spread)

    def is_news(self, rumour: Alive, now: float) -> bool:
        """Whether to ping the holder because of this rumour."""
        claim = self._by_name.get(rumour.node)
        if claim is None:
            return len(self._by_seq) < self._claims_max
        claim.heard_again(rumour)
        return not claim.is_open and now >= claim.rested_at

    def add(self, claim: Claim) -> None:
        """Add a claim whose holder is being pinged from now on."""
        self.drop(claim.rumour.node)
        if len(self._by_name) >= self._claims_max:
            # The oldest claim that is settled makes room.
            self.drop(next(name for name, held in self._by_name.items() if not held.is_open))
        self._by_name[claim.rumour.node] = claim
        self._by_seq[claim.seq] = claim
        self._by_claimant_seq[claim.claimant_seq] = claim

    def answered(self, seq: int, now: float) -> Claim | None:
        """Note an ack. Return the claim that it settles against the claimant, if there is one."""
        if (proven := self._by_claimant_seq.pop(seq, None)) is not None:
            proven.claimant_seq = None
        claim = self._by_seq.pop(seq, None)
        if claim is not None:
            claim.is_open = False
            claim.rested_at = now + REST
        return claim

    def drop(self, name: str) -> None:
        """Remove the claim to a name."""
        claim = self._by_name.pop(name, None)
        if claim is not None:
            self._by_seq.pop(claim.seq, None)
            self._by_claimant_seq.pop(claim.claimant_seq, None)

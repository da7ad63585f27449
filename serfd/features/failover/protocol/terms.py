"""The values that all parts of a lease share: its settings, its members and its phases."""

from collections.abc import Collection, Container
from enum import Enum, IntEnum, auto
from typing import NamedTuple

TERM = 4.0
"""The default term, in seconds."""
ALLOWANCE = 3.0
"""The default allowance, in seconds."""
RENEWALS = 4
"""Ballots per term while a holder's voters answer."""
STEPS = 16
"""Ballots per term while a change, such as a new holder, is imminent."""
STEP_MAX = 0.25
"""The most seconds between two such ballots, however long the term is."""


class Phase(Enum):
    """Where a member stands with one resource."""

    IDLE = auto()
    """The member is not one of the resource's voters, or its plugin has stopped."""
    STANDBY = auto()
    """The member's own voter has another member's request, and will say when that ends."""
    ASKING = auto()
    """Another member has a request, and this one should replace it. Its votes ask for a handover
    while a quorum answers it."""
    LOOKING = auto()
    """The member's own voter has no request, or an overdue one. The member asks the other voters
    without making a request, so that it blocks nobody if it cannot hear the answers."""
    BIDDING = auto()
    """Nobody seemed to have a request, so the member has made one, and waits for the votes."""
    HOLDING = auto()
    """A quorum has granted the member's request within the last term: it may run the resource."""
    STOPPING = auto()
    """The right to run has ended, but the resource may still be running. The member renews its
    request, so that nobody else starts."""


REQUESTING = (Phase.BIDDING, Phase.HOLDING, Phase.STOPPING)
"""The phases in which a member's ballots request the lease; in the others they only ask."""


class Work(IntEnum):
    """What a member does with the resource."""

    NONE = 0
    RUNNING = 1
    """The member has the resource, or is stopping it."""
    STARTING = 2
    """The member is starting the resource, and can begin to stop it only afterwards."""


class LeaseTerms(NamedTuple):
    """The settings of a lease; times are in seconds."""

    quorum: int
    """Votes that a holder needs; with 0, only the absence of rivals counts."""
    term: float
    allowance: float
    """How long stopping may take."""
    start_max: float
    """How long starting may take."""
    memory: float
    """The longest that a voter keeps a holder's request, once the resource has finished starting.
    After a restart, a voter needs this long before the requests that it forgot have expired."""
    members: int
    """The number of voters of which the quorum is a majority."""
    is_sticky: bool = False
    """Whether the holder keeps the resource when a candidate that would rank higher appears."""
    digest: bytes = b""
    """A hash of the settings on which all voters should agree."""
    survey: float = 15.0
    """How often a standby asks the other voters, to learn their serfd releases and settings."""
    settle: float = 0.0
    """A candidate whose daemon has run for less than this lets the others bid first."""
    awaits_restart: bool = False
    """Whether a holder whose daemon stops cleanly leaves its request with the voters, so that
    nobody takes over while the daemon restarts."""
    restart_wait: float = 0.0
    """How long the request then stands. It is 0 for a follower, which gives its lease back."""
    linger: float = 0.0
    """The part of `allowance` that a stopping resource may use only while a quorum still renews the
    lease. So this member's requests need not cover it. It still counts towards `memory`, because
    the requests of other members may include it."""
    assumes_restart: bool = False
    """Whether a voter that stops while this member holds is to assume that it restarts too."""

    @property
    def step(self) -> float:
        """The time between two ballots while something is about to change."""
        return min(self.term / STEPS, STEP_MAX)


class VoterView(NamedTuple):
    """What this node knows about a resource's voters and candidates, mostly from gossip."""

    voters: tuple[str, ...] = ()
    order: tuple[str, ...] = ()
    """Best one first. Each is a voter too."""
    settled: Container[str] = ()
    unfit: Container[str] = ()
    lacks_unfit_tag: bool = False
    """Whether this node has no room for the tag that tells the others when it is unfit."""
    has_given_up: bool = False
    """Whether this node has given up the resource, and has not succeeded with it since."""
    unwell: Container[str] = ()
    """They may have nothing to do with the resource, so their votes count only if they say that
    they are configured for it."""
    failed: Collection[str] = ()
    """The members that this node lists as failed."""
    departures: tuple[float, ...] = ()
    """When each former voter that has left the cluster was last a voter."""
    has_joined: bool = True
    """Whether this node has met the cluster, if there is one to meet."""
    may_begin: bool = True
    """Whether this node's list of members is trustworthy enough for it to take the lease."""
    is_cut_off: bool = False
    """Whether it must not begin because it has lost several voters at once, and reaches nobody."""
    is_closed: bool = False
    """Whether the plugin has finished with the resource."""
    chosen: str = ""
    """It comes first, regardless of `settle` and `is_sticky`."""
    is_reserved: bool = False
    """Whether a lease that this one replaces in a reload still keeps the others from bidding."""
    population: int = 0
    """The number of candidates and witnesses, whether or not they are among `voters`. It is 0
    unless the quorum is meant to be a majority."""
    minds_maintenance: bool = False
    """Whether the resource's `tags` exclude a member that is in maintenance."""
    is_taken_out: bool = False
    """Whether all members that might hold are in maintenance, so that nobody is expected to."""

    def before(self, name: str) -> tuple[str, ...]:
        """Return the candidates that come before a candidate."""
        return self.order[: self.order.index(name)]

    def outranks(self, name: str, other: str) -> bool:
        """Whether `name` has settled, and comes before the candidate `other`."""
        return other in self.order and name in self.settled and name in self.before(other)

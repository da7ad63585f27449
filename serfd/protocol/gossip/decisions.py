"""The decisions of the member table about rumours (spec/gossip 5).

`MemberTable` returns one of these values for each rumour, and `Rumours` carries it out.
"""

from typing import NamedTuple, TypeAlias

from msgspec import Struct

from serfd.protocol.gossip.peer import Peer
from serfd.protocol.wire.swim_messages import Alive


class Ignored(NamedTuple):
    """The rumour changes nothing."""

    why: str


class RumourRefused(NamedTuple):
    """The rumour describes an invalid member, is not credible, or the table is full."""

    why: str


class Crowded(NamedTuple):
    """The table is full, but this member has never answered and may give way to the new one."""

    peer: Peer
    why: str


class Doubted(NamedTuple):
    """The rumour's incarnation is implausibly high: refuse it, and ask `peer` for its state.

    If `peer` is this node, the rumour's sender or another member is asked instead.
    """

    peer: Peer
    why: str


class Hearsay(NamedTuple):
    """The rumour calls an ended member alive, but may predate its end: ask the member itself."""


class Refute(NamedTuple):
    """The rumour is about this node and wrong: announce an incarnation above this one."""

    incarnation: int


class Conflict(NamedTuple):
    """The rumour places the name of a known member at another address."""

    held: Peer
    rumour: Alive


class Revived(Struct, frozen=True):
    """The rumour says something new about a member that is alive: pass it on.

    A merge makes thousands of these, and a Struct is made faster than a named tuple.
    """

    peer: Peer
    joined: bool
    """Before, the member was unknown, dead or left."""
    before: Peer | None
    """The member's former address and metadata, if it was present and either has changed."""


class Suspected(NamedTuple):
    """From now on the member is suspect: pass the rumour on."""

    peer: Peer


class Accused(NamedTuple):
    """The member is suspect already; the rumour may be a confirmation."""

    peer: Peer


class Gone(NamedTuple):
    """From now on the member is dead or has left: pass the rumour on."""

    peer: Peer


AliveDecision: TypeAlias = (
    Ignored | RumourRefused | Crowded | Doubted | Hearsay | Refute | Conflict | Revived
)
SuspectDecision: TypeAlias = Ignored | Doubted | Refute | Accused | Suspected
DeadDecision: TypeAlias = Ignored | Doubted | Refute | Gone

"""The timers of the Serf layer, which share one `Timers`. `Node.wake` dispatches them."""

from enum import Enum, auto
from typing import TypeAlias

from msgspec import Struct

from serfd.context import Context


class Due(Enum):
    """Work that is due."""

    REAP = auto()
    """Forget members that failed or left long ago."""
    RECONNECT = auto()
    """Try to reach a failed member."""
    REJOIN = auto()
    """Look for the members that were known before the restart."""
    PING_SOUGHT = auto()
    """Ping a few of the members that are looked for."""
    FAREWELL = auto()
    """Every member had time to hear the leave intent: declare this node as left."""
    LEFT = auto()
    """Other members had time to pass on that this node left."""
    MEMBER_EVENTS = auto()
    """Emit the membership changes that were coalesced."""
    USER_EVENTS = auto()
    """Emit the user events that were coalesced."""
    MISSING_EVENT = auto()
    """User events are held back for an earlier one that does not arrive."""
    FETCH = auto()
    """Ask a member for definitions of services, or stop waiting for its answer."""
    SERVICES = auto()
    """Give members the services that were fetched."""
    DEFINITIONS = auto()
    """The definitions of a member's services are overdue."""
    ISOLATED = auto()
    """Log again that no other member is alive."""


class PruneDue(Struct, frozen=True):
    """A member that is to be pruned had time to refute."""

    name: str
    ltime: int


class QueryOver(Struct, frozen=True):
    """A query of this node has reached its deadline."""

    ltime: int


class AskAgain(Struct, frozen=True):
    """Send a query of this node again to the members that have not answered."""

    ltime: int


class HeardOver(Struct, frozen=True):
    """A query that this node received can no longer be answered."""

    ltime: int
    id: int


Timer: TypeAlias = Due | PruneDue | QueryOver | AskAgain | HeardOver

SerfContext: TypeAlias = Context[Timer]

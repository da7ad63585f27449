"""`Phase`: where a row is in its life. `table.py` lists the legal changes, and makes them.

A phase has the values that mean something only while it lasts. Each change replaces it, so nothing
has to be reset.
"""

from math import inf
from typing import ClassVar, TypeAlias

from msgspec import Struct

from serfd.agent.event_outcomes import OutcomeState
from serfd.agent.fate import Runs


class Pacing(Struct, frozen=True):
    """Spaces and limits the attempts at an open row. Each instance of a plugin begins anew."""

    due: float = 0.0
    """When its next call may begin, on the reactor's clock."""
    postponed_at: float = inf
    """When its hook first raised `RetryLater`, on the same clock."""
    repeats: int = 0
    """Those that `event_retries` has paid for."""
    crashes: int = 0


class Clearance(Struct, frozen=True):
    """Tells a later daemon how near an open row has come to its hook. The store writes it down."""

    allowed_in: str = ""
    """See `Fate.allowed_in`."""
    is_begun: bool = False
    """Whether that daemon must take its hook for called."""
    ticket: str = ""
    """If it `is_begun` as part of a batch, its place there; see `child/position.py`."""
    has_won_claim: bool = False
    """With `once`, whether the other members have let its present attempt go on to the hook."""


class Open(Struct, frozen=True):
    """What the phases have in common in which the plugin still owes the row something."""

    key: int
    """The row's place in the order of the open rows."""
    pacing: Pacing = Pacing()
    clearance: Clearance = Clearance()


class Waiting(Open, frozen=True):
    """The row is in the mailbox."""

    state: ClassVar[OutcomeState] = OutcomeState.WAITING
    is_cut_off: bool = False
    """Whether its hook was cancelled, so that it still counts as begun."""


class Running(Open, frozen=True):
    """The row is in its lane: on its way to the hook, in the hook, or taken for work."""

    state: ClassVar[OutcomeState] = OutcomeState.RUNNING
    runs_before_begin: Runs | None = None
    """While work waits for its records to be stored: those that hold if it is called off."""


class Detached(Open, frozen=True):
    """The row's work goes on although its lane has, because it depends on other members."""

    state: ClassVar[OutcomeState] = OutcomeState.RUNNING


class Closed(Struct, frozen=True):
    """What the other phases have in common: the row has no place in the order, and no turn."""

    key: ClassVar[int] = 0
    pacing: ClassVar[Pacing] = Pacing()
    clearance: ClassVar[Clearance] = Clearance()


class New(Closed, frozen=True):
    """The row has just been made."""

    state: ClassVar[OutcomeState] = OutcomeState.UNKNOWN


class Ended(Closed, frozen=True):
    """The row has a result. Only a failure may be followed by another."""

    state: OutcomeState
    by: str = ""
    """The other member that has handled or skipped the event."""


class Dropped(Closed, frozen=True):
    """The row has no result: it was merged, is made up again, or is left to the next start."""

    state: ClassVar[OutcomeState] = OutcomeState.UNKNOWN


Phase: TypeAlias = New | Waiting | Running | Detached | Ended | Dropped

FAILED = Ended(OutcomeState.FAILED)

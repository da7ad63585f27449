"""`Ending`: how one attempt to deliver a row has ended.

A hook, a script, a post and the options `once` and `resync_members` only return one of these
values. `results.py` says what becomes of the row after each, and carries that out.
"""

from typing import TypeAlias

from msgspec import Struct

from serfd.agent.event_outcomes import OutcomeState
from serfd.agent.fate import NO_RUNS, Runs
from serfd.plugin_host.delivery.not_run import NotRun
from serfd.plugin_host.hook_calls import IGNORED, REFUSAL, HookResult, Outcome, Tally

# From a hook.


class Returned(Struct, frozen=True):
    """The hook has returned."""

    has_declined: bool = False
    """Whether it has returned `NotImplemented`, because the event is not its own."""


class Postponed(Struct, frozen=True):
    """The row is due again after `seconds`, or with infinity in the plugin's next instance."""

    seconds: float


class CallFailed(Struct, frozen=True):
    """The hook has raised an error, has timed out, or has ended along with its process."""

    detail: str = ""
    error: str = ""
    """As in `Row`: only `error` may have a program's output."""
    place: str = ""
    """The plugin's own `FILE:LINE` at which the error was raised; empty if that is unknown."""
    has_crashed: bool = False
    is_refusal: bool = False
    """See `REFUSAL`."""


# From the work for which a plugin has taken the row: scripts, or a post. See `work.py`.


class Finished(Struct, frozen=True):
    """The work is over, and has not failed."""

    state: OutcomeState
    detail: str = ""
    by: str = ""
    """See `Row.by`."""


class WorkError(Struct, frozen=True):
    """What a plugin reports of the failed runs for a row. `Row` describes the fields."""

    attempts: int
    """Those that the plugin's records count."""
    detail: str
    error: str
    is_silent: bool = False
    is_unseen: bool = False


class WorkFailed(Struct, frozen=True):
    """The work has failed."""

    report: WorkError
    runs: Runs = NO_RUNS
    """The records that a repeat or a retry gets."""
    may_repeat: bool = False
    is_lost: bool = False
    """Whether the event counts as lost if it is given up."""


class Left(Struct, frozen=True):
    """The work is unfinished. Its lane takes that for `Postponed` until the next instance."""

    failure: str = ""
    """The row's result for the time being, if there is no such instance."""


class Ongoing(Struct, frozen=True):
    """The work goes on, and later rows need not wait for it."""

    awaited: str


# From an option. `NotRun` is one of these too.


class TurnedAway(Struct, frozen=True):
    """`once` has made no call, because it is not this member's turn. It asks again later."""

    seconds: float


class Elsewhere(Struct, frozen=True):
    """`once` has made no call, because the member `by` has handled, skipped or replaced it."""

    state: OutcomeState
    by: str


class Withdrawn(Struct, frozen=True):
    """An option takes its own event back after a call, and makes it up again if it must."""

    after: CallEnding


class GivenUp(Struct, frozen=True):
    """The only call for an event that `resync_members` has made up has failed."""

    after: Failed


WorkEnding: TypeAlias = Finished | WorkFailed | Left
Succeeded: TypeAlias = Returned | Finished | Ongoing
Failed: TypeAlias = CallFailed | WorkFailed
CallEnding: TypeAlias = Succeeded | Failed | Postponed
"""How the plugin has dealt with an event that it has got."""
Settled: TypeAlias = Succeeded | Elsewhere | NotRun
"""The endings without a failure, after which this member owes no further call."""
Ending: TypeAlias = CallEnding | TurnedAway | Elsewhere | NotRun | Withdrawn | GivenUp

RETURNED = Returned()
DECLINED = Returned(has_declined=True)


def ending_of_hook(result: HookResult, tally: Tally) -> Returned | Postponed | CallFailed:
    """Return the ending of a call that has just ended. `tally` has its error."""
    if result.is_done:
        return DECLINED if result == IGNORED else RETURNED
    if result.retry_in is not None:
        return Postponed(result.retry_in)
    return CallFailed(
        detail=tally.last_error,
        error=tally.full_error,
        place=tally.last_place,
        has_crashed=result.outcome is Outcome.CRASHED,
        is_refusal=result == REFUSAL,
    )

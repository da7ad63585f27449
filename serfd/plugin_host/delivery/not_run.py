"""`NotRun`, and every reason for which serfd lists an event instead of running it.

Such an event is never dropped: `serfctl deliveries` shows it as failed, and an operator may retry
or skip it. To add a reason, add a value below, and use it where the reason comes to light:

| the reason shows | there |
|---|---|
| at the row's turn, in an option's `attempt` | return it as the `Ending`, as `Coordinator` does |
| at any other time, as at a start or a stop | pass it to `Table.list_not_run` with the row |

In the first case, the row warns like one whose call has failed. In the second, no handler has been
asked, so a user event that none names is only a note; see `may_be_unwanted`.

Nothing else needs to change. The texts are stored with the failed event, so no format does either.
"""

from msgspec import Struct

from serfd.plugin_host.delivery.row import SUPERSEDED, TOO_OLD

_MAY_UNDO = "a newer event may have been handled meanwhile"
_IN_OUTAGE = "this member missed it during a reboot or a long outage"


class NotRun(Struct, frozen=True):
    """Says why only an operator may have an event run."""

    why: str
    """The row's error."""
    outdated: str = ""
    """Why a retry could undo something newer, and so needs `-force`; empty if it cannot."""


# At the row's turn.

HANDLER_REMOVED = NotRun("not run: its handler was removed while it waited")

# At the row's turn, with `once`: the other members have gone on without this one.

OVERTAKEN = NotRun("not run: later events have passed it while the plugin was down", _MAY_UNDO)
PASSED = NotRun("not run: later events have passed it while this member was away", _MAY_UNDO)
BARRED = NotRun("not run: this member has left, and the others go on without it", _MAY_UNDO)
FAILED_AND_SUPERSEDED = NotRun(
    f"not run: it has failed on another member, and {SUPERSEDED}", SUPERSEDED
)
CHOSEN_AND_SUPERSEDED = NotRun(
    f"not run: it has failed elsewhere or waited for this member, and {SUPERSEDED}", SUPERSEDED
)
UNATTENDED = NotRun("not run: no member with the `once_tags` has posted it")
REFUSED = NotRun("not run: the receiver has not accepted it from other members")

# At a stop or a reload.

REMOVED = NotRun("not run: a reload has removed its plugin")
STOPPED = NotRun("not run: serfd has stopped while it waited", "it is from before a restart")

# At a start, for a stored event.

EXPIRED = NotRun(
    "not run: it is from before a reboot, a long outage or a fault of the disk", TOO_OLD
)
FOR_ANOTHER = NotRun(
    "not run: it was stored by a member of another name, which it has chosen",
    "this member may not have been chosen",
)

# At its arrival, for an event that never waits.

MISSED = NotRun(
    "not run: it was sent while serfd was down, during a reboot or a long outage", _IN_OUTAGE
)
PERHAPS_MISSED = NotRun(
    "not repeated: serfd could not write to its disk whether it has run", "it may have run already"
)
CHOSEN_LATE = NotRun(
    "not run: it arrived before a plugin had set its tag; set that in the hook first_tags",
    "it is from before this member had its tag",
)
UNLOADED = NotRun("not run: its plugin could not be loaded")
UNLOADED_AND_MISSED = NotRun(UNLOADED.why, _IN_OUTAGE)

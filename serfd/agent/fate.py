"""`Fate`: what has been done for one event of a mailbox, by a hook, by scripts or by a post.

It is stored beside its event, so after a restart it alone says what may still run. An event that
merely waits has none, unless its plugin takes its rows.
"""

from collections.abc import Mapping
from typing import Literal, TypeAlias

from msgspec import Struct

HOOK = ""
"""The key of the record for a call that ends with the daemon: a hook's, or a request."""


class RunRecord(Struct, frozen=True, omit_defaults=True):
    """What has become of a hook's call, or of one script for one part of an event."""

    handler: str = ""
    """A digest of the script's command line, since that may hold a secret."""
    state: Literal["waiting", "running", "succeeded", "failed"] = "waiting"
    token: str = ""
    """Names the script's last execution, whose exit status may outlast the daemon."""
    failures: int = 0
    cut_offs: int = 0
    """How many executions have ended without an exit status, as in a reboot."""
    error: str = ""
    output: str = ""
    is_silent: bool = False
    """Whether the script has exited with 1 without any output, and so may only be a filter."""
    is_unseen: bool = False
    """Whether no daemon saw it end, and it has left no status, or only the status 1."""

    @property
    def attempts(self) -> int:
        """The executions that have not succeeded."""
        return self.failures + self.cut_offs


Runs: TypeAlias = Mapping[str, RunRecord]


class Fate(Struct, frozen=True, omit_defaults=True):
    """The state of an event that has begun, or is about to."""

    runs: dict[str, RunRecord] = {}
    allowed_in: str = ""
    """The boot in which the event may begin without a further sync. A kill loses no write, so in
    that boot `runs` is complete. After a power cut, the event may have begun."""
    arrived_at: float = 0.0
    """When a user event reached this member, in seconds since 1970; 0 if that is not kept."""
    handlers: int = 0
    """How many of the plugin's handlers matched the event when it arrived."""
    is_replay: bool = False
    """Whether the event was open or listed as failed when it arrived, and so is no retry."""


NO_RUNS: Runs = {}
UNTOUCHED = Fate()
IN_HOOK = Fate({HOOK: RunRecord(state="running")})


def may_be_filter(status: int, lane: str) -> bool:
    """Return whether a script whose output nobody has seen may only have ignored its event.

    A filter for this member's own leave always outlasts the daemon. One for a user event rarely
    does, so the status 1 is more likely a deploy's that has failed.
    """
    return status == 1 and lane != "user"

"""What has become of a user event in one plugin, as members tell each other for `event -wait`.

docs/spec/outcomes.md has the rules.
"""

from enum import StrEnum
from typing import Any, NamedTuple

from msgspec import Struct

NOT_ARRIVED = "for the event to arrive or be coalesced"
"""The detail that sets this wait apart from others. Members compare it, so it must not change."""


class OutcomeState(StrEnum):
    """The state of an event in one plugin, or on a whole member."""

    WAITING = "waiting"
    RUNNING = "running"
    HANDLED = "handled"
    FAILED = "failed"
    SKIPPED = "skipped"
    """An operator has dropped the event."""
    REPLACED = "replaced"
    """A newer event of the same name has taken its place."""
    ELSEWHERE = "elsewhere"
    """The plugin has the setting `once`, and another member has handled the event for all."""
    NONE = "none"
    """There is no handler for the event."""
    IGNORED = "ignored"
    """The hook has returned `NotImplemented`. Clients get `NONE` instead."""
    MISSED = "missed"
    """The event is past, and the plugin has no record of it. Clients get `UNKNOWN` instead."""
    UNKNOWN = "unknown"

    # The member that collects the outcomes assigns these to a whole member.
    SILENT = "silent"
    """The member has not answered."""
    DOWN = "down"
    """The member has failed, or is expected back."""
    OLDER = "older"
    """The member runs Serf, which tells no outcomes."""
    JOINED = "joined"
    """The member is new, and never got the event."""

    @classmethod
    def _missing_(cls, value: object) -> OutcomeState:
        """Read a later release's state as unknown. Leaving its row out could hide a failure."""
        return cls.UNKNOWN


class PluginOutcome(Struct, frozen=True, omit_defaults=True):
    """What has become of a user event in one plugin, or without `plugin` on a whole member."""

    plugin: str
    state: OutcomeState
    detail: str = ""
    """An explanation for people. It never has a script's output."""
    full_error: str = ""
    """The error as `serfctl deliveries` has it, which only administrators may read."""
    once: bool = False
    """Whether one member's call stands for all."""
    age: float = 0.0
    """Seconds since the event has reached this state; 0 while it is in the plugin's mailbox."""
    may_recur: bool = False
    """Whether this is a stored result, and the member would still take an equal event as new."""


class EventTrace(NamedTuple):
    """What one row in a plugin's table says about a user event. A date is 0 if it is unknown."""

    event: Any
    """A `UserEvent`, or the plugin host's `PastEvent` if only a result is left."""
    plugin: str
    state: OutcomeState
    arrived_at: float = 0.0
    seen_at: float = 0.0
    """A date on which the plugin had the event."""

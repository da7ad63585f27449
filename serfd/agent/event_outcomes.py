"""What has become of a user event in one plugin, as members tell each other for `event -wait`.

docs/spec/outcomes.md has the rules.
"""

from enum import StrEnum

from msgspec import Struct


class OutcomeState(StrEnum):
    """The state of an event in one plugin, or on a whole member."""

    WAITING = "waiting"
    RUNNING = "running"
    HANDLED = "handled"
    FAILED = "failed"
    SKIPPED = "skipped"
    REPLACED = "replaced"
    ELSEWHERE = "elsewhere"
    """With `once`, another member has made the call."""
    NONE = "none"
    """There is no handler for the event."""
    IGNORED = "ignored"
    """The hook has returned `NotImplemented`. Clients get `NONE` instead."""
    MISSED = "missed"
    """The event is past, and the plugin has no record of it. Clients get `UNKNOWN` instead."""
    UNKNOWN = "unknown"

    # The asker gives these to a whole member.
    SILENT = "silent"
    DOWN = "down"
    OLDER = "older"
    JOINED = "joined"

    @classmethod
    def _missing_(cls, value: object) -> "OutcomeState":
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

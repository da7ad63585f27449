"""`Reminder`: what the plugin host tells `serfctl status` about events that wait."""

from msgspec import Struct


class Reminder(Struct, frozen=True, omit_defaults=True):
    """A note in `serfctl status` about one plugin's events that wait for a person."""

    text: str
    members: list[str] = []
    """In the status of the cluster, the members that have this note."""
    is_among_lost_events: bool = False
    """Whether `HostLink.lost_events` has a note about the plugin's failed events too."""

"""What the setting `events` means for each kind of alert.

`problems` selects all alerts. For Alertmanager, `service-changed` and `member-failed` select their
parts of the same list, with the labels and the timing that they have without `problems`. For other
receivers those two post events, and `problems` leaves out what these events have told.
"""

from collections.abc import Collection
from typing import NamedTuple

from ..alert import INSTANCE, MEMBER, PROBLEM, RESOURCE, SERVICE
from ..reports import PROBLEMS, SERVICE_CHANGED

DRAINED_MEMBER = "drained member"
"""The key for a member that has failed while it was in maintenance, which is no outage."""


class Subscription(NamedTuple):
    """How a receiver gets one kind of alert."""

    is_wanted: bool
    is_direct: bool = False
    is_announced: bool = False
    is_muted: bool = False


def subscriptions_of(events: Collection[str], *, as_alerts: bool) -> dict[str, Subscription]:
    """Return the subscriptions by the names of alerts; `as_alerts` is for Alertmanager."""
    problems = PROBLEMS in events
    services = SERVICE_CHANGED in events
    failures = "*" in events or "member-failed" in events
    joins = "*" in events or "member-join" in events
    if as_alerts:
        # Without `problems`, the events themselves raise the alerts about failed members, so no
        # alert is wanted. They include members in maintenance, unless `service-changed` is set
        # too. With `problems`, whose list lacks those members, `drained` keeps their alerts.
        member = Subscription(problems, is_direct=failures)
        drained = Subscription(problems and failures and not services, is_direct=True)
        service = resource = Subscription(problems or services, is_direct=services)
    else:
        # The post of `member-failed` tells the beginning, and that of `member-join` the end.
        member = Subscription(problems, is_announced=failures, is_muted=failures and joins)
        drained = Subscription(is_wanted=False)
        service = Subscription(problems, is_announced=services, is_muted=services)
        resource = Subscription(problems)
    return {
        MEMBER: member,
        DRAINED_MEMBER: drained,
        SERVICE: service,
        INSTANCE: service,
        RESOURCE: resource,
        PROBLEM: Subscription(problems),
    }

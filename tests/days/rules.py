"""What the manual promises, and which of those promises serfd is known to break."""

from dataclasses import dataclass
from enum import StrEnum


class Rule(StrEnum):
    DAEMONS_ANSWER = "daemons-answer"
    """No daemon ends unasked. Each accepts events, answers serfctl, and learns of the others."""
    LIVENESS = "liveness"
    """Every place handles the day's last event, and then has nothing waiting or running."""
    RAN_OR_LISTED = "ran-or-listed"
    """An event that a member is owed succeeds there, is skipped, or is in `serfctl deliveries`."""
    FAILURE_STAYS_LISTED = "failure-stays-listed"
    """The same for an event of which a run has failed or was cut off."""
    NO_REPEAT = "no-repeat"
    """A part runs an event again only if it, the operator or the table's options ask for that."""
    ORDER = "order"
    """A place runs one event at a time, and those of one sender in order, apart from retries."""
    ONLY_CHOSEN = "only-chosen"
    """An event runs only on the hosts that it chooses, and only where a filter wants it."""
    RETRY_RUNS = "retry-runs"
    """An event whose retry serfd has accepted runs again."""
    SKIP_HOLDS = "skip-holds"
    """A skipped event begins no further run, and is not listed as failed."""
    DELIVERIES_TRUE = "deliveries-true"
    """What `serfctl deliveries` calls handled, failed or skipped was that."""
    HANDLED_NEEDS_A_HANDLER = "handled-needs-a-handler"
    """No report calls an event handled in a table that has no handler for it."""
    OUTCOME_TRUE = "outcome-true"
    """`serfctl outcome` tells the truth, and has a result if no member or tag has changed."""
    OUTCOME_OUTLASTS_RESTART = "outcome-outlasts-restart"
    """After a restart or a kill, `serfctl outcome` finds the event, and no member is unsure."""
    STATUS_TRUE = "status-true"
    """`serfctl status` names a stuck table, but no faultless one. One that works has no error."""
    STATUS_NAMES_FAILURE = "status-names-failure"
    """`serfctl status` names a table with a failed event until a newer one of its name succeeds."""
    VIEWS_AGREE = "views-agree"
    """At a quiet moment, `status -all`, the dashboard and the alerts have the same failures."""
    WARNINGS_EXACT = "warnings-exact"
    """Those are exactly the failed events that nothing has replaced."""
    WARNINGS_PLAUSIBLE = "warnings-plausible"
    """The same for a warning that may also have events whose fate the record leaves open."""
    ALL_REACHES_ALL = "all-reaches-all"
    """At a quiet moment, `-all -retry` and `-all -skip` take a warning's events on each member."""


KNOWN_FAULTS = []
"""These are judged and reported, but fail no day. Delete a line when you have mended its fault."""


@dataclass(frozen=True)
class Verdict:
    rule: Rule
    holds: bool
    complaint: str
    """What is wrong if the rule does not hold."""
    has_once: bool = False
    """Whether this is about a table with `once`."""

    @property
    def is_known(self):
        if (self.rule, "in any table") in KNOWN_FAULTS:
            return True
        return self.has_once and (self.rule, "with once") in KNOWN_FAULTS

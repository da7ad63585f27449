"""`ReporterRole`: what this node does in a reconciliation."""

from enum import Enum, auto


class ReporterRole(Enum):
    """This node's part in telling the receiver of problems."""

    BYSTANDER = auto()
    """It does nothing."""
    STANDBY = auto()
    """Another member reports, and this node keeps a copy of what that one has told."""
    SURVEYOR = auto()
    """It is the reporter, but knows of nothing to report. It looks for unheld resources."""
    SUCCESSOR = auto()
    """It has just become the reporter, and must first learn what the others have told."""
    REPORTER = auto()
    """It was the reporter in its last reconciliation too, and so knows all that was told."""

    @property
    def reports(self) -> bool:
        """Whether this node is the one that posts."""
        return self not in (ReporterRole.BYSTANDER, ReporterRole.STANDBY)


def role_in(
    before: ReporterRole,
    *,
    me: str,
    reporter: str,
    is_troubled: bool,
    has_open_alerts: bool,
    is_near_front: bool,
) -> ReporterRole:
    """Return this node's role in a reconciliation, once it has searched for the reporter.

    Args:
        before: its role in its last reconciliation.
        me: its name.
        reporter: empty if this node cannot tell.
        is_troubled: something is wrong, or the end of something is still to be told.
        has_open_alerts: its copy of what was told has alerts that have not ended.
        is_near_front: it is among the first few that would take over.
    """
    if reporter != me:
        needs_copy = has_open_alerts or (is_troubled and is_near_front)
        return ReporterRole.STANDBY if reporter and needs_copy else ReporterRole.BYSTANDER
    if not is_troubled:
        return ReporterRole.SURVEYOR
    if before in (ReporterRole.SUCCESSOR, ReporterRole.REPORTER):
        return ReporterRole.REPORTER
    return ReporterRole.SUCCESSOR

"""`ReporterRole`: what this node does in a round."""

from enum import Enum, auto
from typing import NamedTuple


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
    """It was the reporter in its last round too, and so knows all that was told."""

    @property
    def reports(self) -> bool:
        """Whether this node is the one that posts."""
        return self not in (ReporterRole.BYSTANDER, ReporterRole.STANDBY)


class ReporterSearch(NamedTuple):
    """What this node knows when it has searched for the reporter."""

    me: str
    reporter: str
    """Empty if this node cannot tell."""
    before: ReporterRole
    """This node's role in its last round."""
    is_troubled: bool
    """Whether something is wrong, or the end of something is still to be told."""
    has_open_notices: bool
    """Whether this node's copy of what was told has notices that have not ended."""
    is_near_front: bool
    """Whether this node is among the first few that would take over."""


def role_in(position: ReporterSearch) -> ReporterRole:
    """Return this node's role in a round."""
    if position.reporter != position.me:
        needs_copy = position.has_open_notices or (position.is_troubled and position.is_near_front)
        return ReporterRole.STANDBY if position.reporter and needs_copy else ReporterRole.BYSTANDER
    if not position.is_troubled:
        return ReporterRole.SURVEYOR
    return (
        ReporterRole.REPORTER
        if position.before in (ReporterRole.SUCCESSOR, ReporterRole.REPORTER)
        else ReporterRole.SUCCESSOR
    )

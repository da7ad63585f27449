"""Decides what the failure of one member's part in a deploy means. `host_rollout.py` acts.

A failure is listed as no problem if another problem covers it, or if no harm is done.
"""

from dataclasses import dataclass
from enum import Enum, auto

from .steps import Step

BEFORE_THE_JOB = (Step.WAITING, Step.DRAINING)
"""The steps in which the job's program has not started on this member."""


@dataclass(frozen=True, kw_only=True)
class PartFailure:
    """What a member knows when its part has failed or was skipped."""

    last: Step
    """The step at which the part has ended."""
    is_catch_up: bool = False
    was_stopped: bool = False
    """The deploy was stopped, or found to be faulty, after this member's program had started."""
    is_withdrawn: bool = False
    """The service stays in maintenance on this member."""
    is_superseded: bool = False
    """The job has `converge`, and a newer deploy exists."""
    is_refused: bool = False
    """The deploy has changed nothing, because the previous one was still running elsewhere."""


class Consequence(Enum):
    """What a member makes of its part's failure."""

    NONE = auto()
    RECORD = auto()
    """The member notes the failure, but reports no problem for it."""
    PROBLEM = auto()


def consequence_of(failure: PartFailure) -> Consequence:
    """Return whether the member notes a failure, and whether it reports a problem too."""
    if failure.is_catch_up and failure.last in BEFORE_THE_JOB:
        return Consequence.NONE  # nothing has changed here, and no other member waits for it
    if failure.is_catch_up or failure.is_superseded:
        return Consequence.RECORD  # `CatchUp` has a problem if this member's version differs
    if failure.is_refused:
        return Consequence.RECORD  # as on the members that refuse it, the other's result counts
    if failure.is_withdrawn:
        return Consequence.RECORD  # the withdrawal is a problem already
    if failure.last is Step.RETURNING and not failure.was_stopped:
        return Consequence.RECORD  # this member serves the new version; a reader is at fault
    return Consequence.PROBLEM

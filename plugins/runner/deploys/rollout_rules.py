"""Decides what the failure of one member's part in a deploy means. `host_rollout.py` acts.

A failure is listed as no problem if another problem covers it, or if no harm is done.
"""

from enum import Enum, auto

from .steps import Step

BEFORE_THE_JOB = (Step.WAITING, Step.DRAINING)
"""The steps in which the job's program has not started on this member."""


class Consequence(Enum):
    """What a member makes of its part's failure."""

    NONE = auto()
    RECORD = auto()
    """The member notes the failure, but reports no problem for it."""
    PROBLEM = auto()


def consequence_of(
    last: Step,
    *,
    is_catch_up: bool = False,
    was_stopped: bool = False,
    is_withdrawn: bool = False,
    is_superseded: bool = False,
    is_refused: bool = False,
) -> Consequence:
    """Return whether a member notes that its part has failed, and reports a problem too.

    Args:
        last: the step at which the part has failed or was skipped.
        is_catch_up: the member has run the job by itself.
        was_stopped: the deploy was stopped, or found to be faulty, after the program had started.
        is_withdrawn: the service stays in maintenance on this member.
        is_superseded: the job has `converge`, and a newer deploy exists.
        is_refused: the deploy has changed nothing, because the previous one still ran elsewhere.
    """
    if is_catch_up and last in BEFORE_THE_JOB:
        return Consequence.NONE  # nothing has changed here, and no other member waits for it
    if is_catch_up or is_superseded:
        return Consequence.RECORD  # `CatchUp` has a problem if this member's version differs
    if is_refused:
        return Consequence.RECORD  # as on the members that refuse it, the other's result counts
    if is_withdrawn:
        return Consequence.RECORD  # the withdrawal is a problem already
    if last is Step.RETURNING and not was_stopped:
        return Consequence.RECORD  # this member serves the new version; a reader is at fault
    return Consequence.PROBLEM

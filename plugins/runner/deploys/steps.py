"""The steps of one member's part in a rolling deploy: their order, and the time that each has."""

from enum import StrEnum
from typing import Final

from serfd.hooks import WRITE_TIME_MAX

from ..jobs import Job

MARGIN: Final = 6 * WRITE_TIME_MAX
"""Seconds that are added to the timeouts in a job's settings, for the work that they do not cover:
storing a withdrawal or a result, and reporting the end to the other members. A slow disk may delay
each write by `WRITE_TIME_MAX`, and that must not make a step overdue."""


class Step(StrEnum):
    """A step of a deploy on one member. Withdrawals store these values, so they must not change."""

    WAITING = "waiting"
    """The member waits for its turn, and for enough healthy instances on other members."""
    DRAINING = "draining"
    RUNNING = "running"
    CHECKING = "checking"
    RETURNING = "returning"
    """The withdrawal has ended, and the member waits until the readers list its instances again."""
    DONE = "done"
    SKIPPED = "skipped"
    FAILED = "failed"

    @property
    def is_final(self) -> bool:
        """Whether the part has ended."""
        return self not in TRANSITIONS


TRANSITIONS: Final = {
    Step.WAITING: {Step.DRAINING, Step.SKIPPED, Step.FAILED},
    Step.DRAINING: {Step.RUNNING, Step.WAITING, Step.SKIPPED, Step.FAILED},
    Step.RUNNING: {Step.CHECKING, Step.FAILED},
    Step.CHECKING: {Step.RETURNING, Step.DONE, Step.FAILED},
    Step.RETURNING: {Step.DONE, Step.FAILED},
}


def time_limits(job: Job, members: int) -> dict[Step, float]:
    """Return the seconds after which each step fails; `members` is the number that take part."""
    limits = {
        Step.DRAINING: job.drain_timeout + job.drain_delay + MARGIN,
        Step.RUNNING: job.timeout + MARGIN,
        Step.CHECKING: job.healthy_for + job.healthy_timeout,
        Step.RETURNING: max(job.drain_timeout, job.healthy_timeout),
    }
    return {Step.WAITING: max(1, members) * sum(limits.values()), **limits}

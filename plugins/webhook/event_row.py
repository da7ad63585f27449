"""`EventRow`: the host's row for the event that a hook posts, and `Ending`, a post's result."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from serfd.hooks import Agent, RetryLater
from serfd.hooks._bundled import (
    HOOK,
    Continued,
    Finished,
    OutcomeState,
    RunRecord,
    UnderWay,
    Work,
    WorkEnding,
    WorkError,
    WorkFailed,
    options_of,
    work_link_of,
)
lazy from serfd.hooks._bundled import TakenRow

from .reports import EventReport

_REQUEST_IS_OPEN = {HOOK: RunRecord(state="running")}


class Ending(NamedTuple):
    """How a post has ended, in the states of `serfctl event -wait`."""

    state: str
    detail: str = ""
    attempts: int = 0
    """Those that have failed."""
    is_lost: bool = False
    may_repeat: bool = False
    """Whether the host's `event_retries` applies."""

    def for_row(self) -> WorkEnding:
        """Return it as the ending of the work for a row."""
        state = OutcomeState(self.state)
        if state is not OutcomeState.FAILED:
            by = "another member" if state is OutcomeState.ELSEWHERE else ""
            return Finished(state, self.detail, by)
        # An alert that is not lost is repeated, so nobody need act.
        report = WorkError(self.attempts, self.detail, self.detail, is_silent=not self.is_lost)
        return WorkFailed(report, may_repeat=self.may_repeat, is_lost=self.is_lost)


POSTED = Ending("handled")
NO_NEWS = Ending("none")


class EventRow:
    """Records in the host's row whether the receiver may be getting a user event.

    If a kill or a reload cuts the hook off then, the host lists the event as interrupted, instead
    of delivering it again.
    """

    def __init__(self, row: UnderWay, taken: "TakenRow", *, keeps_record: bool) -> None:
        self.arrived_at = row.arrived_at
        self.is_retry = row.is_retry
        self._taken = taken
        self._keeps_record = keeps_record

    async def before_request(self) -> bool:
        """Record that the receiver may get the event; return False if it is called off."""
        runs = _REQUEST_IS_OPEN if self._keeps_record else {}
        return await self._taken.begin(runs, may_reset_host=False)

    def record_unposted(self) -> None:
        """Record that the event is still to be posted."""
        if self._keeps_record:
            self._taken.save({})

    def report_failed_retry(self, why: str) -> None:
        """Replace the error with which the event is listed, while its retry goes on."""
        self._taken.report_failure(WorkError(0, why, why))


async def post_for_row(
    agent: Agent, event: str, post: Callable[[EventRow], Awaitable[WorkEnding | Continued]]
) -> None:
    """In a hook, take its row, and end that with what `post` returns."""
    work = Work(work_link_of(agent), "user" if event == "user" else "members")
    options = options_of(agent)
    asks_for_repeat = options.once or options.durable

    async def steps(taken: "TakenRow") -> WorkEnding | Continued:
        row = EventRow(work.row, taken, keeps_record=event == "user" and not asks_for_repeat)
        try:
            return await post(row)
        except RetryLater:
            row.record_unposted()
            raise

    await work.do_in_hook(steps)


def list_failure(agent: Agent, report: EventReport, ending: Ending) -> None:
    """Have the host list a post that was given up, if that has no row of its own."""
    if ending.state == "failed":
        link = work_link_of(agent)
        link.list_failure(report.as_event(), ending.attempts, ending.detail, is_lost=ending.is_lost)

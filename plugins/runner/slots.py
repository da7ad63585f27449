"""`Slots`: at most a few members run a job at the same time, in the order of their names.

A member may start while fewer than `at_once` of the members before it are unfinished. Of all that
run at some moment, the last one by name has the others before it, so there are never more. And no
member starts the job again before all have finished.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable

from twisted.internet.defer import Deferred

from serfd.hooks import Agent, Member, Wakeup

from .jobs import Job

REPORTS_MAX = 64
"""Runs whose reports are kept: a report may arrive before the request."""
MARGIN = 30.0
"""Seconds that a member may need, besides the job itself, until its report is here."""


class Slot:
    """The place of this node in one run, and the end of the run."""

    def __init__(
        self, agent: Agent, job: Job, before: Collection[str], after: Iterable[str]
    ) -> None:
        """`before` and `after` are the other members, by when they start."""
        self._agent = agent
        self._job = job
        self.at_once = job.at_once
        self._is_timed = True
        self._before = set(before)
        self.unfinished = {*before, *after}
        self.taking_part: set[str] = set()
        """The members that have said that they have a part in this rolling deploy."""
        self.failure = ""
        """Why no further member may start, even one whose verdict has come."""
        self._cancel: Callable[[], None] = lambda: None
        self.is_overdue = False
        """Whether no member has reported anything for longer than the job may take."""
        self.verdict: Deferred[str] = Deferred()
        """Fires with an empty string when this node may start, else with the reason why not."""
        self.over: Deferred[None] = Deferred()
        """Fires when all other members have finished."""
        self.changes = Wakeup(agent.reactor)
        """Is woken when `unfinished` or `failure` has changed."""
        self.advanced()

    def ended(self, node: str, *, ok: bool) -> None:
        """Take note that a member has finished, or is gone."""
        if node in self.unfinished:
            self.unfinished.remove(node)
            self.changes.wake()
            if not ok and self._job.stop_on_failure:
                self.failure = self.failure or f"it failed on {node}"
                self._decide(self.failure)
            self.advanced()

    def advanced(self) -> None:
        """See what is possible now, and wait for the next report."""
        self._cancel()
        if len(self._before & self.unfinished) < self.at_once:
            self._decide("")
        if not self.unfinished:
            self.stop("")
        elif self._is_timed:
            self._cancel = self._agent.later(self._job.timeout + MARGIN, self._overdue)

    def await_no_report(self) -> None:
        """Let none be overdue any more: the others are silent because they wait for this node."""
        self._is_timed = False
        self._cancel()

    def stop(self, why: str) -> None:
        """Wait no longer."""
        self._cancel()
        self.failure = self.failure or why
        self.changes.wake()
        self._decide(why)
        if not self.over.called:
            self.over.callback(None)

    def _overdue(self) -> None:
        self.is_overdue = True
        self.stop(f"{min(self.unfinished)} has not reported its end")

    def _decide(self, verdict: str) -> None:
        if not self.verdict.called:
            self.verdict.callback(verdict)


class Slots:
    """The slots of this node, and what other members reported."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._slots: dict[str, Slot] = {}
        """The slots in runs that are not over, by the id of the run; at most one for each job."""
        self._reports: OrderedDict[str, dict[str, bool]] = OrderedDict()

    def take(self, run: str, job: Job, members: Collection[str]) -> Slot:
        """Return this node's slot in a run of these members that starts now."""
        me = self._agent.name
        before = [name for name in members if name < me]
        after = [name for name in members if name > me]
        slot = self._slots[run] = Slot(self._agent, job, before, after)
        for node, ok in self._reports.get(run, {}).items():
            slot.ended(node, ok=ok)
        return slot

    def forget(self, run: str) -> None:
        """Forget a run that is over."""
        del self._slots[run]
        self._reports.pop(run, None)  # a clock that is set back brings the same id again

    def reported(self, run: str, node: str, *, ok: bool) -> None:
        """Take note that a member has finished its part."""
        if self._agent.member(node) is None:
            return
        self._reports.setdefault(run, {})[node] = ok
        if len(self._reports) > REPORTS_MAX:
            self._reports.popitem(last=False)
        if (slot := self._slots.get(run)) is not None:
            slot.ended(node, ok=ok)

    def began(self, run: str, node: str) -> None:
        """Take note that a member has begun its part of a rolling deploy."""
        if (slot := self._slots.get(run)) is not None and node in slot.unfinished:
            slot.taking_part.add(node)

    def gone(self, members: Iterable[Member]) -> None:
        """Take note that members are gone: if they had not finished, they have failed."""
        for slot in list(self._slots.values()):
            for member in members:
                slot.ended(member.name, ok=False)

    def stop(self) -> None:
        """Wait no longer for any slot."""
        for slot in list(self._slots.values()):
            slot.stop("the plugin is stopping")

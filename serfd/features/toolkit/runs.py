"""`Runs`: the mechanism that keeps something outside of serfd in step with the members.

`GeneratedFile` and `keep_in_step` each supply their kind of run; this module decides when one takes
place.

`watch_served` gives both users their watch of the members.
"""

from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from math import inf
from typing import Any

from twisted.internet.defer import CancelledError, Deferred

from serfd.agent.view.selection import Selection
from serfd.agent.view.watches import Watch
from serfd.config.durations import Seconds
from serfd.events import Member, Service
from serfd.features.toolkit.run_progress import RunProgress, service_names
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.system.tasks import Tasks
from serfd.system.timer import Timer
from serfd.system.waiters import Waiters

WAIT = Seconds(0.5)
"""By default, a run begins when nothing has changed for this long."""
WAIT_MAX = Seconds(5.0)
"""By default, a run begins at most this long after the first change that it has to apply."""
AWAITED = Seconds(30.0)
"""The testing kit does not wait for a run whose `wait` is longer than this."""


class _Work(Enum):
    NONE = auto()
    RUNNING = auto()
    RUNNING_AND_DUE = auto()
    """Running, and another run is due when it is done."""
    STOPPING = auto()
    """Running for the last time."""


@dataclass(eq=False, repr=False)
class Runs:
    """Starts one run at a time, merges the changes that wait, and repeats a run when asked to."""

    _agent: PluginAgent
    _run: Callable[[], Coroutine[Any, Any, float | None]]
    _inputs: Callable[[], object]

    def __post_init__(self) -> None:
        """Nothing runs before `start`.

        Args:
            agent: the plugin's agent.
            run: calls `begin` when it reads the members. It returns the seconds after which it is
                to be repeated even if nothing changes, or None.
            inputs: returns a value that differs whenever a run might have another result.
        """
        self._now: Callable[[], float] = self._agent.reactor.seconds
        self.subject = ""
        """What is kept in step, for the log and the testing kit."""
        self.wait = WAIT
        self.wait_max = WAIT_MAX
        self.progress = RunProgress(
            self._agent, lambda: self._inputs_of_latest_run == self._inputs()
        )
        self._inputs_of_latest_run: object = None
        """None while changes are not followed."""
        self._timer = Timer.in_plugin(self._agent, self._start_work)
        self._is_repeating = False
        """Whether the timer is set for a repetition, and not for a change."""
        self._held_off_until = -inf
        self._first_unread_change_at: float | None = None
        self._work = _Work.NONE
        self._tasks = Tasks(self._agent.logger)
        self._running: Deferred[float | None] | None = None
        self._last_run = Waiters[None]()
        self._end_report = self._agent.report_unfinished(self._unfinished)

    @property
    def is_following(self) -> bool:
        """Whether a run has read the members since `start`, so that changes cause further runs."""
        return self._inputs_of_latest_run is not None

    @property
    def is_running(self) -> bool:
        """Whether a run is under way."""
        return self._work is not _Work.NONE

    @property
    def is_idle(self) -> bool:
        """Whether no run is under way or planned."""
        return not (self.is_running or self._timer.is_set)

    @property
    def is_stopping(self) -> bool:
        """Whether the run that is under way is the last one."""
        return self._work is _Work.STOPPING

    @property
    def begins_by(self) -> float:
        """The latest time for the next run; -inf if at most a distant repetition is planned."""
        if self._first_unread_change_at is not None:
            return self._first_unread_change_at + self.wait_max
        is_soon = self._timer.due <= self._now() + self.wait
        return self._timer.due if is_soon else -inf

    def start(self) -> None:
        """Run as soon as possible. No earlier run counts as current any longer."""
        self._inputs_of_latest_run = None
        self._schedule(0)

    def begin(self) -> None:
        """Note that the run reads the members now."""
        self._inputs_of_latest_run = self._inputs()
        self.progress.run_begins()

    def follow(self, _: object = None) -> None:
        """Plan a run if the inputs differ from those of the latest one; a listener for watches."""
        self.progress.changes.wake()
        # None: no run has read the members since `start`, and the first one will see this change.
        if self._inputs_of_latest_run not in (None, self._inputs()):
            self.changed()

    def changed(self) -> None:
        """Run once the members have stopped changing."""
        now = self._now()
        if self._first_unread_change_at is None:
            self._first_unread_change_at = now
        self._schedule(max(0.0, min(self.wait, self._first_unread_change_at + self.wait_max - now)))

    def hurry(self) -> None:
        """Begin the run that `begins_by` announces now, or right after the one under way."""
        now = self._now()
        # A run under way must end first, so the next one gets up to `WAIT_MAX` to begin.
        latest = now + WAIT_MAX if self.is_running else now
        if self.begins_by > latest:
            # As if `wait_max` ended then, so that further changes do not postpone the run again.
            self._first_unread_change_at = latest - self.wait_max
            self._schedule(0)

    def repeat(self) -> None:
        """Run now, although nothing has changed."""
        self._schedule(0)

    def hold_off(self, seconds: float) -> None:
        """Begin no run for so many seconds, even if the members change."""
        self._held_off_until = self._now() + seconds

    def suspend(self) -> None:
        """Cancel the run that is under way, and begin none until the next `start`."""
        if self._running is not None:
            self._running.cancel()
        self._inputs_of_latest_run = None
        self._held_off_until = -inf
        self._first_unread_change_at = None
        self._timer.cancel()
        self.progress.changes.wake()

    def close(self) -> None:
        """Begin no further run, and let drains no longer wait."""
        self._inputs_of_latest_run = None
        self.progress.close()
        self._end_report()
        self._timer.cancel()
        if self.is_running:
            self._work = _Work.STOPPING

    async def stop(self) -> None:
        """Close, and wait for the run that is under way; cancelling the wait cancels that run."""
        self.close()
        running = self._running
        if running is not None:
            try:
                await self._last_run.wait()
            except CancelledError:
                running.cancel()
                raise

    def _unfinished(self) -> str:
        """Return the subject if the testing kit is to wait for a run; otherwise an empty string.

        It does not wait for planned repetitions, because those may never end.
        """
        is_planned = self._timer.is_set and not self._is_repeating
        is_soon = self._first_unread_change_at is None or self.wait <= AWAITED
        return self.subject if self.is_running or (is_planned and is_soon) else ""

    def _schedule(self, delay: float, *, is_repetition: bool = False) -> None:
        self._is_repeating = is_repetition
        self._timer.set(delay)

    def _start_work(self) -> None:
        match self._work:
            case _Work.NONE if self._now() < self._held_off_until:
                # Put off until the end of `hold_off`. That is a retry, which `_unfinished` ignores.
                self._is_repeating = True
                self._timer.set_at(self._held_off_until)
            case _Work.NONE:
                self._first_unread_change_at = None
                self._work = _Work.RUNNING
                # Not in the hook: a run may take longer than a hook may.
                self._running = self._tasks.start(self._run(), f"Keeping {self.subject} up to date")
                _ = self._running.addCallback(self._done)
            case _Work.RUNNING:
                self._work = _Work.RUNNING_AND_DUE
            case _Work.RUNNING_AND_DUE | _Work.STOPPING:
                pass

    def _done(self, repeat_in: float | None) -> None:
        previous, self._work = self._work, _Work.NONE
        self._running = None
        if previous is _Work.STOPPING:
            self._last_run.fire(None)
        elif previous is _Work.RUNNING_AND_DUE:
            self._schedule(0)
        # A change that came in the meantime has set the timer already, to an earlier time.
        elif repeat_in is not None and not self._timer.is_set:
            self._schedule(repeat_in, is_repetition=True)


def watch_served(
    agent: PluginAgent,
    selection: Selection,
    on_change: Callable[[Watch], object],
    *,
    service: str | Sequence[str],
    trusted: bool,
    counts_critical: bool = False,
) -> Watch:
    """Like `agent.watch`, but a member that is served as a last resort counts as healthy.

    With several services, a member is selected if it has a healthy instance of any of them. With
    `counts_critical`, any instance will do that is not in maintenance.
    """
    names = service_names(service)

    def is_served(member: Member) -> bool:
        return selection(agent.catalog.as_served(member))

    def counts(instance: Service) -> bool:
        return instance.health != "maint" if counts_critical else instance.is_healthy

    def offers_any(member: Member) -> bool:
        catalog = agent.catalog
        return any(
            selection(catalog.as_served(member, name))
            and any(map(counts, catalog.services_of(member, name)))
            for name in names
        )

    return agent.watch(offers_any if names else is_served, on_change, trusted=trusted)

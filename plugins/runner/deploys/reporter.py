"""`Reporter`: writes this member's entry in the record of a deploy, and makes it known.

n7 is one of 100 members in a deploy. It stores each of its steps, and lists the current one in the
cluster's status. But it sends an event only when it has finished, or has been at work for long.
Every member hears every event, so the steps of all 100 would crowd out the reports for which the
next members wait.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from serfd.hooks import Agent, Timer

from ..timing import SLOW_STEP_TIME
from .announcer import Announcer
from .deploy_store import DeployStore
from .records import EXPECTED, Entry, StoredDeploy, is_large
from .steps import Step


@dataclass(eq=False, repr=False)
class Reporter:
    """Tells others how far this member has come in one deploy, or in catching up with one.

    They learn of it in three ways: from the deploy's record, from the cluster's status, and from
    events. `write` serves the first two, and `say` all three.
    """

    agent: Agent
    store: DeployStore
    record: StoredDeploy
    """The deploy's record as it was when this member's part began."""
    announcer: Announcer | None

    def __post_init__(self) -> None:
        """Without an `announcer`, this member catches up with a deploy for which nobody waits."""
        record = self.record
        self.is_catch_up = self.announcer is None
        entries = record.catch_ups if self.is_catch_up else record.parts
        self._latest_entry_count = entries.get(self.agent.name, EXPECTED).count
        self._remove_from_status: Callable[[], None] = lambda: None
        """Takes the step that was last listed out of the cluster's status."""
        # The first member shows whoever watches that the deploy has begun, and how it goes.
        self._delays_announcements = is_large(record.parts) and self.agent.name != min(record.parts)
        self._announce_latest: Callable[[], None] = lambda: None
        """Sends what `say` was last called for; that may have been sent already."""
        self._delay = Timer.in_plugin(self.agent, lambda: self._announce_latest())

    def write(self, step: Step, text: str = "") -> Entry:
        """Store this member's step, list it in the cluster's status, and return the new entry."""
        self._latest_entry_count += 1
        entry = Entry(step=step, count=self._latest_entry_count, text=text)
        run = self.record.id
        if self.is_catch_up:
            self.store.record_catch_up(run, entry)
        else:
            self.store.record_part(run, self.agent.name, entry)
        self._remove_from_status()
        if not step.is_final:
            self._remove_from_status = self.agent.report_deploy(run, self.record.job, str(step))
        return entry

    def say(self, step: Step, text: str, *, is_drained: bool = True) -> None:
        """Write an entry, and send it to all members.

        In a large deploy, only the end is sent at once. Before that, the latest entry is sent
        whenever one has been held back for `SLOW_STEP_TIME`.
        """
        entry = self.write(step, text)
        if self.announcer is None:  # nobody waits for the events of a catch-up
            return
        self._announce_latest = partial(
            self.announcer.entry, self.record.id, self.agent.name, entry, is_drained=is_drained
        )
        if self._delays_announcements and not step.is_final:
            self._delay.set_within(SLOW_STEP_TIME)
            return
        self._delay.cancel()
        self._announce_latest()

    def install(self, *, is_complete: bool) -> None:
        """Store that the job is about to change this member, or has done so with success."""
        self.store.install(self.record.id, is_complete=is_complete, is_catch_up=self.is_catch_up)

    def forget_attempt(self) -> None:
        """Store that this catch-up is unfinished, but has not failed and so may be begun again."""
        # An incomplete installation counts as a failed catch-up only with `is_catch_up`. So this
        # stores it again without that flag.
        self.store.install(self.record.id, is_complete=False)

    async def stored(self) -> None:
        """Wait until the disk has what was written. A failure of the disk is a problem already."""
        await self.store.file.save_in_time()

    def step_of(self, member: str) -> Step:
        """Return the last that this member has heard of another one's step."""
        return self._current_record().part_of(member).step

    @property
    def rollback(self) -> StoredDeploy | None:
        """The deploy to which the members go back by themselves if this one fails; or None."""
        return self.store.rollback_of(self.record)

    @property
    def newer_success(self) -> StoredDeploy | None:
        """The deploy that has succeeded since this one, and is the one to have; or None."""
        record = self._current_record()
        wanted = self.store.wanted(self.record.service)
        if wanted is None:
            return None
        if not self.store.installs(record):  # a mere restart is never superseded
            return None
        return wanted if wanted.order > record.order else None

    @property
    def installing_instead(self) -> set[str]:
        """For a mere restart, the jobs that install the service's versions; otherwise empty."""
        jobs = self.store.installing_jobs(self.record.service)
        return set() if self.record.job in jobs else jobs

    @property
    def unrepaired(self) -> StoredDeploy | None:
        """For a mere restart, the last deploy of a version if that has failed; otherwise None."""
        jobs = self.installing_instead
        records = (record for record in self.store.of(self.record.service) if record.job in jobs)
        last = next(records, None)
        return last if last and last.result == "failed" else None

    @property
    def is_ahead_of_others(self) -> bool:
        """Whether this member is done with a deploy of the service that others are still at."""
        return any(
            record.result == "running" and record.part_of(self.agent.name).step is Step.DONE
            for record in self.store.of(self.record.service)
        )

    def _current_record(self) -> StoredDeploy:
        """Return the deploy's record with all that was heard since, if the store still has it."""
        return self.store.get(self.record.id) or self.record

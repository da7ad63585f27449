"""`Reporter`: writes this member's entry in the record of a deploy, and makes it known."""

from collections.abc import Callable
from functools import partial

from serfd.hooks import Agent, Timer

from ..timing import SLOW_STEP_TIME
from .announcer import Announcer
from .deploy_store import DeployStore
from .records import EXPECTED, Entry, Record, is_large
from .steps import Step


class Reporter:
    """All that others learn of one part goes through here: the record, events and the status."""

    def __init__(
        self, agent: Agent, store: DeployStore, record: Record, announcer: Announcer | None
    ) -> None:
        """Without an `announcer`, this member catches up with a deploy for which nobody waits."""
        self._agent = agent
        self._store = store
        self._announcer = announcer
        self.record = record
        """The record as it was when the part began."""
        self.is_catch_up = announcer is None
        entries = record.catch_ups if self.is_catch_up else record.parts
        self._count = entries.get(agent.name, EXPECTED).count
        self._unlist: Callable[[], None] = lambda: None
        # The first member shows whoever watches that the deploy has begun, and how it goes.
        self._is_quiet = is_large(record.parts) and agent.name != min(record.parts)
        self._announce: Callable[[], None] = lambda: None
        """Sends the latest entry that `say` was called for."""
        self._held = Timer.in_plugin(agent, lambda: self._announce())

    def write(self, step: Step, text: str = "") -> Entry:
        """Store this member's step, list it in the cluster's status, and return the new entry."""
        agent = self._agent
        record = self.record
        self._count += 1
        entry = Entry(step=step, count=self._count, text=text)
        if self.is_catch_up:
            self._store.note_catch_up(record.id, entry)
        else:
            self._store.note(record.id, agent.name, entry)
        self._unlist()
        if not step.is_final:
            self._unlist = agent.report_deploy(record.id, record.job, str(step))
        return entry

    def say(self, step: Step, text: str, *, is_drained: bool = True) -> None:
        """Write an entry, and send it to all members.

        In a large deploy, only the end is sent at once. Before that, the latest entry is sent
        whenever one has been held back for `SLOW_STEP_TIME`.
        """
        entry = self.write(step, text)
        if self._announcer is None:
            return
        self._announce = partial(
            self._announcer.entry, self.record.id, self._agent.name, entry, is_drained=is_drained
        )
        if self._is_quiet and not step.is_final:
            self._held.set_within(SLOW_STEP_TIME)
        else:
            self._held.cancel()
            self._announce()

    def install(self, *, is_complete: bool) -> None:
        """Store that the job is about to change this member, or has done so with success."""
        self._store.install(self.record.id, is_complete=is_complete, is_catch_up=self.is_catch_up)

    def forget_attempt(self) -> None:
        """Store that this catch-up is unfinished, but has not failed and so may be begun again."""
        self._store.install(self.record.id, is_complete=False)

    async def stored(self) -> None:
        """Wait until the disk has what was written. A failure of the disk is a problem already."""
        await self._store.file.save_in_time()

    def step_of(self, member: str) -> Step:
        """Return the last that this member has heard of another one's step."""
        return (self._store.get(self.record.id) or self.record).parts.get(member, EXPECTED).step

    @property
    def rollback(self) -> Record | None:
        """The deploy to which the members go back by themselves if this one fails; or None."""
        return self._store.rollback_of(self.record)

    @property
    def newer(self) -> Record | None:
        """The deploy that has succeeded since this one, and is the one to have; or None."""
        store = self._store
        record = store.get(self.record.id) or self.record
        wanted = store.wanted(self.record.service)
        return wanted if wanted and store.installs(record) and wanted.order > record.order else None

"""`Reporter`: writes this member's entry in the record of a deploy, and makes it known."""

from collections.abc import Callable

from serfd.hooks import Agent

from .announcer import Announcer
from .ledger import Ledger
from .records import EXPECTED, Entry, Record
from .steps import Step


class Reporter:
    """All that others learn of one part goes through here: the record, events and the status."""

    def __init__(
        self, agent: Agent, ledger: Ledger, record: Record, announcer: Announcer | None
    ) -> None:
        """Without an `announcer`, this member catches up with a deploy for which nobody waits."""
        self._agent, self._ledger, self._announcer = agent, ledger, announcer
        self.record = record
        """The record as it was when the part began."""
        self.is_catch_up = announcer is None
        entries = record.catch_ups if self.is_catch_up else record.parts
        self._count = entries.get(agent.name, EXPECTED).count
        self._unlist: Callable[[], None] = lambda: None

    def write(self, step: Step, text: str = "") -> Entry:
        """Store this member's step, list it in the cluster's status, and return the new entry."""
        agent, record = self._agent, self.record
        self._count += 1
        entry = Entry(step=step, count=self._count, text=text)
        if self.is_catch_up:
            self._ledger.note_catch_up(record.id, entry)
        else:
            self._ledger.note(record.id, agent.name, entry)
        self._unlist()
        if not step.is_final:
            self._unlist = agent.report_deploy(record.id, record.job, str(step))
        return entry

    def say(self, step: Step, text: str, *, is_drained: bool = True) -> None:
        """Write an entry, and send it to all members."""
        entry = self.write(step, text)
        if self._announcer is not None:
            self._announcer.entry(self.record.id, self._agent.name, entry, is_drained=is_drained)

    def install(self, *, is_complete: bool) -> None:
        """Store that the job is about to change this member, or has done so with success."""
        self._ledger.install(self.record.id, is_complete=is_complete, is_catch_up=self.is_catch_up)

    async def stored(self) -> None:
        """Wait until the disk has what was written. A failure of the disk is a problem already."""
        await self._ledger.file.save_in_time()

    @property
    def newer(self) -> Record | None:
        """The deploy that has succeeded since this one, and is the one to have; or None."""
        ledger = self._ledger
        record, wanted = (
            ledger.get(self.record.id) or self.record,
            ledger.wanted(self.record.service),
        )
        return (
            wanted if wanted and ledger.installs(record) and wanted.order > record.order else None
        )

"""`ReceiptsFile`: keeps the receipts of user events across a restart.

The deploy v2 has replaced v1, and all members restart in turn. Then one that was down all the time
returns with v1. Without this file, nobody would know that it must not run.

The file also tells whether the last daemon has ended in order, or as in a power cut.
"""

from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct
from twisted.internet.defer import Deferred, succeed

from serfd.agent.agent import Agent
from serfd.host.once.ledger import PAUSE, Ledger
from serfd.host.once.messages import NUMBER_MAX
from serfd.host.once.sightings import Item
from serfd.net.timer import Timer
from serfd.storage.state_file import StateFile

FOLDER = "once.d"
"""In `state_dir`; it has a file for each plugin. No plugin can have this name."""


class Row(Struct, frozen=True, gc=False):
    """One receipt, with the fields of its `Item`."""

    digest: bytes
    ltime: int | None
    name: bytes | None
    call: Annotated[int, Meta(ge=0, le=NUMBER_MAX)] | None
    caller: bytes


class Stored(Struct, frozen=True):
    """The content of the file."""

    receipts: list[Row] = []
    is_complete: bool = True
    """False while a daemon runs, and after one has stopped before it could report absentees."""


class ReceiptsFile:
    """Has receipts only beside a snapshot, without which Lamport times begin anew at each start."""

    def __init__(self, agent: Agent, plugin: str, state_dir: Path | None, ledger: Ledger) -> None:
        """Give the ledger what an earlier daemon has stored."""
        self._ledger = ledger
        intake = agent.event_intake
        self._has_receipts = intake.outlasts_restart
        path = None if state_dir is None else state_dir / FOLDER / f"{plugin}.json"
        self._file = StateFile(path, self._stored, agent.in_thread, agent.reactor)
        self._file.problem.connect(agent.report_problem)
        self._timer = Timer(agent.reactor, self._file.save_soon)
        stored = self._file.read(Stored) or Stored()
        self.has_ended_abruptly = not stored.is_complete
        """Whether the last daemon with this plugin was killed, or lost its power."""
        self._is_complete = False
        self._timer.set(0.0)
        # If the clock has gone back, as it does after a leave, a receipt could fit a new event.
        ledger.restore(
            Item(
                row.digest,
                row.digest,
                call=row.call,
                caller=row.caller,
                ltime=row.ltime,
                name=row.name,
            )
            for row in stored.receipts
            if self._has_receipts and row.ltime is not None and row.ltime < intake.next_ltime
        )

    def save_soon(self) -> None:
        """Write the receipts within `PAUSE` seconds."""
        if self._has_receipts:
            self._timer.set_within(PAUSE)

    def save_in_time(self) -> Deferred[str]:
        """Write the receipts now; fires with "" or with why that has failed."""
        return self._file.save_in_time() if self._has_receipts else succeed("")

    def stop(self, *, is_complete: bool) -> Deferred[str]:
        """Write the file for the last time; fires when that is done."""
        self._is_complete = is_complete
        self._timer.cancel()
        self._file.save_soon()
        return self._file.stop().addCallback(self._withdraw_problem)

    def _withdraw_problem(self, failure: str) -> str:
        self._file.problem.set(None)  # a reload may have removed the plugin
        return failure

    def _stored(self) -> Stored:
        receipts = self._ledger.replacements.receipts() if self._has_receipts else ()
        rows = [
            Row(receipt.digest, receipt.ltime, receipt.name, receipt.call, receipt.caller)
            for receipt in receipts
        ]
        return Stored(rows, self._is_complete)

"""`ReceiptsFile`: keeps the receipts of user events across a restart.

Why they must be stored: suppose that the event "deploy v2" has superseded "deploy v1", and then the
members restart one by one. A member that was down throughout returns with v1 still to handle.
Without this file, nobody could tell it that v2 has run and that v1 must not.

The file also tells whether the previous daemon stopped cleanly, or was killed or lost power.
And it names the members that `AbsentMembers` has reported. If they have run all along, nobody else
sees them join, so this member owes that call, also after a further restart.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct
from twisted.internet.defer import Deferred, succeed

from serfd.agent.agent import Agent
from serfd.base.bounded import BoundedMap
from serfd.events import MemberEventKind
from serfd.plugin_host.once.change_history import Item, presence_subject
from serfd.plugin_host.once.far_events import FarEvents
from serfd.plugin_host.once.ledger import PAUSE, Ledger
from serfd.plugin_host.once.messages import NO_CALL, NUMBER_MAX
from serfd.protocol.serf.missing import MISSING_MAX
from serfd.protocol.wire.gomsgpack import as_bytes
from serfd.system.timer import Timer

FOLDER = "once.d"
"""The folder in `state_dir` that has one such file per plugin. No plugin can have this name."""


class StoredReceipt(Struct, frozen=True, gc=False):
    """One receipt, with the fields of its `Item`."""

    digest: bytes  # the hash that identifies the event
    ltime: int | None  # its Lamport time
    name: bytes | None  # the hash of its name, if a newer event of that name may supersede it
    call: Annotated[int, Meta(ge=0, le=NUMBER_MAX)] | None  # the number of the hook's call for it
    caller: bytes  # the name of the member that has made that call
    is_far: bool = False  # whether the event may have come from across a partition


class StoredAbsence(Struct, frozen=True):
    """A member that was reported as absent, and whose join has had no call since."""

    name: bytes
    call: Annotated[int, Meta(ge=0, le=NUMBER_MAX)]


class StoredReceipts(Struct, frozen=True):
    """The content of the file."""

    receipts: list[StoredReceipt] = []
    is_complete: bool = True
    """Whether the daemon stopped cleanly. False while it runs, so that a crash leaves it false.

    It also stays false if the daemon stops before `AbsentMembers` has reported those that did not
    return after a power cut, so that the next daemon reports them."""
    absences: list[StoredAbsence] = []


class ReceiptsFile:
    """Loads and saves the file of one plugin.

    Receipts are stored only if the node has a snapshot. They identify events by Lamport time, and
    without a snapshot that clock starts over at each restart. The rest is stored either way.
    """

    def __init__(
        self,
        agent: Agent,
        plugin: str,
        state_dir: Path | None,
        ledger: Ledger,
        far_events: FarEvents,
    ) -> None:
        """Give the ledger what an earlier daemon has stored."""
        self._ledger = ledger
        self._far_events = far_events
        intake = agent.event_intake
        self._stores_receipts = intake.outlasts_restart
        path = None if state_dir is None else state_dir / FOLDER / f"{plugin}.json"
        self._file = agent.state_file(path, self._stored)
        self._timer = Timer(agent.reactor, self._file.save_soon)
        stored = self._file.read(StoredReceipts) or StoredReceipts()
        self.has_ended_abruptly = not stored.is_complete
        """Whether the last daemon with this plugin was killed, or lost its power."""
        self._is_complete = False
        self._timer.set(0.0)  # record at once that a daemon is running
        self._absences: BoundedMap[str, int] = BoundedMap(MISSING_MAX)
        """By member, the number of the call that has reported it, or `NO_CALL` before that."""
        for absence in stored.absences:
            name = absence.name.decode(errors="surrogateescape")
            self._absences[name] = absence.call
            # Without a digest it is no receipt for other members, which may see a later failure.
            report = Item(presence_subject(name), b"", call=absence.call)
            ledger.history.latest.renew(report.subject, report)
            ledger.restore([report])
        # Drop receipts that are ahead of the Lamport clock. If it has gone back, as it does after a
        # leave, they could be mistaken for those of new events.
        rows = [
            row
            for row in stored.receipts
            if self._stores_receipts and row.ltime is not None and row.ltime < intake.next_ltime
        ]
        ledger.restore(
            Item(
                row.digest,  # the item's `subject`, which for a user event is its digest
                row.digest,
                call=row.call,
                caller=row.caller,
                ltime=row.ltime,
                name=row.name,
            )
            for row in rows
        )
        for row in rows:
            if row.is_far:
                far_events.add(row.digest)

    def save_soon(self) -> None:
        """Write the receipts within `PAUSE` seconds."""
        if self._stores_receipts:
            self._timer.set_within(PAUSE)

    def follow_absences(self, names: Iterable[str]) -> None:
        """Store the calls that report these members, until their joins have had theirs."""
        for name in names:
            self._absences[name] = self._absences.get(name, NO_CALL)

    def member_event_ended(self) -> None:
        """Write the file if a call has reported an absent member, or its join."""
        for name, call in list(self._absences.items()):
            latest = self._ledger.history.latest.get(presence_subject(name))
            if latest is None or latest.call is None:
                continue
            if latest.kind is MemberEventKind.JOIN:
                del self._absences[name]
                self._file.save_soon()
            elif latest.call > call:
                self._absences[name] = latest.call
                self._file.save_soon()

    def save_in_time(self) -> Deferred[str]:
        """Write the receipts now; fires with "" on success, or else with the error message."""
        return self._file.save_in_time() if self._stores_receipts else succeed("")

    def stop(self, *, is_complete: bool) -> Deferred[str]:
        """Write the file a last time, with this `StoredReceipts.is_complete`; fires when done."""
        self._is_complete = is_complete
        self._timer.cancel()
        self._file.save_soon()
        return self._file.stop().addCallback(self._withdraw_problem)

    def _withdraw_problem(self, failure: str) -> str:
        """Stop listing a write error as a problem, since a reload may have removed the plugin."""
        self._file.problem.set(None)
        return failure

    def _stored(self) -> StoredReceipts:
        receipts = self._ledger.replacements.receipts() if self._stores_receipts else ()
        rows = [
            StoredReceipt(
                receipt.digest,
                receipt.ltime,
                receipt.name,
                receipt.call,
                receipt.caller,
                is_far=receipt.digest in self._far_events,
            )
            for receipt in receipts
        ]
        absences = [
            StoredAbsence(as_bytes(name), call) for name, call in self._absences.items() if call
        ]
        return StoredReceipts(rows, self._is_complete, absences)

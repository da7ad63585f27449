"""`FailureRows`: keeps a `Logbook`'s failed events across a restart, as rows of the journal.

The journal writes its changes in order. So an event is listed before its own row goes, and no kill
takes it off both lists.
"""

import json
from collections.abc import Hashable, Iterable
from typing import Literal, NamedTuple

import msgspec

from serfd.agent.mailbox import Pending
from serfd.events import MemberEvent, ServiceEvent, UserEvent
from serfd.plugin_host.delivery.logbook import Logbook, id_of, identity_of
from serfd.plugin_host.delivery.logbook_entries import Failure, Logged, UnqueuedEvent
from serfd.plugin_host.durable.journal import SqliteJournal

_TOTALS = ""
"""The name of the row with `_Totals`. The other names are unique, and mean nothing."""
_TYPES: dict[str, type[Logged]] = {"ltime": UserEvent, "kind": MemberEvent, "changes": ServiceEvent}
"""The type of a stored event, by a key that only this type has."""


class _Row(msgspec.Struct):
    version: Literal[1]
    rank: int
    """Orders the failures, the oldest first."""
    failure: Failure


class _Totals(msgspec.Struct):
    version: Literal[1] = 1
    forgotten: int = 0
    """How many failed events have made room for newer ones."""
    adopted_until: float = 0.0
    """The time of the newest line that was taken from `set-aside.jsonl`."""


class _Stored(NamedTuple):
    name: str
    row: _Row
    """It has a copy of the logbook's failure, which changes in place."""


class FailureRows:
    """Writes only the rows of the failed events that have come, changed or gone."""

    def __init__(self, journal: SqliteJournal, book: Logbook, waiting: Iterable[Pending]) -> None:
        """Give the logbook what earlier daemons have stored. `waiting` is the plugin's mailbox."""
        self._journal = journal
        self._book = book
        self._stored: dict[Hashable, _Stored] = {}
        self._totals = _Totals()
        self.takes_new = False
        """Whether further failures are stored. Those that are stored already are kept current."""
        # The logbook outlasts a plugin that a reload removes and adds again.
        recent = list(book.failed.values())
        book.failed.clear()
        book.changed = lambda: None
        self._restore(list(waiting))
        self.adopted_until = self._totals.adopted_until
        book.forgotten = max(book.forgotten, self._totals.forgotten)
        for event, failure in recent:
            book.add(event, failure)
        book.changed = self.write

    def write(self) -> None:
        """Pass the changes of the logbook to the journal."""
        # A filter such as grep fails all day, and its events must not stay on the disk.
        listed = self._book.failed.items()
        failed = {identity: entry for identity, entry in listed if not entry.failure.is_silent}
        gone = [identity for identity in self._stored if identity not in failed]
        freed = [self._stored.pop(identity).name for identity in gone]
        changes: dict[str, bytes | None] = dict.fromkeys(freed)
        last_rank = 0
        for identity, (event, failure) in failed.items():
            stored = self._stored.get(identity)
            if stored is None and not self.takes_new:
                continue
            rank = max(last_rank + 1, stored.row.rank if stored else 0)
            if stored is None or stored.row.rank != rank or stored.row.failure != failure:
                if stored is not None:
                    name = stored.name
                elif freed:  # in a full list, that changes one page of the file instead of five
                    name = freed.pop()
                else:
                    name = f"{id_of(event)}.{rank}"
                row = _Row(1, rank, msgspec.structs.replace(failure))
                self._stored[identity] = _Stored(name, row)
                changes[name] = msgspec.json.encode(row)
            last_rank = rank
        totals = _Totals(1, self._book.forgotten, self.adopted_until)
        if self.takes_new and totals != self._totals:
            self._totals = totals
            changes[_TOTALS] = msgspec.json.encode(totals)
        self._journal.change(changes)

    def _restore(self, waiting: list[Pending]) -> None:
        found: list[tuple[Logged, _Stored]] = []
        for name, body in self._journal.take_failures().items():
            try:
                if name == _TOTALS:
                    self._totals = msgspec.json.decode(body, type=_Totals)
                else:
                    row = msgspec.json.decode(body, type=_Row)
                    found.append((event_in(row.failure), _Stored(name, row)))
            except (ValueError, TypeError, RecursionError, msgspec.DecodeError) as error:
                self._journal.note_unknown(f"the failed event in row {name} is left out", error)
        for event, stored in sorted(found, key=lambda entry: entry[1].row.rank):
            # A retry stays guarded only if the mailbox has kept it across the restart.
            is_guarded = stored.row.failure.is_guarded and event in waiting
            self._book.add(
                event, msgspec.structs.replace(stored.row.failure, is_guarded=is_guarded)
            )
            self._stored[identity_of(event)] = stored


def event_in(failure: Failure) -> Logged:
    """Return the event of a stored failure. Raises ValueError or TypeError."""
    fields = json.loads(failure.event)
    kind = next((event_type for key, event_type in _TYPES.items() if key in fields), UnqueuedEvent)
    try:
        return msgspec.convert(fields, kind)
    except msgspec.ValidationError as error:
        raise ValueError(str(error)) from None

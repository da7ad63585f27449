"""`OldProgress`: reads the file `receipts` of the formats 12 to 15, for one event, and deletes it.

A section with `wait` kept the runs of its latest event there. Without them, a handler that upgrades
serfd would run twice. The first line is JSON; a second one says that the latest run has succeeded.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from serfd.hooks._bundled import RunRecord, sha256

from .run import HandlerRun, digest

FILE = "receipts"


class _Progress(msgspec.Struct):
    """A key stands for one script and one part of the event."""

    succeeded: set[str] = set()
    failed: dict[str, int] = {}
    begun: dict[str, int] = {}
    latest: list[str] = []


class OldProgress:
    """It reads at each call, because a script of the last daemon may yet add its line."""

    def __init__(self, folder: Path | None = None) -> None:
        """`folder` is the plugin's `state_dir`, if there is one."""
        self._path = Path(folder or "", FILE)
        self.exist = folder is not None and os.path.exists(self._path)

    def records_of(
        self, run: HandlerRun, key: int, *, earlier: Sequence[HandlerRun]
    ) -> list[RunRecord | None]:
        """Return a record for each part of a run; None if the script has not begun for it.

        `key` is the event's key in the mailbox, and `earlier` are its runs before this one.
        """
        progress = self._read()
        occurrence = sum(other.script == run.script for other in earlier)
        variables = run.script_event.naming_variables
        common = ascii((key, run.script, occurrence, run.event, variables)).encode()
        names = (sha256(common + part).hexdigest()[:32] for part in run.parts)
        return [_record_in(progress, name, digest(run.script)) for name in names]

    def delete(self) -> None:
        """Delete the file, because its event is over."""
        if self.exist:
            self.exist = False
            with suppress(OSError):
                self._path.unlink()

    def _read(self) -> _Progress:
        with suppress(OSError, msgspec.DecodeError):
            line, _, second_line = self._path.read_bytes().partition(b"\n")
            progress = msgspec.json.decode(line, type=_Progress)
            if second_line == b"succeeded\n":
                progress.succeeded.update(progress.latest)
            return progress
        return _Progress()


def _record_in(progress: _Progress, name: str, handler: str) -> RunRecord | None:
    if name in progress.succeeded:
        return RunRecord(handler, "succeeded")
    if name not in progress.begun:
        return None
    failures = progress.failed.get(name, 0)
    return RunRecord(handler, "failed", failures=failures, cut_offs=progress.begun[name] - failures)

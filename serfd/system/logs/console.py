"""The log on stdout or stderr, for a person or for systemd's journal."""

import logging
import os
from io import RawIOBase, TextIOWrapper
from typing import Final, TextIO

from serfd.system.logs.formats import STAMP_SIZE, json_of, line_of
from serfd.system.logs.lean import LeanHandler

# sd-daemon(3): a prefix that gives the journal the priority of a line on stderr.
_PRIORITIES: Final = ((logging.ERROR, "<3>"), (logging.WARNING, "<4>"), (logging.INFO, "<6>"))


class Console(LeanHandler, logging.StreamHandler[TextIO]):
    """Writes lines for a person or, if systemd has connected the stream to it, for the journal."""

    def __init__(self, stream: TextIO, *, as_json: bool = False, held: bool = False) -> None:
        """With `held`, nothing is written until `show_held`."""
        super().__init__(stream)
        self._as_json = as_json
        # An unbuffered stream, as with `python -u`, needs no flush after each line.
        self._is_buffered = not (
            isinstance(stream, TextIOWrapper)
            and stream.write_through
            and isinstance(stream.buffer, RawIOBase)
        )
        self._to_journal = _leads_to_journal(stream)
        self._held: list[logging.LogRecord] | None = [] if held else None

    def emit(self, record: logging.LogRecord) -> None:
        """Write the record's line, or hold it until `show_held`."""
        if self._held is not None:
            self._held.append(record)
            return
        # Not the base class's `emit`, which takes the lock once more in order to flush.
        try:
            self.stream.write(self.format(record) + "\n")
            if self._is_buffered:
                self.stream.flush()
        except Exception:  # noqa: BLE001 - logging must never interrupt the caller
            self.handleError(record)

    def show_held(self) -> None:
        """Write the lines that were held, and hold no more."""
        self.acquire()  # so that no line of another thread comes between the old ones
        try:
            held, self._held = self._held or [], None
            for record in held:
                self.emit(record)
        finally:
            self.release()

    def format(self, record: logging.LogRecord) -> str:
        """Return the line; for the journal, with the priority instead of the time."""
        line = json_of(record) if self._as_json else line_of(record)
        if not self._to_journal:
            return line
        priority = next((p for level, p in _PRIORITIES if record.levelno >= level), "<7>")
        if self._as_json:
            return priority + line
        # The journal makes an entry of each line, so each line of the details needs the priority.
        return priority + line[STAMP_SIZE:].replace("\n", "\n" + priority)


def _leads_to_journal(stream: TextIO) -> bool:
    """Whether systemd connected the stream to the journal (systemd.exec(5), JOURNAL_STREAM)."""
    journal = os.environ.get("JOURNAL_STREAM")
    if journal is None:
        return False
    try:
        status = os.fstat(stream.fileno())
    except OSError, ValueError:  # not a file, or closed
        return False
    return journal == f"{status.st_dev}:{status.st_ino}"

"""Sends the log to the local syslog, in the form that Serf's agent uses."""

import logging
import os
import socket
from collections.abc import Sequence
from typing import Final

from serfd.base.errors import UnavailableError
from serfd.config.settings import SYSLOG_FACILITIES, SYSLOG_PATHS
from serfd.system.logs.formats import level_name, line_of

SYSLOG_SIZE_MAX: Final = 8192
"""Bytes of a line to syslog; longer lines are cut, as many syslogs would do themselves."""

# syslog(3); INFO is notice, as in Serf.
_SEVERITIES: Final = {"TRACE": 7, "DEBUG": 6, "INFO": 5, "WARN": 4, "ERR": 3}
_MONTHS: Final = (
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
)  # fmt: skip


class Syslog(logging.Handler):
    """Sends lines to the local syslog without waiting: a line it does not accept now is lost.

    logging's own SysLogHandler blocks while the syslog does not read, prints errors to stderr, and
    knows only one path; of its methods, none would remain as it is.
    """

    def __init__(self, facility: str, paths: Sequence[str] = SYSLOG_PATHS) -> None:
        """Connect. Raises UnavailableError if no syslog listens at any of the paths.

        `facility`: one of `SYSLOG_FACILITIES`, in upper or lower case.
        """
        super().__init__()
        self._facility = SYSLOG_FACILITIES[facility.upper()]
        self._paths = paths
        self._socket: socket.socket | None = None
        self._unreported_drops = 0
        if not self._connect():
            raise UnavailableError(
                f"Syslog setup failed: nothing listens at {', '.join(paths)}; start a syslog "
                "service, or set enable_syslog = false"
            )

    def emit(self, record: logging.LogRecord) -> None:
        """Send the record's line; if syslog was restarted, over a new connection."""
        data = self._message(record)
        for _ in range(2):
            if self._socket is None and not self._connect():
                break
            assert self._socket is not None
            try:
                # A line is short enough that a stream, too, takes it completely or not at all.
                self._socket.send(data)
            except BlockingIOError:
                break
            except OSError:
                self._disconnect()
            else:
                self._report_lost()
                return
        self._unreported_drops += 1

    def close(self) -> None:
        """Close the connection; there will be no more lines."""
        self._disconnect()
        super().close()

    def _message(self, record: logging.LogRecord) -> bytes:
        line = line_of(record)
        priority = self._facility * 8 + _SEVERITIES[level_name(record.levelno)]
        when = f"{_MONTHS[int(line[5:7]) - 1]} {int(line[8:10]):2d} {line[11:19]}"
        text = line.partition("] ")[2]
        data = f"<{priority}>{when} serfd[{os.getpid()}]: {text}".encode()
        return data[: SYSLOG_SIZE_MAX - 1] + b"\n"

    def _report_lost(self) -> None:
        if self._unreported_drops:
            lost, self._unreported_drops = self._unreported_drops, 0
            logging.getLogger("serfd.agent").warning(
                "Log lines lost because syslog did not accept them: %d", lost
            )

    def _connect(self) -> bool:
        for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
            for path in self._paths:
                candidate = socket.socket(socket.AF_UNIX, kind)
                candidate.settimeout(0)
                try:
                    candidate.connect(path)
                except OSError:
                    candidate.close()
                else:
                    self._socket = candidate
                    return True
        return False

    def _disconnect(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

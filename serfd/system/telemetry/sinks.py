"""What senders to statsd and to statsite share: the lines that wait, and the log of an outage."""

import logging
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, Protocol, TypeAlias

from msgspec import Struct
from twisted.internet.defer import Deferred

from serfd.base.metrics import Metrics

WAITING_MAX: Final = 4096
"""Lines that wait for a name lookup or a connection; beyond that, the oldest are dropped."""
RETRY_MAX: Final = 30.0
"""Seconds; the longest wait before another attempt to reach a server."""

Reactor: TypeAlias = Any
"""`IReactorTime`, `IReactorTCP`, and what `resolve` needs."""

_log = logging.getLogger("serfd.agent")


class Sink(Protocol):
    """A server that metrics are sent to."""

    def send(self, lines: Sequence[bytes]) -> None:
        """Send the lines, each with its newline, now or as soon as the server can be reached."""

    def stop(self) -> Deferred[None]:
        """Send nothing more. Fires when everything that could be sent has been sent."""


@dataclass(eq=False, repr=False)
class LineBuffer:
    """Lines that cannot be sent yet: the latest `WAITING_MAX`."""

    _metrics: Metrics
    _dropped_counter: str
    """The name under which `_metrics` counts dropped lines."""

    def __post_init__(self) -> None:
        self._lines: deque[bytes] = deque(maxlen=WAITING_MAX)

    def add(self, lines: Sequence[bytes]) -> None:
        """Append lines; if there is not enough room, drop the oldest."""
        excess = len(self._lines) + len(lines) - WAITING_MAX
        if excess > 0:
            self.count_dropped(excess)
        self._lines += lines

    def take(self) -> list[bytes]:
        """Remove and return all lines."""
        lines = list(self._lines)
        self._lines.clear()
        return lines

    def count_dropped(self, lines: int) -> None:
        """Count lines that are lost."""
        self._metrics.count(self._dropped_counter, lines)


class OutageLog(Struct, eq=False):
    """Logs the start and the end of an outage, once each."""

    _server: str
    _is_down: bool = False

    def failed(self, why: str) -> None:
        """An attempt to send has failed."""
        if not self._is_down:
            self._is_down = True
            _log.warning("Cannot send metrics to %s, retrying: %s", self._server, why)

    def succeeded(self) -> None:
        """An attempt to send has succeeded."""
        if self._is_down:
            self._is_down = False
            _log.info("Sending metrics to %s again", self._server)

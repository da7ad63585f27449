"""How the beginning of a stop is noticed. A server closes its port then, long before it ends.

Docker shows a stopping container as running, and only reports the signal: `Signals`. Podman reports
nothing, and only takes the container off its list, which must therefore be polled: `Polls`.
"""

from collections import deque
from collections.abc import Mapping
from math import inf
from signal import SIGKILL
from typing import NamedTuple

from .engine import Container

SURVIVAL = 60.0
"""Seconds beyond its stop timeout after which a container has survived its stop signal. The event
does not tell `docker stop`, which ends in SIGKILL, from `docker kill --signal`, which does not."""
SIGNALLED_MAX = 1024
"""Containers whose starts and signals are remembered."""
POLL_PAUSE_MIN = 0.5
"""Seconds between two requests for Podman's list."""
POLL_SHARE = 0.02
"""The share of its time that Podman may spend on them; a long list is asked for less often."""


class _Received(NamedTuple):
    pid: int | None = None
    """None if the container was not known to run, for example because it was paused."""
    times: Mapping[int, float] = {}
    """When each signal was last sent."""
    started_at: float = -inf


class Signals:
    """The signals that containers have got since they started.

    Starts and signals may be noted in any order, and repeatedly: past ones arrive beside new ones.
    """

    def __init__(self) -> None:
        self._received: dict[str, _Received] = {}

    def sent(self, container: str, known: Container | None, signal: int, at: float) -> None:
        """Note a signal; `known` are the container's details, if there are any."""
        pid, times, started_at = self._received.get(container, _Received())
        if at >= max(started_at, times.get(signal, -inf)):
            pid = known.pid if known else pid
            self._keep(container, _Received(pid, {**times, signal: at}, started_at))

    def started(self, container: str, at: float) -> None:
        """Forget the signals of a container's earlier runs."""
        pid, times, started_at = self._received.get(container, _Received())
        later = {signal: sent_at for signal, sent_at in times.items() if sent_at > at}
        self._keep(container, _Received(pid if later else None, later, max(at, started_at)))

    def stopping(self, running: Mapping[str, Container], now: float) -> dict[str, float]:
        """Return the ids of those that are being stopped, each with when it has survived that."""
        found = {}
        for identity in self._received.keys() & running.keys():
            container, (pid, times, _) = running[identity], self._received[identity]
            sent_at = max(times.get(each, -inf) for each in (container.stop_signal, SIGKILL))
            if sent_at > -inf and pid in (None, container.pid):
                found[identity] = sent_at + container.stop_timeout + SURVIVAL
        return {identity: until for identity, until in found.items() if now < until}

    def _keep(self, container: str, received: _Received) -> None:
        self._received.pop(container, None)
        self._received[container] = received
        if len(self._received) > SIGNALLED_MAX:
            del self._received[next(iter(self._received))]


class Polls:
    """When Podman's list is due again."""

    def __init__(self) -> None:
        self.due_at = 0.0
        self._durations: deque[float] = deque(maxlen=8)

    def answered(self, asked_at: float, now: float) -> None:
        """Note a request. The fastest of the last few counts: a busy moment is no long list."""
        self._durations.append(now - asked_at)
        self.due_at = now + max(POLL_PAUSE_MIN, min(self._durations) / POLL_SHARE)

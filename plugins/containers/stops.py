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
"""Containers whose signals are remembered."""
POLL_PAUSE_MIN = 0.5
"""Seconds between two requests for Podman's list."""
POLL_SHARE = 0.02
"""The share of its time that Podman may spend on them; a long list is asked for less often."""


class _Received(NamedTuple):
    pid: int | None
    """None if the container was not known to run, for example because it was paused."""
    times: dict[int, float]
    """When each signal was last sent."""


class Signals:
    """The signals that containers have got since they started."""

    def __init__(self) -> None:
        self._received: dict[str, _Received] = {}

    def sent(self, container: str, known: Container | None, signal: int, now: float) -> None:
        """Note a signal; `known` are the container's details, if there are any."""
        times = self._received.pop(container, _Received(None, {})).times
        self._received[container] = _Received(known.pid if known else None, times | {signal: now})
        if len(self._received) > SIGNALLED_MAX:
            del self._received[next(iter(self._received))]

    def started(self, container: str) -> None:
        """Forget the signals of a container's earlier run."""
        self._received.pop(container, None)

    def stopping(self, running: Mapping[str, Container], now: float) -> dict[str, float]:
        """Return the ids of those that are being stopped, each with when it has survived that."""
        found = {}
        for identity in self._received.keys() & running.keys():
            container, (pid, times) = running[identity], self._received[identity]
            sent_at = max(times.get(each, -inf) for each in (container.stop_signal, SIGKILL))
            if sent_at > -inf and pid in (None, container.pid):
                found[identity] = sent_at + container.stop_timeout + SURVIVAL
        return {identity: until for identity, until in found.items() if now < until}


class Polls:
    """When Podman's list is due again."""

    def __init__(self) -> None:
        self.due_at = 0.0
        self._durations: deque[float] = deque(maxlen=8)

    def answered(self, asked_at: float, now: float) -> None:
        """Note a request. The fastest of the last few counts: a busy moment is no long list."""
        self._durations.append(now - asked_at)
        self.due_at = now + max(POLL_PAUSE_MIN, min(self._durations) / POLL_SHARE)

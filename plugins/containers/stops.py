"""How the plugin notices that somebody stops a container.

The beginning of a stop matters, because a server closes its port then, long before it ends. Docker
shows a stopping container as running, and only reports the signal (`Signals`). Podman reports
nothing, and only takes the container off its list, which must therefore be polled (`Polls`).
After a container has ended, `StopSigns` tells a stop from a crash.
"""

from collections import deque
from collections.abc import Mapping
from math import inf
from signal import SIGKILL
from typing import NamedTuple

from serfd.hooks import BoundedMap

from .engine import Container, EngineEvent

SURVIVAL = 60.0
"""Seconds that a container may outlive its stop signal and stop timeout before it counts as serving
again. The engine's event is the same for `docker stop`, which ends in SIGKILL, and for `docker kill
--signal`, which the container may survive."""
SIGNALLED_MAX = 1024
"""The most containers whose starts and signals are remembered."""
POLL_PAUSE_MIN = 0.5
"""The shortest pause, in seconds, between two requests for Podman's list of containers."""
POLL_SHARE = 0.02
"""The fraction of its time that Podman may spend on listing containers for the plugin. The slower
it answers, the less often it is asked."""


class _Received(NamedTuple):
    pid: int | None = None
    """The process that got the signals; None if the container was not known to run, as when
    paused."""
    times: Mapping[int, float] = {}
    """By signal number, the reactor time at which that signal was last sent to the container."""
    started_at: float = -inf


class Signals:
    """The signals that containers have got since they started.

    Starts and signals may be noted in any order, and repeatedly: past ones arrive beside new ones.
    """

    def __init__(self) -> None:
        self._received: BoundedMap[str, _Received] = BoundedMap(SIGNALLED_MAX)

    def sent(self, container: str, known: Container | None, signal: int, at: float) -> None:
        """Note that a container was sent a signal; `known` holds its details, if it has any yet."""
        pid, times, started_at = self._received.get(container, _Received())
        if at >= max(started_at, times.get(signal, -inf)):
            pid = known.pid if known else pid
            self._received.renew(container, _Received(pid, {**times, signal: at}, started_at))

    def started(self, container: str, at: float) -> None:
        """Note that a container started at the time `at`, and forget the signals sent before."""
        pid, times, started_at = self._received.get(container, _Received())
        later = {signal: sent_at for signal, sent_at in times.items() if sent_at > at}
        received = _Received(pid if later else None, later, max(at, started_at))
        self._received.renew(container, received)

    def stopping(self, running: Mapping[str, Container], now: float) -> dict[str, float]:
        """Return the ids of the running containers that were sent their stop signal or SIGKILL.

        Each id maps to the reactor time until which the container counts as stopping.
        """
        found = {}
        for identity in self._received.keys() & running.keys():
            container = running[identity]
            pid, times, _ = self._received[identity]
            sent_at = max(times.get(signal, -inf) for signal in (container.stop_signal, SIGKILL))
            if sent_at > -inf and pid in (None, container.pid):
                found[identity] = sent_at + container.stop_timeout + SURVIVAL
        return {identity: until for identity, until in found.items() if now < until}


class StopSigns:
    """Remembers the engine's events that tell a deliberate stop of a container from a crash.

    Events may be noted in any order, or twice.

    Podman sends no event `stop` if the container's own cleanup comes first, which is usual. Since
    4.7 it marks the container instead. Up to 4.5, `podman stop` cleans up once more, so a second
    event `cleanup` stands for a stop.

    Docker's own shutdown sends the same events as `docker stop`, but it answers no request by then,
    and has forgotten them after its next start.
    """

    def __init__(self) -> None:
        # Other modules of the plugin update these four fields, and read them to judge crashes.
        self.is_podman = False
        self.awaits_past_events = False
        self.is_docker_lost = False
        """Whether Docker has broken off the connection, and has not listed its containers since."""
        self.unconfirmed_stops: set[str] = set()
        """The ids of the containers that got a stop signal after the last request for the list.
        Until the engine answers another, their stop may be part of Docker's own shutdown."""
        self._times: BoundedMap[str, dict[tuple[str, int], list[float]]] = BoundedMap(SIGNALLED_MAX)
        """By container, action and signal, the times of the last two events, oldest first."""

    def add_event(self, event: EngineEvent) -> None:
        """Remember an engine's event if it may show that somebody has stopped the container."""
        if event.action in ("kill", "stop", "cleanup", "die"):
            times = self._times.get(event.container, {})
            key = (event.action, event.signal)
            times[key] = sorted({*times.get(key, ()), event.time})[-2:]
            self._times.renew(event.container, times)

    def connection_lost(self) -> None:
        """Forget Docker's events. It will tell them again, unless it has been shutting down."""
        if not self.is_podman:
            self.is_docker_lost = self.awaits_past_events = True
            self._times.clear()

    def has_docker_seen_end(self, container: Container) -> bool:
        """Whether the latest run of a container has ended since Docker's own latest start."""
        # Events other than Docker's `kill` have the signal 0.
        ends = self._times.get(container.id, {}).get(("die", 0), ())
        return not self.is_podman and any(ended_at >= container.run.began_at for ended_at in ends)

    def was_stopped(self, container: Container, after: float, *, has_crashed: bool = False) -> bool:
        """Whether somebody has ended the latest run of a container that no longer runs.

        Events before `after`, in seconds since 1970, do not count. `has_crashed` means that this
        run was judged a crash before, perhaps by events that are forgotten now. Podman's mark,
        `is_stopped_by_user`, then does not count either.
        """
        run = container.run
        if run.status in ("stopping", "removing"):
            return True
        # Podman reports every signal as 0, but the exit status shows a SIGKILL.
        fatal = {container.stop_signal, SIGKILL, *([0] if run.exit_code == 128 + SIGKILL else [])}
        # A signal from before this time was survived, and so did not end the run.
        survived_before = run.ended_at - container.stop_timeout - SURVIVAL
        is_marked = run.is_stopped_by_user and run.ended_at >= after and not has_crashed
        for (action, signal), all_times in self._times.get(container.id, {}).items():
            times = [moment for moment in all_times if moment >= max(run.began_at, after)]
            if action == "kill":
                if signal in fatal and any(moment >= survived_before for moment in times):
                    return True
                # Any `podman kill` sets the mark, even one with a harmless signal such as SIGHUP.
                is_marked &= not times
            elif action != "die" and len(times) >= (2 if action == "cleanup" else 1):
                return True
        return is_marked


class Polls:
    """Decides when to ask Podman for its list of containers again."""

    def __init__(self) -> None:
        self.due_at = 0.0
        self._durations: deque[float] = deque(maxlen=8)

    def answered(self, asked_at: float, now: float) -> None:
        """Note how long a request for the list has taken, and set `due_at`.

        The fastest of the last few requests counts, so that one busy moment does not delay polls.
        """
        self._durations.append(now - asked_at)
        self.due_at = now + max(POLL_PAUSE_MIN, min(self._durations) / POLL_SHARE)

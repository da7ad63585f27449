"""`Crashes`: which containers should run and do not. A pure class; times are seconds since 1970.

An engine shows how a container has ended, but not whether somebody wanted that. So the verdict on
the latest run of each container is recorded while the evidence is fresh, and the plugin stores the
records for its next start.
"""

from collections.abc import Collection, Iterable, Mapping
from math import inf
from typing import Literal, NamedTuple

from serfd.hooks import BoundedMap, Struct

from .engine import Container
from .stops import StopSigns

STEADY = 10.0
"""Seconds for which a container in a restart loop must run before it counts as running. Docker's
manual ("Start containers automatically") calls a start successful after this time, and Docker then
resets its delay between restarts. Neither engine reports that as a state."""
SWARM_RESTART_DELAY = 5.0
"""Seconds after which a swarm replaces a failed task: the default of its `--restart-delay`."""
REPLACEMENT = SWARM_RESTART_DELAY + STEADY
"""Seconds for which a crashed task of a swarm counts: until its replacement has started
successfully, or has crashed and counts itself. The replacement is another container, perhaps on
another host, and only a manager of the swarm could be asked about it."""
PODMAN_DELAY = 2.0
"""Seconds after a container's end for which the plugin waits for Podman's sign of a stop.

Before 4.7 it has no state that tells a stop from a crash, and documents no time for the sign (see
`StopSigns`), so this is a margin. The instance is not served meanwhile. A sign that comes later
still counts, but the instance has then been listed as crashed for a moment."""
RECORDS_MAX = 4096
"""Labelled containers with a record. One more displaces the record that changed longest ago."""

_BY_ENGINE = "the engine has stopped or restarted"


class CrashRecord(Struct, frozen=True):
    """The verdict on the latest run of a container."""

    began_at: float
    verdict: Literal["running", "looping", "crashed", "over", "rebooted"]
    """`over`: it was stopped, or has finished its work. `rebooted`: it ran before the host's
    reboot, or before Docker went away, and nobody has seen it end."""
    cause: str = ""
    """How the container last ended, for people."""
    stops_after: float = 0.0
    """Stops before this time were part of the host's shutdown, and so do not count."""


class Stored(Struct, frozen=True):
    """What outlasts a restart of serfd."""

    since: float
    """When the plugin first kept records. Containers that had ended before then are ignored."""
    boot: str
    """The id of the boot in which the records were made."""
    changed_at: float
    records: dict[str, CrashRecord]


class Crash(NamedTuple):
    """Why a container does not run."""

    reason: str
    is_certain: bool = True
    """False for the moment in which the end may yet turn out to be a stop."""


class Crashes:
    """Judges the containers of one engine."""

    def __init__(self, stored: Stored | None, boot: str, now: float) -> None:
        stored = stored or Stored(now, boot, now, {})
        self._since = stored.since
        self._boot = boot
        self._changed_at = stored.changed_at
        self._records: BoundedMap[str, CrashRecord] = BoundedMap(RECORDS_MAX)
        for identity, record in stored.records.items():
            is_cut_short = stored.boot != boot and record.verdict in ("running", "looping")
            self._records[identity] = (
                CrashRecord(record.began_at, "rebooted", stops_after=now)
                if is_cut_short
                else record
            )
        self.next_change_at = inf
        """When the last result of `detect` changes even if no container does."""

    def stored(self) -> Stored:
        """Return what the next start of the plugin needs."""
        return Stored(self._since, self._boot, self._changed_at, dict(self._records))

    def forget(self, removed: Iterable[str]) -> None:
        """Drop the records of containers that the engine no longer has."""
        for identity in removed:
            self._records.pop(identity, None)

    def detect(
        self,
        running: Mapping[str, Container],
        ended: Mapping[str, Container],
        *,
        stopping: Collection[str],
        signs: StopSigns,
        is_shutting_down: bool,
        now: float,
    ) -> dict[str, Crash]:
        """Record what has changed, and return by id the containers that count as crashed.

        Args:
            running: the containers that the engine lists as running.
            ended: the labelled ones that it has besides.
            stopping: the ids of the running containers whose stop has begun.
            signs: what the engine's events have told of stops.
            is_shutting_down: whether the host is shutting down, so that no stop is meant to last.
            now: the time.
        """
        self.next_change_at = inf
        found = {}
        for identity, container in {**ended, **running}.items():
            if not container.has_labels:
                continue
            before = self._records.get(identity)
            record: CrashRecord | None
            # Without its connection to Docker, the plugin's `running` is outdated.
            if identity in running and signs.is_docker_lost:
                record = _without_docker(container, before, is_stopping=identity in stopping)
            elif identity in stopping:
                record = CrashRecord(container.run.began_at, "over")
            elif identity in running:
                record = self._of_running(container, before, now)
            else:
                record = self._of_ended(container, before, signs, now)
                if not is_shutting_down and self._is_undecided(
                    container, before, record, signs, now
                ):
                    found[identity] = Crash("the container has ended", is_certain=False)
                    continue
            if record is None:
                continue
            if is_shutting_down and record.verdict == "over" and before and before != record:
                # The other members must remember the instance if the host does not return.
                found[identity] = Crash("the container was stopped for the host's shutdown")
                continue
            # The stop may be part of Docker's own shutdown, so it is not recorded yet.
            if record.verdict == "over" and identity in signs.unconfirmed_stops:
                continue
            if record != before:
                self._records.renew(identity, record)
                self._changed_at = now
            if record.verdict in ("looping", "crashed"):
                found[identity] = Crash(_reason(container, record))
        return found

    def _of_running(
        self, container: Container, before: CrashRecord | None, now: float
    ) -> CrashRecord:
        run = container.run
        if before is not None and run.restarts > 1:
            if before.began_at == run.began_at:
                is_in_loop = before.verdict == "looping"
            else:  # the end that the engine shows is still that of the run before
                is_in_loop = run.ended_at - before.began_at < STEADY
            if is_in_loop and self._is_before(run.began_at + STEADY, now):
                return CrashRecord(run.began_at, "looping", before.cause)
        return CrashRecord(run.began_at, "running")

    def _of_ended(
        self, container: Container, before: CrashRecord | None, signs: StopSigns, now: float
    ) -> CrashRecord | None:
        """Return the verdict on a container that does not run; None if it ended too long ago.

        That is an end before the plugin first kept records. `before` is the previous verdict.
        """
        run = container.run
        if before is None and run.status != "restarting" and run.ended_at < self._since:
            return None
        # After a reboot, Podman may show a container as if it had never run.
        is_same_run = before is not None and run.began_at in (before.began_at, 0)
        last = (
            before if before is not None and is_same_run else CrashRecord(run.began_at, "running")
        )
        over = CrashRecord(last.began_at, "over")
        if run.status == "paused":
            return CrashRecord(last.began_at, "running")
        if (
            container.is_swarm_task
            and run.ended_at
            and not self._is_before(run.ended_at + REPLACEMENT, now)
        ):
            return over
        if run.start_error:
            return CrashRecord(last.began_at, "crashed", f"it cannot be started: {run.start_error}")
        has_crashed = last.verdict == "crashed"
        if last.verdict == "over" or signs.was_stopped(
            container, last.stops_after, has_crashed=has_crashed
        ):
            return over
        if has_crashed:
            return last
        # If Docker has seen this run end, it outlived Docker's absence, and its exit status
        # decides.
        if last.verdict == "rebooted" and not signs.has_docker_seen_end(container):
            cause = last.cause or "it was not started after the host's reboot"
            return CrashRecord(last.began_at, "crashed", cause, last.stops_after)
        if run.status == "unknown":
            return CrashRecord(last.began_at, "crashed", "the engine does not say why")
        # A process that a signal has ended gets the exit status 128 plus the number of that signal.
        is_clean = run.exit_code in (0, 128 + container.stop_signal)
        if is_clean and run.status != "restarting":
            return over
        cause = "out of memory" if run.is_out_of_memory else f"exit status {run.exit_code}"
        return CrashRecord(last.began_at, "crashed", cause)

    def _is_undecided(
        self,
        container: Container,
        before: CrashRecord | None,
        record: CrashRecord | None,
        signs: StopSigns,
        now: float,
    ) -> bool:
        """Whether to wait for more evidence before a new verdict on an end is recorded."""
        if record in (None, before) or signs.was_stopped(container, 0.0):
            return False
        # The details of the container may lag behind the list, and still say that it runs. And the
        # engine's past events may yet show a stop.
        if container.is_running or signs.awaits_past_events:
            return True
        return signs.is_podman and self._is_before(container.run.ended_at + PODMAN_DELAY, now)

    def _is_before(self, deadline: float, now: float) -> bool:
        """Whether a deadline lies ahead. If so, `detect` is due again then."""
        if now < deadline:
            self.next_change_at = min(self.next_change_at, deadline)
        return now < deadline


def _without_docker(
    container: Container, before: CrashRecord | None, *, is_stopping: bool
) -> CrashRecord:
    """Return the verdict on a container that Docker listed as running before it went away."""
    if before is not None and before.verdict in ("over", "crashed", "looping"):
        return before
    return CrashRecord(container.run.began_at, "crashed" if is_stopping else "rebooted", _BY_ENGINE)


def _reason(container: Container, record: CrashRecord) -> str:
    run = container.run
    is_in_loop = record.verdict == "looping" or (run.status == "restarting" and run.restarts > 1)
    state = "is in a restart loop" if is_in_loop else "has ended"
    return f"the container {state} ({record.cause})" if record.cause else f"the container {state}"

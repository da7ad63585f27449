"""`OnceJob`: each turn of a job runs on one member.

The member that has the job's lease runs the turns, and leaves the time up to which all are dealt
with as the lease's mark. The next holder goes on from there.
"""

import math
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec

from serfd.hooks import Agent, Meta, Owners, Selection, StateFile, Struct

from .jobs import Job

CLOCK_CHECK: Final = 60.0
"""The longest time, in seconds, until a timer looks at the clock again."""
PUNCTUAL: Final = 2.0
"""Seconds by which a turn may be late even without `catch_up`."""
FETCH_TIME: Final = 0.1
"""Seconds in which this node's own vote arrives."""
SKEW_MAX: Final = 300
"""A mark that is more seconds in the future comes from a wrong clock."""
WITNESSES_MAX: Final = 32
"""Members of a job whose names are saved with its mark."""
UNSEEN_TIME: Final = 600.0
"""Seconds after a start from which a member of the saved mark that has not appeared is gone."""
COUNTED_MAX: Final = 1000
"""Missed turns that are counted at a time."""


class _Saved(Struct):
    """The mark on disk, for the case that all members restart."""

    version: Literal[1]
    schedule: str
    mark: Annotated[int, Meta(ge=0, lt=2**36)]
    witnesses: list[str]
    since: Annotated[int, Meta(ge=0, lt=2**36)] = 0


class OnceJob:
    """The lease of a job with `once`, and its timer."""

    def __init__(
        self,
        agent: Agent,
        name: str,
        job: Job,
        *,
        file: Path,
        now: Callable[[], float],
        begin: Callable[[float], None],
        missed: Callable[[list[float], str], None],
    ) -> None:
        """`begin(turn)` runs a turn, and `missed(turns, why)` reports those that are not run."""
        self._agent, self._name, self._job, self._file = agent, name, job, file
        self._now, self._begin, self._missed = now, begin, missed
        self._schedule = f"{job.every:.0f} {job.cron} {job.timezone}"
        self._running_since: float | None = None
        self._asked_at = -math.inf
        """When the voters were last asked whether a turn may begin."""
        self._was_held = False
        self._seen_mark = 0
        self._saved_turn = 0.0
        """The first turn after the mark on disk."""
        self._old_witnesses: set[str] | None = None
        """The members that may have gone on with the job after this one saved its mark."""
        self._unseen: set[str] = set()
        """Those of them that this node has not listed since."""
        self._served_at = now()
        """Until when some member could run the job."""
        self._cancel: Callable[[], None] = lambda: None
        self._members = agent.watch(Selection(tags=job.tags), trusted=False)
        """Those that have failed or left too."""
        self.file = StateFile(
            file, self._saved, agent.in_thread, agent.reactor, encode=msgspec.json.encode
        )
        self.owners = Owners(agent, tags=job.tags, quorum=job.quorum, allowance=0)
        self._lease = self.owners.lease(name, self._lease_changed)
        if job.runs_by_itself:
            self._raise_mark(*self._read())
            self._wake_in(0)

    def set_running(self, *, is_running: bool) -> None:
        """Note that a run has begun or ended. The job does not move during a run."""
        self._running_since = self._agent.reactor.seconds() if is_running else None
        self._lease.use(self, is_running=is_running)
        self._wake_in(0)

    def _may_act(self) -> bool:
        """A node that has lost the only peer it lists may know of others from before a restart."""
        agent = self._agent
        if agent.trust and agent.uptime > UNSEEN_TIME:
            self._unseen.clear()
        self._unseen = {name for name in self._unseen if agent.member(name) is None}
        return bool(agent.trust) or (agent.is_survivor and not self._unseen)

    def _lease_changed(self) -> None:
        lease = self._lease
        is_unknown = not lease.mark or None in lease.witnesses.values()
        if self._job.runs_by_itself and lease.is_held and not self._was_held and is_unknown:
            self._dealt_with(self._now())
        self._was_held = lease.is_held
        self._wake_in(0)

    def _wake_in(self, delay: float) -> None:
        self._cancel()
        if self._job.runs_by_itself:
            self._cancel = self._agent.later(min(delay, CLOCK_CHECK), self._check_turns)

    def _check_turns(self) -> None:
        job, lease, now = self._job, self._lease, self._now()
        self._raise_mark(0)
        oldest = now - max(job.catch_up, PUNCTUAL)
        self._report_unserved(now, oldest)
        turn = job.next_time(lease.mark or now)
        if not lease.is_held:
            # This member may be the only one that returns, and must then know what was missed.
            lease.fetch_mark()
            self._agent.later(FETCH_TIME, self._save_mark)
            self._wake_in(job.next_time(now) - now + PUNCTUAL + FETCH_TIME)
        elif turn > now:
            self._raise_mark(now)
            self._wake_in(turn - now)
        elif self._running_since is not None:
            # A run that only began late delays the next turn; one that is too long costs it.
            if self._agent.reactor.seconds() - self._running_since >= job.next_time(turn) - turn:
                self._skip(turn, now, "it is still running")
            self._wake_in(1)
        elif not (self._may_act() and self._is_confirmed()):
            self._wake_in(1)
        elif turn < oldest:
            self._skip(turn, oldest, "catch_up has passed")
            self._wake_in(0)
        elif turn < (known := self._known_since(now)):
            self._skip(turn, known, "a member that is away may have run it")
            self._wake_in(0)
        else:
            self._asked_at = -math.inf
            self._dealt_with(turn)
            self._begin(turn)
            self._wake_in(0)

    def _report_unserved(self, now: float, oldest: float) -> None:
        """Report the turns that expire while, for all that this node knows, nobody can run them."""
        if (self._may_act() and self.owners.owner(self._name) is not None) or now < self._served_at:
            self._served_at = now
        elif (turn := self._job.next_time(max(self._served_at, self._lease.mark))) < oldest:
            self._skip(turn, oldest, self._agent.trust.reason or "too few of its members are alive")

    def _is_confirmed(self) -> bool:
        """Whether others have just answered: a holder that is cut off leaves the turn to them."""
        if (now := self._agent.reactor.seconds()) > self._asked_at + PUNCTUAL:
            self._asked_at = now
        return self._lease.is_confirmed(self._asked_at)

    def _known_since(self, now: float) -> float:
        """Return the time from which every turn that has begun is in the mark."""
        witnesses, old = self._lease.witnesses, self._old_witnesses
        if old is not None and old.union(self._members.by_name) <= witnesses.keys():
            return -math.inf
        return now - max(uptime or 0.0 for uptime in witnesses.values())

    def _skip(self, first: float, until: float, why: str) -> None:
        self._dealt_with(until)
        self._report(first, until, why)

    def _report(self, first: float, until: float, why: str) -> None:
        turns = [first]
        while len(turns) < COUNTED_MAX and (turn := self._job.next_time(turns[-1])) <= until:
            turns.append(turn)
        self._missed(turns, why)

    def _dealt_with(self, until: float) -> None:
        self._raise_mark(until, int(until))
        self._agent.later(0, self._save_mark)

    def _raise_mark(self, mark: float, since: int = 0) -> None:
        lease = self._lease
        lease.raise_mark(int(mark), limit=int(self._now()) + SKEW_MAX, since=since)
        seen, self._seen_mark = self._seen_mark, lease.mark
        if 0 < seen < lease.mark_since and (turn := self._job.next_time(seen)) <= lease.mark_since:
            self._report(turn, lease.mark_since, "a member that knew no earlier turn took over")

    def _save_mark(self) -> None:
        lease = self._lease
        if not lease.mark or (turn := self._job.next_time(lease.mark)) == self._saved_turn:
            return
        self._saved_turn = turn
        _ = self.file.save()

    def _saved(self) -> _Saved:
        members, lease = self._members.by_name, self._lease
        witnesses = sorted({*members, *self._unseen}) if len(members) <= WITNESSES_MAX else []
        return _Saved(1, self._schedule, lease.mark, witnesses, lease.mark_since)

    def _read(self) -> tuple[int, int]:
        try:
            saved = msgspec.json.decode(self._file.read_bytes(), type=_Saved)
        except FileNotFoundError:
            return 0, 0
        except (OSError, UnicodeDecodeError, msgspec.MsgspecError) as error:
            self._agent.logger.warning("Ignoring %s: %s", self._file, error)
            return 0, 0
        if saved.schedule != self._schedule:
            return 0, 0
        self._unseen = set(saved.witnesses)
        self._old_witnesses = set(saved.witnesses) or None
        self._saved_turn = self._job.next_time(saved.mark)
        return saved.mark, saved.since

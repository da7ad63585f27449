"""`OnceJob`: each occurrence of a job runs on one member, or is logged as missed.

The member that holds the job's lease runs the occurrences, and leaves the time up to which all are
dealt with as the lease's watermark. The next holder goes on from there.
"""

import math
from collections.abc import Callable
from itertools import islice
from pathlib import Path
from typing import Annotated, Final, Literal, Protocol

import msgspec

from serfd.hooks import Agent, Meta, Owners, Selection, StateFile, Struct, Timer
from serfd.hooks._bundled import has_lost_mark, may_act, situation_of

from ..jobs import Job
from ..timing import CLOCK_CHECK, PUNCTUAL, SKEW_MAX, UNHEARD_MAX, UNSEEN_TIME
from .older_releases import OldHolder

SAVED_MEMBERS_MAX: Final = 32
"""The names of the members that may run a job are saved to disk if there are at most this many."""
COUNTED_MAX: Final = 1000
"""The most missed runs of a scheduled job that are counted and logged at a time."""


class _Saved(Struct):
    """A job's file: the time up to which its runs are dealt with, in case all members restart."""

    version: Literal[1]
    schedule: str
    mark: Annotated[int, Meta(ge=0, lt=2**36)]
    members: list[str] = msgspec.field(name="witnesses")
    since: Annotated[int, Meta(ge=0, lt=2**36)] = 0


class _Missed(Protocol):
    def __call__(self, times: list[float], why: str, *, is_sure: bool = True) -> None: ...


class OnceJob:
    """Schedules a job with `once`, and runs it only while this member holds the job's lease."""

    def __init__(
        self,
        agent: Agent,
        name: str,
        job: Job,
        *,
        file: Path,
        now: Callable[[], float],
        begin: Callable[[float], None],
        missed: _Missed,
        pid_file: str = "",
    ) -> None:
        """Join the election for the job's lease, and start its timer.

        `begin(time)` starts the run that is due at `time`. `missed(times, why)` reports runs that
        were due and did not take place.
        """
        self._agent, self._name, self._job = agent, name, job
        self._now, self._begin, self._missed = now, begin, missed
        self._pid_file = pid_file
        self._schedule = f"{job.every:.0f} {job.cron} {job.timezone}"
        self._running_since: float | None = None
        """When the current run began, on the reactor's clock."""
        self._asked_at = -math.inf
        """When this member last asked the lease's voters whether a scheduled run may begin."""
        self._unheard_since = math.inf
        """The reactor time since which this member has waited for the voters to confirm a run."""
        self._held_since: float | None = None
        """The reactor time at which this member took the lease; None while it does not hold it."""
        self._is_unfit = agent.tags.get(f"unfit-{name}") == "1"
        """Whether this member leaves the job to others because it gets no votes. This is announced
        in a tag, so with a tags file it outlasts a crash."""
        self._seen_mark = 0
        self._saved_next = 0.0
        """When the first run that the job's file does not yet cover is due, in seconds since
        1970."""
        self._saved_members: set[str] | None = None
        """The members named in the job's file, which may have run the job since that file was
        saved."""
        self._unseen: set[str] = set()
        """The members named in the job's file that this node has not seen since it started."""
        self._served_at = now()
        """The last time at which some member was able to run the job, in seconds since 1970."""
        self._unsure_until = -math.inf
        """Until when, in seconds since 1970, another member may have run the job unheard by this
        one."""
        self._timer = Timer.in_plugin(agent, self._check)
        self._members = agent.watch(Selection(tags=job.tags), trusted=False)
        """The members that match the job's tags, including those that have failed or left."""
        self.file = StateFile(
            file, self._saved, agent.in_thread, agent.reactor, encode=msgspec.json.encode
        )
        self.owners = Owners(
            agent, tags=job.tags, quorum=job.quorum, allowance=0, witnesses=job.witnesses,
            alone_after=job.alone_after,
        )  # fmt: skip
        self._lease = self.owners.lease(name, lambda: self._wake_in(0))
        # n1 begins an occurrence, its disk is full, and all members lose power. Only the files of
        # the others keep the occurrence from running again.
        self._lease.mark_heard = lambda: self._wake_in(0)
        self._old_holder = OldHolder(
            agent, name, self._lease,
            date_of=self._date_of, raise_mark=self._raise_mark, skip_up_to=self._skip_up_to,
        )  # fmt: skip
        if job.runs_by_itself:
            self._raise_mark(*self._read())
            self._wake_in(0)

    def set_running(self, *, is_running: bool) -> None:
        """Note that a run has begun or ended. The job does not move during a run."""
        self._running_since = self._agent.reactor.seconds() if is_running else None
        self._lease.use(self, is_running=is_running)
        self._wake_in(0)

    def _wake_in(self, delay: float) -> None:
        if self._job.runs_by_itself:
            self._timer.set(min(delay, CLOCK_CHECK))

    def _check(self) -> None:
        now = self._now()
        self._raise_mark(0)  # discards a watermark from before the clock was set back
        if not self._lease.is_held:
            self._held_since = None
        elif self._held_since is None:
            self._held_since = self._agent.reactor.seconds()
        self._old_holder.review(now)
        if self._lease.is_held and not self._lease.mark:
            # Nobody has left a watermark: begin where this member saw the job without a holder.
            began = min(now, max(self._served_at, self._date_of(self._lease.voting_since, now)))
            self._raise_mark(began, int(began))
        self._review_fitness()
        self._report_unserved(now)
        if self._lease.is_held:
            self._wake_in(self._serve(now))
        else:
            # This member may be the only one that returns, and must then know what was missed.
            left = self._job.next_time(now - PUNCTUAL) + PUNCTUAL - now
            self._timer.set_at(self._agent.reactor.seconds() + min(left, CLOCK_CHECK))
        self._save_mark()

    def _serve(self, now: float) -> float:
        """As the lease's holder, start or skip the next run if it is due.

        Returns the seconds until this should be called again.
        """
        job, lease = self._job, self._lease
        due = job.next_time(lease.mark or now)
        if due > now:
            self._raise_mark(now)
            return due - now
        if (seconds := self._running_for()) is not None:
            # A run that only began late delays the next occurrence; one that is too long costs it.
            if seconds >= job.next_time(due) - due:
                self._skip(due, now, "it is still running")
            return 1.0
        if not (self._may_act() and self._is_confirmed()):
            return 1.0
        if due < (oldest := self._oldest(now)):
            self._skip(due, oldest, "catch_up has passed")
        elif due < (known := self._known_since(now)):
            self._skip(due, known, "a member that is away may have run it")
        elif has_lost_mark(lease) and due < (taken := self._taken_at(now)):
            # n1 runs the job of 3:00. n2 takes over with a clock that is ahead, and its watermark
            # replaces n1's. n3 was cut off at 3:00, takes over, and discards that watermark.
            self._skip(due, taken, "a wrong clock has erased whether another member has run it")
        elif lease.is_announced_by_another(int(due)):
            self._skip(due, due, "another holder was about to run it, and may have")
        elif lease.announced != int(due):
            # n1 gets its votes, is cut off, and begins. Its watermark never reaches n2.
            self._asked_at = self._agent.reactor.seconds()
            lease.announce(int(due))
        else:
            self._asked_at = -math.inf
            self._raise_mark(due, int(due))
            self._begin(due)
        return 0.0

    def _running_for(self) -> float | None:
        """Return for how many seconds the job has been running on this member; None if it is not.

        A program that was started before a restart or reload counts too.
        """
        if self._running_since is not None:
            return float(self._agent.reactor.seconds()) - self._running_since
        seconds = self._agent.running_for(self._pid_file) if self._pid_file else None
        # Such a program has no timer any more: only an attempt to run the job ends it when overdue.
        return seconds if seconds is not None and seconds <= self._job.timeout else None

    def _report_unserved(self, now: float) -> None:
        """Report as missed the scheduled runs that expire while no member can run them."""
        lease = self._lease
        is_voter = lease.voting_since < math.inf
        has_owner = lease.holder if is_voter else self.owners.owner(self._name) is not None
        is_unheard = lease.is_held and self._is_unfit
        if self._is_unfit:
            why = "no other member answers over UDP, though one may have run it"
        else:
            why = "no member holds its lease"
        is_served = has_owner and self._may_act() and not is_unheard
        if is_served or now < self._served_at:  # or the clock was set back
            self._served_at = now
            return
        if is_voter and self._may_run_unheard():
            self._unsure_until = now
        due, oldest = self._job.next_time(max(self._served_at, lease.mark)), self._oldest(now)
        if due < oldest:
            self._skip(due, oldest, self._agent.trust.reason or why)

    def _may_run_unheard(self) -> bool:
        """Whether another member may be running the job, being alive but not answering."""
        lease, view = self._lease, self._lease.view
        living = [name for name in view.voters if name not in view.failed]
        silent = set(view.order) - {self._agent.name, *lease.uptimes}
        return len(living) >= lease.terms.quorum and any(it not in view.unfit for it in silent)

    def _review_fitness(self) -> None:
        """Declare this member unfit for the job while it gets no votes, and fit when it does.

        Without a quorum no lease expires, so such a holder must step aside by itself. For example,
        n1 holds, and a firewall drops the UDP that is sent to it. Over TCP it stays alive for all.
        """
        agent, lease = self._agent, self._lease
        if not lease.is_held and (not self._is_unfit or lease.uptimes.keys() - {agent.name}):
            self._unheard_since = math.inf
        is_unfit = agent.reactor.seconds() >= self._unheard_since + UNHEARD_MAX
        if is_unfit is not self._is_unfit:
            self._is_unfit = is_unfit
            self.owners.set_fit(self._name, is_fit=not is_unfit)
            if is_unfit:
                agent.logger.warning(
                    "Job %r gets no votes over UDP; leaving it to another member", self._name
                )

    def _may_act(self) -> bool:
        """Whether this member knows enough of the cluster to run the job."""
        agent = self._agent
        if agent.trust and agent.uptime > UNSEEN_TIME:
            self._unseen.clear()
        self._unseen = {name for name in self._unseen if agent.member(name) is None}
        return may_act.may_run_once(
            situation_of(agent), has_unseen=bool(self._unseen), acts_alone=self.owners.acts_alone
        )

    def _is_confirmed(self) -> bool:
        """Whether the voters have just confirmed the lease; if they have not, ask them.

        A holder that is cut off gets no confirmation, and so leaves the occurrence to the others.
        """
        if (now := self._agent.reactor.seconds()) > self._asked_at + PUNCTUAL:
            self._asked_at = now
            self._lease.withdraw_announcement()  # the voters may hear a holder that hears nothing
        is_confirmed = self._lease.is_confirmed(self._asked_at)
        self._unheard_since = math.inf if is_confirmed else min(self._unheard_since, now)
        return is_confirmed

    def _known_since(self, now: float) -> float:
        """Return the time, in seconds since 1970, after which every run of the job is known.

        An earlier run may have been started by a member that is away now.
        """
        uptimes, old = self._lease.uptimes, self._saved_members
        if old is not None and old.union(self._members.by_name) <= uptimes.keys():
            return -math.inf
        return now - max(uptime or 0.0 for uptime in uptimes.values())

    def _taken_at(self, now: float) -> float:
        """Return when this member, which holds the lease, took it; in seconds since 1970."""
        assert self._held_since is not None
        return self._date_of(self._held_since, now)

    def _oldest(self, now: float) -> float:
        return now - max(self._job.catch_up, PUNCTUAL)

    def _date_of(self, at: float, now: float) -> float:
        """Convert the reactor time `at` to seconds since 1970; `now` is the wall clock's time."""
        return now - max(0.0, float(self._agent.reactor.seconds()) - at)

    def _skip_up_to(self, until: float, why: str) -> None:
        if self._lease.mark and (due := self._job.next_time(self._lease.mark)) <= until:
            self._skip(due, until, why)

    def _skip(self, first: float, until: float, why: str) -> None:
        self._raise_mark(until, int(until))
        self._report(first, until, why)

    def _report(self, first: float, until: float, why: str) -> None:
        times, rest = list(islice(self._job.occurrences(first, until), COUNTED_MAX + 1)), ""
        if len(times) > COUNTED_MAX:
            del times[-1]
            rest = "; later ones are missed too, and are not counted"
        sure = [time for time in times if time > self._unsure_until]
        if unsure := times[: len(times) - len(sure)]:
            doubt = "a member that did not answer may have run it"
            self._missed(unsure, doubt if sure else doubt + rest, is_sure=False)
        if sure:
            self._missed(sure, why + rest)

    def _raise_mark(self, mark: float, since: int = 0) -> None:
        lease = self._lease
        lease.raise_mark(int(mark), limit=int(self._now()) + SKEW_MAX, since=since)
        seen, self._seen_mark = self._seen_mark, lease.mark
        if 0 < seen < lease.mark_since and (due := self._job.next_time(seen)) <= lease.mark_since:
            self._report(due, lease.mark_since, "a member that knew no earlier run took over")

    def _save_mark(self) -> None:
        if self._lease.mark and (due := self._job.next_time(self._lease.mark)) != self._saved_next:
            self._saved_next = due
            self.file.save_soon()

    def _saved(self) -> _Saved:
        members, lease = self._members.by_name, self._lease
        names = sorted({*members, *self._unseen}) if len(members) <= SAVED_MEMBERS_MAX else []
        return _Saved(1, self._schedule, lease.mark, names, lease.mark_since)

    def _read(self) -> tuple[int, int]:
        saved = self.file.read(_Saved)
        if saved is None or saved.schedule != self._schedule:
            return 0, 0
        self._unseen = set(saved.members)
        self._saved_members = set(saved.members) or None
        self._saved_next = self._job.next_time(saved.mark)
        return saved.mark, saved.since

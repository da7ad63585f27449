"""`JobSchedule`: makes a run of each occurrence of a job, and reports those that are missed.

A job with `once` runs only on the member that holds its lease, so its `OnceJob` has the timer and
calls `begin`. `JobOutcomes` stores each job's problem and its next occurrence on this member, by
which a restart finds the missed ones.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import UTC, datetime
from functools import partial
from hashlib import sha256
from itertools import islice
from typing import Any

from serfd.hooks import Agent, StateFile
from serfd.hooks._bundled import boot_id_of

from ..dispatcher import Dispatcher
from ..jobs import Job, job_file
from ..outcomes import JobOutcomes
from ..run import Run, Runs
from ..timing import CLOCK_CHECK
from .once import COUNTED_MAX, OnceJob
from .successes import Successes


@dataclass(eq=False, repr=False)
class JobSchedule:
    """The timers of the jobs with `every` or `cron`, and the leases of those with `once`."""

    agent: Agent
    jobs: Mapping[str, Job]
    _: KW_ONLY
    runs: Runs
    outcomes: JobOutcomes
    dispatcher: Dispatcher
    keep: Callable[[StateFile], None]
    """Gets each file that the schedule stores."""

    def __post_init__(self) -> None:
        """Join the elections of the jobs with `once`."""
        self.once: dict[str, OnceJob] = {}
        """The jobs with `once`, by name."""
        self.dispatcher.on_job_changed = self._job_changed
        for name, job in self.jobs.items():
            if job.once:
                self.once[name] = OnceJob(
                    self.agent,
                    name,
                    job,
                    begin=partial(self.begin, name),
                    missed=partial(self._missed, name),
                )
                self.keep(self.once[name].file)
        if self.once:
            # It registers its own callbacks, so no reference is kept.
            Successes(self.agent, self.jobs, self.once, self.outcomes)

    def start(self) -> None:
        """Start the timers of the jobs without `once`."""
        for name, job in self.jobs.items():
            if job.runs_at_boot:
                self.agent.later(0, self._run_after_boot, name)
            if job.once or job.runs_at_boot or not job.runs_by_itself:
                # 0 means that this member has no timer of its own for the job.
                self.outcomes.expect(name, 0.0)
            else:
                self._report_missed_while_stopped(name, job)
                self._plan(name, job, job.next_time(self.agent.wall_clock()))

    def begin(self, name: str, at: float) -> None:
        """Begin the run of a job that is due at the time `at`, in seconds since 1970."""
        job = self.jobs[name]

        def ended(outcome: Mapping[str, Any]) -> None:
            if "error" in outcome:
                self._log_missed(name, [at], outcome["error"])
            # If a deploy has not run, `Deploys` reports the problem.
            why = outcome.get("error") or outcome.get("skipped")
            if why and not job.drain:
                self.outcomes.missed(name, at, why)

        # All members give the same id to the same occurrence, so `at_once` works for timers too.
        identity = sha256(f"{name} at {at:.0f}".encode()).hexdigest()[:16]
        if job.once or job.selects(self.agent.me):
            run = Run(identity, name, job, {}, ended, date=at)
            self.runs.add(run)
            self.dispatcher.begin(run)
        else:
            # The job's `tags` exclude this member, so a problem with an earlier run ends.
            self.outcomes.resolve(name, "is no longer for this node")

    def _plan(self, name: str, job: Job, at: float, last: float | None = None) -> None:
        """Schedule a job for the time `at`, in seconds since 1970, and for its later runs.

        The clock may be set meanwhile. If it is set forward, one run makes up for all that were
        skipped. If it is set back, the job follows it, but does not repeat its `last` occurrence:
        a backup that began at 3:30 does not begin again because the clock is corrected to 3:29.
        """
        now = self.agent.wall_clock()
        if at <= now:
            self.begin(name, at)
            last = at
        at = job.next_time(now)
        if at == last:
            at = job.next_time(at)
        self.outcomes.expect(name, at if job.selects(self.agent.me) else 0.0)
        # Timers do not follow the wall clock, so look at it at least every `CLOCK_CHECK` seconds.
        self.agent.later(min(at - now, CLOCK_CHECK), self._plan, name, job, at, last)

    async def _run_after_boot(self, name: str) -> None:
        """Run an `@reboot` job, unless its file shows that it has run since the machine booted."""
        agent = self.agent
        boot_id = boot_id_of(agent)
        if not boot_id:
            raise OSError(f"job {name!r} cannot run at the boot: a sandbox hides the boot's id")
        boot = f"{boot_id}\n".encode()
        path = job_file(agent, name, "boot")
        if not path.exists() or path.read_bytes() != boot:
            file = StateFile(path, lambda: boot, agent.in_thread, agent.reactor, encode=bytes)
            self.keep(file)
            # If the disk is full or hangs, the job runs all the same, and the file follows later.
            await file.save_in_time()
            self.begin(name, self.agent.wall_clock())

    def _job_changed(self, name: str) -> None:
        if name in self.once:
            # The lease must stay on this member while a run is under way.
            self.once[name].set_running(is_running=name in self.runs.begun)

    def _report_missed_while_stopped(self, name: str, job: Job) -> None:
        """Report the occurrences of a job without `once` that were due before this start."""
        due = self.outcomes[name].due
        now = self.agent.wall_clock()
        # If `due` is no occurrence of the job any more, its schedule has changed: nothing is
        # missed.
        if 0 < due <= now and job.next_time(due - 1) == due:
            times = list(islice(job.occurrences(due, now), COUNTED_MAX))
            self._missed(name, times, "serfd or the plugin was not running")

    def _missed(self, name: str, times: Sequence[float], why: str, *, is_sure: bool = True) -> None:
        self._log_missed(name, times, why, is_sure=is_sure)
        self.outcomes.missed(name, times[-1], why, is_sure=is_sure)

    def _log_missed(
        self, name: str, times: Sequence[float], why: str, *, is_sure: bool = True
    ) -> None:
        first, last = (f"{datetime.fromtimestamp(times[at], UTC):%FT%TZ}" for at in (0, -1))
        which = f"occurrence of {first}" if first == last else f"occurrences from {first} to {last}"
        verb = "has" if is_sure else "may have"
        self.agent.logger.warning("Job %r %s missed its %s: %s", name, verb, which, why)
        self.agent.metrics.count("missed", len(times))

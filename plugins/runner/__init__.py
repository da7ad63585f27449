"""Run jobs from the configuration when a signed request, an event or a timer asks for it.

    [plugins.runner]
    secret = "..."

    [plugins.runner.jobs.deploy]
    command = ["/usr/local/bin/deploy", "{version}"]
    arguments = { version = "[0-9.]+" }
    at_once = 2

`serfctl run deploy version=1.2` then runs it on all members, two at a time. A request is a query or
a user event named `run`, or an HTTP request; whatever brings it, it names a job and its arguments,
and nothing else from the network gets into a command.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from hashlib import sha256
from itertools import islice
from logging import ERROR, INFO
from pathlib import Path
from secrets import token_hex
from typing import Annotated, Any, Final

import msgspec
from msgspec import structs
from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from serfd.hooks import (
    Agent,
    CommandError,
    ConfigError,
    HttpAnswer,
    HttpRequest,
    Member,
    Meta,
    Needs,
    ProcessResult,
    Query,
    Selection,
    StateFile,
    Status,
    Struct,
    Timer,
    UserEvent,
    hookimpl,
    permission_hint,
    problem,
)

from .deploys.ledger import Ledger
from .deploys.rolling import Deploys
from .deploys.showing import shown
from .history import OUTPUT_MAX, KeptRuns, Record
from .jobs import Job
from .lost_runs import LOST, LostRun
from .messages import (
    DONE,
    PROGRESS,
    RUN,
    Answer,
    Done,
    Gate,
    NotHere,
    Progress,
    Refused,
    Report,
    Start,
    unknown_keys,
)
from .outcomes import Outcomes
from .scheduled.once import CLOCK_CHECK, COUNTED_MAX, OnceJob
from .scheduled.successes import Successes
from .slots import Slots
from .view_wait import VIEW_WAIT, ViewWait

ANSWER_MAX: Final = 800
"""The most bytes of an answer to a query, so that it fits into a packet with its envelope."""
BEFORE_DEADLINE: Final = 1.0
"""Seconds before the end of a query at which a job that is still running is reported as such."""
BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
LOG_PAUSE: Final = 10.0
"""Seconds after a refused request is logged during which further refusals are only counted."""

_RESULT = re.compile(r"/v1/[^/]+/runs/([0-9a-f]{16})")
_REQUESTS = re.compile(r"/v1/[^/]+/run")


class Plugin:
    """Runs the configured jobs on request or on schedule, one run of each job at a time."""

    class Settings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
        """The table [plugins.runner]."""

        secret: Annotated[str, Meta(min_length=16)] | None = None
        """The key that signs requests, the same on all members; at least 16 characters."""

        jobs: Mapping[str, Job] = {}
        """The jobs by name, each a table."""

        def __post_init__(self) -> None:
            """Check what concerns several keys."""
            for name, job in self.jobs.items():
                if not (self.secret or job.unsigned or job.runs_by_itself):
                    raise ValueError(f"nobody can start the job {name!r}: set secret, or unsigned")

    def __init__(
        self,
        agent: Agent,
        settings: Settings,
        run: Callable[..., Deferred[ProcessResult]] | None = None,
        now: Callable[[], float] | None = None,
    ) -> None:
        """Set up the plugin; tests may pass replacements for `agent.run` and the wall clock.

        `run` starts a job's program, and `now` returns the seconds since 1970.
        """
        self._agent = agent
        self._settings = settings
        self._run = run
        self._now = now or agent.wall_clock
        self._signing_clock = now or (lambda: datetime.now(UTC).timestamp())
        self._slots = Slots(agent)
        self._once: dict[str, OnceJob] = {}
        self._selections = {name: Selection(tags=job.tags) for name, job in settings.jobs.items()}
        self._running: dict[str, str] = {}
        """By job name, the id of the run that is in progress or waiting for this member's turn."""
        self._held: dict[Answer, tuple[str, str]] = {}
        """The accepted requests that wait for the disk, a trusted view or a lease before their run
        begins: by the function that answers each, the run's id and the job's name."""
        self._awaited: dict[str, Timer] = {}
        """By the name of a job with `once`, the timer of the request that waits until this member
        gets the job's lease."""
        self._refused = 0
        """How many requests have been refused since the last log line about refusals."""
        self._files: list[StateFile] = []
        self._deploys: Deploys | None = None
        """Carries out rolling deploys; None unless some job has the setting `drain`."""
        self._ledger: Ledger | None = None
        self._view_wait: ViewWait
        self._gate: Gate
        self._runs: KeptRuns
        self._outcomes: Outcomes

    @staticmethod
    @hookimpl
    def needed_permissions(needs: Needs, settings: Settings) -> None:
        """Declare that the plugin needs permission to run each job's command."""
        for name, job in settings.jobs.items():
            needs.run(job.words, f"runs the job {name!r}", arguments=job.arguments)

    @hookimpl
    def start(self) -> None:
        """Read the state from before a restart, and start the timers of scheduled jobs."""
        directory = self._agent.state_dir
        try:
            self._gate = Gate(
                self._settings.secret or "",
                directory / "requests.json",
                self._signing_clock,
                in_thread=self._agent.in_thread,
                clock=self._agent.reactor,
            )
        except OSError as error:
            raise ConfigError(str(error)) from None
        self._keep(self._gate.file)
        self._runs = KeptRuns(self._agent, directory / "runs")
        self._view_wait = ViewWait(self._agent)
        jobs = self._settings.jobs
        self._outcomes = Outcomes(self._agent, jobs, directory)
        self._keep(self._outcomes.file)
        if any(job.drain for job in jobs.values()):
            self._ledger = Ledger(self._agent, jobs, directory, self._now)
            self._keep(self._ledger.file)
            self._deploys = Deploys(
                self._agent, jobs, slots=self._slots, gate=self._gate, outcomes=self._outcomes,
                ledger=self._ledger, carry_out=self._carry_out, is_running=self._has_program,
            )  # fmt: skip
        for name, job in jobs.items():
            # serfd reads a pid file only once, and without a thread: now, not when the job is due.
            self._has_program(name)
            if self._outcomes[name].running:
                LostRun(
                    self._agent, name, self._outcomes, self._runs,
                    is_running=partial(self._has_program, name),
                    ended=partial(self._note_late_end, name),
                )  # fmt: skip
            if job.once:
                self._once[name] = OnceJob(
                    self._agent, name, job, file=self._file(name, "json"), now=self._now,
                    begin=partial(self._begin_occurrence, name), missed=partial(self._missed, name),
                    pid_file=str(self._file(name, "pid")),
                )  # fmt: skip
                self._keep(self._once[name].file)
                self._once[name].owners.on_change(partial(self._owner_changed, name))
            elif job.runs_at_boot:
                self._agent.later(0, self._run_after_boot, name)
            elif job.runs_by_itself:
                self._report_missed_while_stopped(name, job)
                self._plan(name, job, job.next_time(self._now()))
            if job.once or job.runs_at_boot or not job.runs_by_itself:
                self._outcomes.expect(name, 0.0)
        if self._once:
            Successes(self._agent, jobs, self._once, self._outcomes, self._now)

    @hookimpl
    def user_event(self, event: UserEvent) -> None:
        """Run the job that a user event asks for, or note another member's progress in a run."""
        if event.name == RUN:
            self._asked(event.payload, f"event {event.ltime}", "", lambda outcome: None)
        elif event.name == DONE:
            try:
                done = self._open_report(event.payload, Done)
            except Refused as error:
                self._log_refusal("report", error)
            else:
                self._slots.reported(done.id, done.node, ok=done.ok)
                if self._deploys is not None:
                    self._deploys.heard(done)
        elif event.name == PROGRESS and self._deploys is not None:
            with suppress(Refused):  # the `DONE` of the same member is logged
                progress = self._open_report(event.payload, Progress)
                self._deploys.heard(progress)
                if progress.state == "working":
                    self._slots.began(progress.id, progress.node)

    def _open_report(self, payload: bytes, kind: type[Report]) -> Report:
        """Decode another member's report, and name its unknown keys in `status`. Raises Refused."""
        report = self._gate.open_report(payload, kind)
        if report.node and (keys := unknown_keys(payload, report)):
            self._agent.report_unknown_keys(report.node, keys)
        return report

    @hookimpl
    def query(self, query: Query) -> None:
        """Run a job that a query asks for; the answer follows when the job has ended."""
        if query.name != RUN:
            return
        is_answered = False
        # Unlike the plugin's own timers, this one outlasts a reload, as the job's program does.
        overdue = Timer(self._agent.reactor, lambda: answer({"id": identity, "running": True}))

        def answer(outcome: Mapping[str, Any]) -> None:
            nonlocal is_answered
            if not is_answered:
                is_answered = True
                overdue.cancel()
                sent = self._agent.respond(query, _short(outcome))
                self._watch(sent, "Failed to answer a request to run a job")

        occasion = f"query {query.ltime} {query.id}"
        identity = self._asked(query.payload, occasion, query.source, answer)
        left = query.deadline - self._agent.reactor.seconds() - BEFORE_DEADLINE
        if identity and not is_answered:
            overdue.set(max(0.0, left))

    @hookimpl
    def member_join(self, members: Sequence[Member]) -> None:
        """Ask the members that have joined or returned for their records of deploys."""
        if self._deploys is not None:
            self._deploys.joined(members)

    @hookimpl
    def member_failed(self, members: Sequence[Member]) -> None:
        """Count members that are gone as failed in current runs, so that nobody waits for them."""
        self._slots.gone(members)

    member_leave = member_reap = member_failed

    @hookimpl
    async def http_request(self, request: HttpRequest) -> HttpAnswer | None:
        """Pass an HTTP request to run a job on to all members, or return the result of a run."""
        if request.method == "POST" and _REQUESTS.fullmatch(request.path):
            return await self._pass_on(request.body, request.user)
        if request.method in ("GET", "HEAD") and (found := _RESULT.fullmatch(request.path)):
            return await self._result(found[1])
        return None

    @hookimpl
    async def stop(self) -> None:
        """Give up the requests and runs that wait, and finish writing the plugin's state files.

        Programs that have started are left running.
        """
        self._view_wait.close()
        if self._deploys is not None:
            self._deploys.stop()
        self._slots.stop()
        self._outcomes.close()
        try:
            for file in self._files:
                await file.stop()
        finally:  # not sooner, because a request may still run when its id has been written
            self._give_up_held()

    # Requests.

    def _give_up_held(self) -> None:
        """Tell the sender of each held request, and those who wait for this member, of the stop."""
        why = "the plugin is stopping"
        while self._held:
            answer, (identity, name) = self._held.popitem()
            self._agent.logger.warning("Job %r (%s) is not run: %s", name, identity, why)
            answer({"id": identity, "error": f"not run: {why}"})
            self._report(identity, self._settings.jobs[name], ok=False)

    def _asked(self, payload: bytes, occasion: str, author: str, answer: Answer) -> str:
        """Start the job that a request names; return the run's id, or "" if the request is refused.

        `occasion` is the same on all members, and different for each event and query. `author` is
        the member that has sent the request, if that is known.
        """
        try:
            start, job, is_signed = self._checked(payload)
            identity = start.id if is_signed and start.id else _digest(payload, start, occasion)
            if self._deploys is not None and job.drain:
                self._view_wait.call(partial(self._deploys.announce, identity, job))
            argv = job.argv(start.args)
            stored = self._gate.admit(start) if is_signed else succeed("")
        except NotHere as error:
            answer({"skipped": str(error)})
            return ""
        except Refused as error:
            self._refuse(error, answer)
            return ""

        def begin(error: str) -> None:
            deadline = self._agent.reactor.seconds() + VIEW_WAIT

            def go_on() -> None:
                if self._held.pop(answer, None) is None:  # the plugin has stopped
                    return
                if self._deploys is not None and job.drain:
                    self._deploys.open(identity, start.job, start.args, payload, author)
                self._begin_if_here(identity, start.job, argv, answer, deadline)

            if error:
                self._held.pop(answer, None)
                self._refuse(Refused(error), answer)
            elif job.drain or job.at_once:
                self._view_wait.call(go_on)
            else:
                go_on()

        self._held[answer] = identity, start.job
        self._watch(stored.addCallback(begin), f"Job {start.job!r}")
        return identity

    def _refuse(self, why: Refused, answer: Answer) -> None:
        self._log_refusal("request", why)
        answer({"error": f"refused: {why}"})

    def _begin_if_here(
        self, identity: str, name: str, argv: Sequence[str], answer: Answer, deadline: float
    ) -> None:
        """Run a requested job, unless its tags or its lease assign it to another member.

        If the job's lease is on its way to this member, wait for it until the reactor time
        `deadline`.
        """
        agent, once = self._agent, self._once.get(name)
        owner = once.owners.owner(name) if once else None
        if not self._selections[name](agent.me):
            if once is None:
                self._outcomes.resolve(name, "is no longer for this node")
            answer({"id": identity, "skipped": "this member's tags do not match"})
        elif once is None or name in self._running or once.owners.mine(name):
            self._begin(identity, name, argv, answer)
        elif owner is not None and owner.name != agent.name:
            answer({"id": identity, "skipped": f"{owner.name} runs it"})
        elif owner is not None and agent.reactor.seconds() < deadline and name not in self._awaited:

            def again() -> None:
                del self._awaited[name], self._held[answer]
                self._begin_if_here(identity, name, argv, answer, deadline)

            self._held[answer] = identity, name
            self._awaited[name] = Timer.in_plugin(agent, again)
            self._awaited[name].set_at(deadline)
        else:
            why = agent.trust.reason or "it has not been handed over to this member"
            agent.logger.warning("Job %r is not run here: %s", name, why)
            answer({"id": identity, "skipped": why})

    def _owner_changed(self, name: str) -> None:
        if name in self._awaited:
            self._awaited[name].set(0)

    def _checked(self, payload: bytes) -> tuple[Start, Job, bool]:
        """Decode and verify a request to run a job; return it, its job, and whether it is signed.

        Raises Refused.
        """
        start, is_signed = self._gate.open(payload, Start)
        job = self._settings.jobs.get(start.job)
        if not is_signed and not (job and job.unsigned):
            raise Refused("it is not signed")
        if job is None:
            raise NotHere(f"it has no job {start.job!r:.50}")
        if is_signed:
            self._gate.check(start)
        return start, job, is_signed

    async def _result(self, run: str) -> HttpAnswer:
        """Answer with a run's result on this node, and for a deploy with that on all members."""
        try:
            stored = await self._runs.read(run)
        except OSError as error:
            return problem(503, f"cannot read the run's record: {error.strerror or error}")
        deploy = self._ledger.get(run) if self._ledger else None
        unended = {self._outcomes[name].running for name in self._settings.jobs}
        own: dict[str, Any] = {"id": run}
        if stored is not None and deploy is None:
            return HttpAnswer(200, "application/json", stored)
        if stored is not None:
            with suppress(msgspec.MsgspecError):
                own = msgspec.json.decode(stored, type=dict[str, Any])
        elif run in {*self._running.values(), *unended} or (deploy and deploy.unfinished):
            own["running"] = True
        elif deploy is None:
            return problem(404, "this node has no such run, or no longer")
        return _json(200, own | ({"deploy": shown(deploy)} if deploy else {}))

    async def _pass_on(self, payload: bytes, user: str) -> HttpAnswer:
        """Send a request that came over HTTP to all members; `user` names the client, or is ""."""
        try:
            start, job, is_signed = self._checked(payload)
            job.argv(start.args)
        except Refused as error:
            self._log_refusal("request", error)
            return problem(403, f"refused: {error}")
        if not is_signed:  # a new id tells this request from the same one an hour later
            start = structs.replace(start, id=token_hex(8))
            payload = msgspec.json.encode(start)
        try:
            await self._agent.user_event(RUN, payload, coalesce=False)
        except CommandError as error:
            return problem(409, str(error))
        identity = start.id if is_signed and start.id else _digest(payload, start, "")
        if self._deploys is not None and job.drain:
            self._deploys.name_author(identity, f"{user or 'HTTP'} on {self._agent.name}")
        return _json(202, {"id": identity})

    def _log_refusal(self, what: str, why: Exception) -> None:
        """Log a refused message, at most one every `LOG_PAUSE` seconds."""
        self._agent.metrics.count("refused")
        self._refused += 1
        if self._refused == 1:
            self._agent.logger.warning("Refused a %s about a job: %s", what, why)
            self._agent.later(LOG_PAUSE, self._log_refused)

    def _log_refused(self) -> None:
        if self._refused > 1:
            self._agent.logger.warning("Further refused messages about jobs: %d", self._refused - 1)
        self._refused = 0

    def _watch(self, work: Deferred[None], what: str) -> None:
        """If `work` fails, log the error after the words `what`, and count a plugin failure."""

        def failed(failure: Failure) -> None:
            self._agent.logger.error("%s: %s", what, failure.value)
            self._agent.failed(f"{what}: {failure.value}")

        _ = work.addErrback(failed)

    # Timers.

    def _plan(self, name: str, job: Job, at: float, last: float | None = None) -> None:
        """Schedule a job for the time `at`, in seconds since 1970, and for its later runs.

        The clock may be set meanwhile. If it is set forward, one run makes up for all that were
        skipped. If it is set back, the job follows it, but does not repeat its `last` occurrence:
        a backup that began at 3:30 does not begin again because the clock is corrected to 3:29.
        """
        now = self._now()
        if at <= now:
            self._begin_occurrence(name, at)
            last = at
        at = job.next_time(now)
        if at == last:
            at = job.next_time(at)
        self._outcomes.expect(name, at if self._selections[name](self._agent.me) else 0.0)
        self._agent.later(min(at - now, CLOCK_CHECK), self._plan, name, job, at, last)

    def _report_missed_while_stopped(self, name: str, job: Job) -> None:
        """Report the occurrences of a job without `once` that were due before this start."""
        due, now = self._outcomes[name].due, self._now()
        if 0 < due <= now and job.next_time(due - 1) == due:  # or the schedule has changed
            times = list(islice(job.occurrences(due, now), COUNTED_MAX))
            self._missed(name, times, "serfd or the plugin was not running")

    async def _run_after_boot(self, name: str) -> None:
        agent, path, boot = self._agent, self._file(name, "boot"), BOOT_ID.read_bytes()
        if not path.exists() or path.read_bytes() != boot:
            file = StateFile(path, lambda: boot, agent.in_thread, agent.reactor, encode=bytes)
            self._keep(file)
            # If the disk is full or hangs, the job runs all the same, and the file follows later.
            await file.save_in_time()
            self._begin_occurrence(name, self._now())

    def _begin_occurrence(self, name: str, at: float) -> None:
        job = self._settings.jobs[name]

        def ended(outcome: Mapping[str, Any]) -> None:
            if "error" in outcome:
                self._log_missed(name, [at], outcome["error"])
            # `Deploys` has a problem of its own for a deploy that has not run.
            if not job.drain and (why := outcome.get("error") or outcome.get("skipped")):
                self._outcomes.missed(name, at, why)

        # All members give the same id to the same occurrence, so `at_once` works for timers too.
        identity = sha256(f"{name} at {at:.0f}".encode()).hexdigest()[:16]
        if name in self._once or self._selections[name](self._agent.me):
            self._begin(identity, name, job.argv({}), ended, at=at)
        else:
            self._outcomes.resolve(name, "is no longer for this node")

    def _missed(self, name: str, times: Sequence[float], why: str, *, is_sure: bool = True) -> None:
        self._log_missed(name, times, why, is_sure=is_sure)
        self._outcomes.missed(name, times[-1], why, is_sure=is_sure)

    def _log_missed(
        self, name: str, times: Sequence[float], why: str, *, is_sure: bool = True
    ) -> None:
        first, last = (f"{datetime.fromtimestamp(times[at], UTC):%FT%TZ}" for at in (0, -1))
        which = f"occurrence of {first}" if first == last else f"occurrences from {first} to {last}"
        verb = "has" if is_sure else "may have"
        self._agent.logger.warning("Job %r %s missed its %s: %s", name, verb, which, why)
        self._agent.metrics.count("missed", len(times))

    def _keep(self, file: StateFile) -> None:
        """List a state file's write errors as problems, and flush it when the plugin stops."""
        file.problem.connect(self._agent.report_problem)
        self._files.append(file)

    def _has_program(self, name: str) -> bool:
        return self._agent.running_for(str(self._file(name, "pid")), adopt=False) is not None

    def _file(self, name: str, suffix: str) -> Path:
        return self._agent.state_dir / f"job-{sha256(name.encode()).hexdigest()[:16]}.{suffix}"

    # Runs.

    def _begin(
        self, identity: str, name: str, argv: Sequence[str], answer: Answer, *, at: float = 0.0
    ) -> None:
        """Run a job on this node, unless it is running already.

        For a scheduled run, `at` is the time when it was due, in seconds since 1970.
        """
        job, date = self._settings.jobs[name], at or self._now()

        def note_and_answer(outcome: Mapping[str, Any]) -> None:
            if "exit" in outcome and job.runs_by_itself and not job.drain:
                self._note_end(name, date, outcome["exit"], outcome["seconds"])
            answer(outcome)

        if name in self._running and self._deploys is not None and job.drain:
            self._deploys.refuse_if_busy(identity, name, answer, running=self._running[name])
        elif name in self._running:
            self._agent.logger.warning("Job %r is still running; it is not started again", name)
            answer({"id": identity, "error": f"it is still running, as {self._running[name]}"})
            self._report(identity, job, ok=False)
        else:
            self._running[name] = identity
            if name in self._once:
                self._once[name].set_running(is_running=True)
            part = self._take_part(identity, name, job, argv, note_and_answer, date)
            self._watch(Deferred.fromCoroutine(part), f"Job {name!r}")

    def _note_late_end(self, name: str, date: float, record: Record | None) -> None:
        """Record the result of a run that began before the plugin's last start.

        `record` is None if the result is lost.
        """
        job, outcome = self._settings.jobs[name], self._outcomes[name]
        if self._deploys is not None:
            self._deploys.review()  # the program may have kept this member from catching up
        is_latest = outcome.succeeded_at <= date
        if not (job.runs_by_itself and not job.drain and is_latest):
            if record is None and not job.drain:  # an interrupted deploy has its own entry
                self._agent.record("job", f"job {name!r} may have failed: {LOST}")
        elif record is None:
            self._outcomes.failed(name, date, LOST, is_sure=False)
        else:
            self._note_end(name, date, record.exit, record.seconds)

    def _note_end(self, name: str, date: float, status: int | None, seconds: float) -> None:
        timeout = self._settings.jobs[name].timeout
        if status == 0:
            self._outcomes.succeeded(name, date)
        elif seconds >= timeout:
            self._outcomes.failed(name, date, f"it was ended after its timeout of {timeout:g} s")
        else:
            self._outcomes.failed(name, date, _ending(status))

    async def _take_part(
        self, identity: str, name: str, job: Job, argv: Sequence[str], answer: Answer, date: float
    ) -> None:
        """Run a job on this node; with `at_once` or `drain`, first wait for this node's turn.

        `date` is when the run was due or requested, in seconds since 1970.
        """
        try:
            if self._deploys is not None and job.drain:
                program = partial(self._carry_out, identity, name, job, argv)
                await self._deploys.take_part(identity, name, program, answer)
                return
            if not job.at_once:
                await self._carry_out(identity, name, job, argv, answer, date)
                return
            members = self._agent.members(status=Status.ALIVE, tags=job.tags)
            slot = self._slots.take(identity, job, [each.name for each in members])
            try:
                agent = self._agent
                why = await slot.verdict or ("" if agent.is_survivor else agent.trust.reason)
                if why:
                    agent.logger.warning("Job %r (%s) is not run: %s", name, identity, why)
                    answer({"id": identity, "skipped": why})
                    is_good = False
                else:
                    is_good = await self._carry_out(identity, name, job, argv, answer, date)
                if not slot.is_overdue:  # otherwise the others give up too, without a report
                    self._report(identity, job, ok=is_good)
                slot.advanced()
                await slot.over
            finally:
                self._slots.forget(identity)
        finally:
            del self._running[name]
            if name in self._once:
                self._once[name].set_running(is_running=False)

    async def _carry_out(
        self, identity: str, name: str, job: Job, argv: Sequence[str], answer: Answer,
        date: float = 0.0,
    ) -> bool:  # fmt: skip
        """Run a job now; return whether it succeeded."""
        log = self._agent.logger
        log.info("Running job %r (%s)", name, identity)
        if not self._has_program(name):  # or this run is refused, and the other is still awaited
            self._outcomes.began(name, identity, date)
        try:
            record = await self._execute(identity, name, job, argv)
        except BlockingIOError as error:
            log.warning("Job %r (%s) is not started: %s", name, identity, error.strerror)
            self._outcomes.ended(name, identity)
            answer({"id": identity, "error": error.strerror})
            return False
        is_good = record.exit == 0
        log.log(
            INFO if is_good else ERROR, "Job %r (%s) ended after %.1f s: %s",
            name, identity, record.seconds, _ending(record.exit),
        )  # fmt: skip
        if not is_good:
            self._agent.failed(f"job {name!r}: {_ending(record.exit)}")
        await self._runs.keep(record)
        self._outcomes.ended(name, identity)
        tail = record.stdout + record.stderr
        answer({"id": identity, "exit": record.exit, "seconds": record.seconds, "tail": tail})
        return is_good

    async def _execute(self, identity: str, name: str, job: Job, argv: Sequence[str]) -> Record:
        """Run a job's program, and return the record of its exit status and output.

        Raises BlockingIOError if a run from before a restart or reload has not ended.
        """
        run = self._run or partial(self._agent.run, pid_file=str(self._file(name, "pid")))
        try:
            result = await run(argv, timeout=job.timeout, output_max=OUTPUT_MAX)
        except BlockingIOError:
            raise
        except (OSError, ValueError) as error:
            return Record(
                id=identity, job=name, exit=None, seconds=0.0, stdout="", stderr=str(error)
            )
        stderr = _text(result.stderr)
        if result.status and permission_hint(result.stderr):
            stderr += f"serfd: {result.status_text}\n"
        if result.timed_out:
            stderr += f"serfd: ended after {job.timeout:g} s\n"
        return Record(
            id=identity,
            job=name,
            # A program may end well when it is told to end, but it has not finished its work.
            exit=result.status or (-15 if result.timed_out else 0),
            seconds=round(result.seconds, 3),
            stdout=_text(result.stdout),
            stderr=stderr,
        )

    def _report(self, identity: str, job: Job, *, ok: bool) -> None:
        """For a job with `at_once`, tell the other members that this member's run has ended."""
        if job.at_once:
            done = self._gate.seal(Done(id=identity, node=self._agent.name, ok=ok))
            sent = self._agent.user_event(DONE, done, coalesce=False)
            self._watch(sent, "Failed to report the end of a job")


def _digest(payload: bytes, start: Start, occasion: str) -> str:
    """Return the run id for an unsigned request: a hash, so no sender can pick another run's id."""
    return sha256(payload + (b"" if start.id else occasion.encode())).hexdigest()[:16]


def _ending(status: int | None) -> str:
    if status is None:
        return "it could not be started"
    return f"exit status {status}" if status >= 0 else f"signal {-status}"


def _text(output: bytes) -> str:
    return output.decode("utf-8", "replace")


def _short(outcome: Mapping[str, Any]) -> bytes:
    """Return a run's outcome as JSON that fits a query answer, with only the end of its output."""
    tail = str(outcome.get("tail", ""))[-ANSWER_MAX:]
    while True:
        answer = msgspec.json.encode({**outcome, "tail": tail} if "tail" in outcome else outcome)
        if len(answer) <= ANSWER_MAX or not tail:
            return answer
        tail = tail[len(tail) // 8 + 1 :]


def _json(status: int, content: object) -> HttpAnswer:
    return HttpAnswer(status, "application/json", msgspec.json.encode(content))

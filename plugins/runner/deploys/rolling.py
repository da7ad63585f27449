"""`Deploys`: chooses the members of a rolling deploy, and starts this member's share, its part."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol

from msgspec.structs import replace

from serfd.hooks import Agent, BoundedMap, Member, Selection, Status, Timer, Trust

from ..jobs import Job
from ..messages import Answer, Done, Gate, Progress
from ..outcomes import Outcomes
from ..slots import REPORTS_MAX, Slots
from .announcer import Announcer, entry_of
from .catch_up import PENDING, CatchUp
from .exchange import Exchange
from .ledger import Ledger
from .loose_ends import LooseEnds
from .part import Part, RunProgram
from .records import EXPECTED, TEXT_MAX, Entry, Record
from .reporter import Reporter
from .roll_call import DeployState, RollCall
from .showing import Showing
from .steps import Step
from .turn import OwnTurn, Turn
from .withdrawals import HELD, NODE, Withdrawals, is_left_without_instance, named

AUTHOR_MAX: Final = 64
"""The most characters that an event carries of the name of whoever has asked for a deploy."""


class CarryOut(Protocol):
    """Runs a job's program, passes its outcome to `answer`, and returns whether it succeeded."""

    def __call__(
        self, run: str, name: str, job: Job, argv: Sequence[str], answer: Answer, /
    ) -> Awaitable[bool]: ...


class Deploys:
    """The deploys that this member takes part in: one at a time for each service."""

    def __init__(
        self, agent: Agent, jobs: Mapping[str, Job],
        *, slots: Slots, gate: Gate, outcomes: Outcomes, ledger: Ledger,
        carry_out: CarryOut, is_running: Callable[[str], bool],
    ) -> None:  # fmt: skip
        """Set up the deploys, and fail those that a crash has interrupted on this member.

        `is_running(job)` returns whether a job's program runs, even one from before a restart.
        """
        self._agent, self._slots, self._gate, self._outcomes = agent, slots, gate, outcomes
        self._jobs, self._ledger = jobs, ledger
        self._carry_out, self._is_running = carry_out, is_running
        self._withdrawals = Withdrawals(agent, jobs)
        self._announcer = Announcer(agent, gate)
        self._roll_call = RollCall(agent, self._state)
        has_versions = any(job.version or job.converge for job in jobs.values())
        self._exchange = Exchange(agent, ledger, gate, self.review, keeps_asking=has_versions)
        self._loose_ends = LooseEnds(agent, ledger, self._exchange, self._roll_call)
        self._parts: dict[str, Part] = {}
        """This member's parts in the deploys that are under way, by service name in lower case."""
        self._authors: BoundedMap[str, str] = BoundedMap(REPORTS_MAX)
        """Who has asked for each recent deploy, by run id. That news may arrive before the
        request."""
        self._interrupted: dict[str, tuple[Entry, bool]] = {}
        """By run id, the deploys that a crash has interrupted here and that the other members have
        yet to be told of: this member's entry in the record, and whether the service stays
        withdrawn."""
        self._showing = Timer.in_plugin(agent, Showing(agent, ledger, self._has_service).update)
        self._is_stopped = False
        self._end_interrupted()
        catch_up = partial(
            CatchUp, agent, jobs=jobs, deployer=self, ledger=ledger, exchange=self._exchange,
            gate=gate, withdrawals=self._withdrawals,
        )  # fmt: skip
        self._catch_ups = {service: catch_up(service) for service in ledger.services}
        if not agent.take_over():  # or this is a reload, and the member was never away
            for each in self._catch_ups.values():
                each.hold_back()
        agent.answer(
            PENDING, lambda _, it: it in self._catch_ups and self._catch_ups[it].is_pending
        )
        agent.on_trust_change(self._report_interrupted)
        agent.watch(lambda it: it.name == agent.name, lambda _: self.review(), trusted=False)
        ledger.changed = self.review

    def open(
        self, run: str, name: str, arguments: Mapping[str, str], request: bytes, author: str
    ) -> None:
        """Begin the record of a deploy that this member has accepted the request for."""
        job, ledger = self._jobs[name], self._ledger
        if ledger.get(run) is None and (roster := self._roster(job)):
            service = job.drain.lower()
            record = Record(
                id=run, job=name, service=service, time=ledger.next_time(service),
                version=job.version_of(arguments)[:TEXT_MAX],
                request=request.decode() if job.converge else "",
                parts=dict.fromkeys(roster, EXPECTED),
                left_out=tuple(self._roster(job, Status.FAILED)),
            )  # fmt: skip
            ledger.put(record.with_author(author).with_author(self._authors.get(run, "")))

    def heard(self, report: Progress | Done) -> None:
        """Note what a report says about a deploy: a member's step or end, or who asked for it."""
        record = self._ledger.get(report.id)
        if isinstance(report, Done):
            self._loose_ends.reported(report.id, report.node, ok=report.ok)
        elif report.author:
            self._authors[report.id] = report.author
            if record is not None:
                self._ledger.put(record.with_author(report.author))
        elif self._agent.member(report.node) and (report.step or report.state == "failed"):
            self._ledger.note(report.id, report.node, entry_of(report))  # not if it is left out

    def name_author(self, run: str, author: str) -> None:
        """Tell all members, this one included, who asks for a deploy."""
        self._announcer.progress(Progress(id=run, author=author[:AUTHOR_MAX]))

    def joined(self, members: Sequence[Member]) -> None:
        """Fetch the deploy records of members that have joined, which may know newer deploys."""
        self._exchange.hurry(each.name for each in members)

    def review(self) -> None:
        """Update all that follows from the records of deploys and from this member's state."""
        self._loose_ends.plan()
        self._showing.set_within(0)
        for each in self._catch_ups.values():
            each.review_soon()

    def announce(self, run: str, job: Job) -> None:
        """If this member goes first in a deploy, tell `serfctl run` whose results to wait for."""
        me, roster = self._agent.me, self._roster(job)
        if not roster or roster[0] == me.name:
            self._announcer.roster(run, roster)
            for name in self._roster(job, Status.FAILED):
                self._announcer.progress(
                    Progress(id=run, node=name, state="skipped", text="it has failed")
                )
        elif me.name in roster and self._is_left_without_instance(me, job):
            self._announcer.roster(run, roster)  # the first member may not know of this one

    def refuse_if_busy(self, run: str, name: str, answer: Answer, *, running: str = "") -> bool:
        """Refuse a deploy if another is under way on this member; return whether it was refused.

        A refusal stops the deploy on the remaining members too.

        `running` is the id of a run of the same job that has not ended.
        """
        rival = self._rival(self._jobs[name].drain.lower())
        if not running and rival is not None and rival.is_catch_up and not rival.has_run:
            rival.abort("a deploy goes first")
            return self.refuse_if_busy(run, name, answer)
        if not (other := running or (rival.run if rival else "")):
            return False
        record = self._ledger.get(other)
        title = record.title if record else f"deploy {other}"
        why = f"{'it' if running else 'another deploy'} is still running, as {other}"
        if rival is not None and rival.is_catch_up:
            why = f"it is still catching up with {title}"
        elif record is not None:
            why += title.removeprefix(f"deploy {other}").replace(" of version", ": version", 1)
        self._agent.logger.warning("Job %r (%s) is not run: %s", name, run, why)
        answer({"id": run, "error": why})
        self._outcomes.deploy_failed(name, run, why)
        self._reporter(run, name).say(Step.FAILED, why, is_drained=False)
        return True

    def stop(self) -> None:
        """Fail the deploys under way on this member, because the plugin stops.

        A job's program keeps running, and its service stays withdrawn.
        """
        self._is_stopped = True
        for part in list(self._parts.values()):
            part.abort("serfd or the plugin has stopped")
        self._roll_call.close()
        self._withdrawals.close()
        self._ledger.close()
        self._agent.hand_over(value=True)

    async def take_part(self, run: str, name: str, program: RunProgram, answer: Answer) -> None:
        """Carry out a deploy on this member, or answer why this member skips or refuses it."""
        job = self._jobs[name]
        record = self._ledger.get(run)
        if not self._is_target(self._agent.me, job):
            self._outcomes.resolve(name, "is no longer for this node")
            answer({"id": run, "skipped": f"it has no instance of {job.drain}"})
        elif job.converge and record is not None and self._is_over_for_me(record):
            answer({"id": run, "skipped": "the request has come after the end of its deploy"})
        elif not self.refuse_if_busy(run, name, answer):
            try:
                await self._go_through(job, self._new_part(run, name, answer), program)
            finally:
                self._slots.forget(run)

    # For `CatchUp`.

    def is_target(self, job: Job) -> bool:
        """Whether a deploy with this job would include this member."""
        me = self._agent.me
        return Selection(tags=job.tags)(me) and self._is_target(me, job)

    def is_busy(self, service: str) -> bool:
        """Whether this member cannot begin a deploy of a service now.

        That is so during a conflicting deploy, while a program from before a restart still runs,
        and once the plugin has stopped.
        """
        if self._is_stopped:
            return True
        names = (name for name, job in self._jobs.items() if job.drain.lower() == service)
        return self._rival(service) is not None or any(map(self._is_running, names))

    async def run_alone(self, record: Record, argv: list[str]) -> str:
        """Catch up with a deploy that this member has missed; return why that has failed, or ""."""
        agent, job = self._agent, self._jobs[record.job]
        outcome: dict[str, Any] = {}
        agent.logger.info("Catching up with deploy %s (job %r)", record.id, record.job)
        reporter = Reporter(agent, self._ledger, self._ledger.get(record.id) or record, None)
        part = Part(
            agent, job, outcome.update,
            turn=OwnTurn(), withdrawals=self._withdrawals, reporter=reporter,
            outcomes=self._outcomes,
        )  # fmt: skip
        await self._go_through(
            job, part, partial(self._carry_out, record.id, record.job, job, argv)
        )
        if part.state is DeployState.DONE:
            agent.record("deploy", f"{record.service} has caught up with {record.title}")
        return str(outcome.get("error", ""))

    # Steps.

    async def _go_through(self, job: Job, part: Part, program: RunProgram) -> None:
        service = job.drain.lower()
        self._parts[service] = part
        try:
            await part.carry_out(program)
        finally:
            del self._parts[service]
            self.review()

    def _has_service(self, service: str) -> bool:
        return any(self.is_target(it) for it in self._jobs.values() if it.drain.lower() == service)

    def _is_over_for_me(self, record: Record) -> bool:
        """Whether a deploy has ended, or no longer waits for this member, as after a partition."""
        return record.result != "running" and self._agent.name not in record.unfinished

    def _reporter(self, run: str, name: str) -> Reporter:
        self.open(run, name, {}, b"", "")  # for a timer; a request has its record already
        service = self._jobs[name].drain.lower()
        record = self._ledger.get(run) or Record(id=run, job=name, service=service, time=0)
        return Reporter(self._agent, self._ledger, record, self._announcer)

    def _roster(self, job: Job, status: Status = Status.ALIVE) -> list[str]:
        """Return the sorted names of the members with this status that `job` deploys to."""
        members = self._agent.members(status=status, tags=job.tags)
        return sorted(each.name for each in members if self._is_target(each, job))

    def _is_target(self, member: Member, job: Job) -> bool:
        has_instance = bool(self._agent.catalog.services_of(member, job.drain))
        return has_instance or job.everywhere or self._is_left_without_instance(member, job)

    def _is_left_without_instance(self, member: Member, job: Job) -> bool:
        if member.name != self._agent.name:
            return is_left_without_instance(member, job.drain)
        service = job.drain.lower()  # this member needs no tag, for which there may be no room
        is_withdrawn = any(each.step != HELD for each in self._withdrawals.of(service))
        return is_withdrawn and not self._withdrawals.instances(service)

    def _new_part(self, run: str, name: str, answer: Answer) -> Part:
        agent, job = self._agent, self._jobs[name]
        roster = self._roster(job)
        in_turn = replace(job, at_once=job.at_once or 1, stop_on_failure=True)
        turn = Turn(
            agent, run, name, job.drain, roster, slot=self._slots.take(run, in_turn, roster),
            roll_call=self._roll_call, announcer=self._announcer, gate=self._gate,
        )  # fmt: skip
        return Part(
            agent, job, answer,
            turn=turn, withdrawals=self._withdrawals, reporter=self._reporter(run, name),
            outcomes=self._outcomes,
        )  # fmt: skip

    def _rival(self, service: str) -> Part | None:
        """Return a running part that conflicts with a deploy of `service`, or None.

        Two parts conflict if they have the same service, or if either drains the whole member.
        """
        for other, part in self._parts.items():
            instances = self._withdrawals.instances(service) + self._withdrawals.instances(other)
            if other == service or NODE in instances:
                return part
        return None

    def _state(self, run: str, name: str) -> DeployState:
        for part in self._parts.values():
            if part.run == run and not part.is_catch_up:
                return part.state
        record = self._ledger.get(run)
        if record is not None and (own := record.parts.get(self._agent.name, EXPECTED)).count:
            return DeployState.DONE if own.step is Step.DONE else DeployState.FAILED
        if run in self._interrupted:
            return DeployState.FAILED
        job = self._jobs.get(name)
        has_part = job is not None and job.drain and self._agent.name in self._roster(job)
        return DeployState.UNAWARE if has_part else DeployState.ABSENT

    def _end_interrupted(self) -> None:
        """At the plugin's start, mark as failed the deploys that a crash has interrupted here."""
        agent, ledger = self._agent, self._ledger
        texts = {
            run: f"serfd has restarted; {named(instances)} stays in maintenance"
            for run, instances in self._withdrawals.mark_interrupted().items()
        }
        for run, text in texts.items():
            agent.logger.error("Deploy %s was interrupted: %s", run, text)
            self._interrupted[run] = Entry(step=Step.FAILED, text=text), True
        why = "serfd or the plugin has crashed"
        for record in [each for service in ledger.services for each in ledger.of(service)]:
            run, text = record.id, texts.get(record.id, why)
            if (own := record.catch_ups.get(agent.name, EXPECTED)).is_under_way:
                ledger.note_catch_up(run, Entry(step=Step.FAILED, count=own.count + 1, text=text))
                self._interrupted.pop(run, None)
            if (own := record.parts.get(agent.name, EXPECTED)).is_under_way:
                entry = Entry(step=Step.FAILED, count=own.count + 1, text=text)
                ledger.note(run, agent.name, entry)
                self._interrupted[run] = entry, run in texts
                if record.job in self._jobs:
                    is_withdrawn = bool(self._withdrawals.of(record.service))
                    self._outcomes.deploy_failed(record.job, run, why, is_problem=not is_withdrawn)

    def _report_interrupted(self, trust: Trust) -> None:
        while trust and self._interrupted:
            run, (entry, is_drained) = self._interrupted.popitem()
            # Without a count, `serfctl run` does not wait for an answer that will never come.
            uncounted = replace(entry, count=0)
            self._announcer.entry(run, self._agent.name, uncounted, is_drained=is_drained)

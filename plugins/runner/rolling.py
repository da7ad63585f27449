"""`Deploys`: decides which members a job with `drain` is for, and starts this member's parts."""

from collections.abc import Mapping

from msgspec.structs import replace

from serfd.hooks import Agent, BoundedMap, Member, Status, Trust

from .announcer import Announcer
from .jobs import Job
from .messages import Answer, Gate, Progress
from .outcomes import Outcomes
from .part import Part, RunProgram
from .roll_call import DeployState, RollCall
from .slots import REPORTS_MAX, Slots
from .turn import Turn
from .withdrawals import NODE, Withdrawals, is_left_without_instance, named


class Deploys:
    """The deploys that this member takes part in: one at a time for each service."""

    def __init__(
        self, agent: Agent, jobs: Mapping[str, Job], slots: Slots, gate: Gate, outcomes: Outcomes
    ) -> None:
        self._agent, self._slots, self._gate, self._outcomes = agent, slots, gate, outcomes
        self._withdrawals = Withdrawals(agent, jobs)
        self._announcer = Announcer(agent, gate)
        self._roll_call = RollCall(agent, self._state)
        self._jobs = jobs
        self._parts: dict[str, Part] = {}
        """The parts that are under way, by the name of their service in lower case."""
        self._ended: BoundedMap[str, bool] = BoundedMap(REPORTS_MAX)
        """Whether each of the latest runs has succeeded here."""
        self._interrupted = self._withdrawals.mark_interrupted()
        """The runs that a crash of serfd has ended, until the others have been told."""
        self._ended.update(dict.fromkeys(self._interrupted, False))
        agent.on_trust_change(self._report_interrupted)
        for name, job in jobs.items():
            if job.drain and (run := outcomes[name].deploying):
                why = "serfd or the plugin has crashed"
                is_withdrawn = bool(self._withdrawals.of(job.drain.lower()))
                outcomes.deploy_failed(name, run, why, is_problem=not is_withdrawn)

    def announce(self, run: str, job: Job) -> None:
        """If this member is the first of a run, tell `serfctl run` whose results to wait for."""
        me, roster = self._agent.me, self._roster(job)
        if not roster or roster[0] == me.name:
            self._announcer.roster(run, roster)
            for name in self._roster(job, Status.FAILED):
                self._announcer.progress(
                    Progress(id=run, node=name, state="skipped", text="it has failed")
                )
        elif me.name in roster and self._is_left_without_instance(me, job):
            self._announcer.roster(run, roster)  # the first member may not know of this one

    def refused(self, run: str, name: str, why: str) -> None:
        """Tell the other members that this one will not do its part, which stops the deploy."""
        self._ended[run] = False
        self._outcomes.deploy_failed(name, run, why)
        self._announcer.done(run, self._agent.name, ok=False)

    def stop(self) -> None:
        """Fail all parts. A job's program keeps running, and its service stays withdrawn."""
        for part in list(self._parts.values()):
            part.abort("serfd or the plugin has stopped")
        self._roll_call.close()
        self._withdrawals.close()

    async def take_part(self, run: str, name: str, program: RunProgram, answer: Answer) -> None:
        """Do this member's part of a run."""
        job = self._jobs[name]
        service = job.drain.lower()
        if not self._is_target(self._agent.me, job):
            self._outcomes.resolve(name, "is no longer for this node")
            answer({"id": run, "skipped": f"it has no instance of {job.drain}"})
        elif (other := self._rival(service)) is not None:
            why = f"another deploy is still running, as {other.run}"
            self._agent.logger.warning("Job %r (%s) is not run: %s", name, run, why)
            answer({"id": run, "error": why})
            self.refused(run, name, why)
        else:
            part = self._parts[service] = self._new_part(run, name, answer)
            try:
                await part.carry_out(program)
            finally:
                del self._parts[service]
                self._ended[run] = part.state is DeployState.DONE
                self._slots.forget(run)

    def _roster(self, job: Job, status: Status = Status.ALIVE) -> list[str]:
        """Return the members that a job is for, in their order."""
        members = self._agent.members(status=status, tags=job.tags)
        return sorted(each.name for each in members if self._is_target(each, job))

    def _is_target(self, member: Member, job: Job) -> bool:
        has_instance = bool(self._agent.catalog.services_of(member, job.drain))
        return has_instance or job.everywhere or self._is_left_without_instance(member, job)

    def _is_left_without_instance(self, member: Member, job: Job) -> bool:
        if member.name != self._agent.name:
            return is_left_without_instance(member, job.drain)
        service = job.drain.lower()  # this member needs no tag, for which there may be no room
        return bool(self._withdrawals.of(service)) and not self._withdrawals.instances(service)

    def _new_part(self, run: str, name: str, answer: Answer) -> Part:
        agent, job = self._agent, self._jobs[name]
        roster = self._roster(job)
        in_turn = replace(job, at_once=job.at_once or 1, stop_on_failure=True)
        turn = Turn(
            agent, run, name, job.drain, roster, slot=self._slots.take(run, in_turn, roster),
            roll_call=self._roll_call, announcer=self._announcer, gate=self._gate,
        )  # fmt: skip
        return Part(
            agent, run, name, job, answer,
            turn=turn, withdrawals=self._withdrawals, announcer=self._announcer,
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
            if part.run == run:
                return part.state
        if run in self._ended:
            return DeployState.DONE if self._ended[run] else DeployState.FAILED
        job = self._jobs.get(name)
        has_part = job is not None and job.drain and self._agent.name in self._roster(job)
        return DeployState.UNAWARE if has_part else DeployState.ABSENT

    def _report_interrupted(self, trust: Trust) -> None:
        agent = self._agent
        while trust and self._interrupted:
            run, instances = self._interrupted.popitem()
            text = f"serfd has restarted; {named(instances)} stays in maintenance"
            agent.logger.error("Deploy %s was interrupted: %s", run, text)
            self._announcer.progress(
                Progress(id=run, node=agent.name, state="failed", text=text, is_drained=True)
            )
            self._announcer.done(run, agent.name, ok=False)

"""`Deploys`: this member's part in jobs with `drain`. It drains, runs, checks and returns."""

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from functools import partial
from typing import Any, Final, Literal, TypeAlias, TypeVar

from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, FirstError, gatherResults

from serfd.hooks import Agent, CommandError, DrainState, LastInstance, Status, Trust, Wakeup

from .announcer import Announcer
from .jobs import Job
from .messages import Answer, Gate, Progress
from .roll_call import RollCall, Standing
from .slots import REPORTS_MAX, Slots
from .turn import ASK_INTERVAL, Stopped, Turn
from .withdrawals import NODE, UNDER_WAY, Withdrawals, named, reason

RETURN_TIME: Final = 5.0
"""Seconds that gossip may need to tell this member that another one has returned its instances."""
QUIET_TIME: Final = 2.0
"""Seconds between two events that say for whom one step waits."""
ERROR_MAX: Final = 400
"""Bytes of the reason in an answer why a deploy has failed."""

T = TypeVar("T")
RunProgram: TypeAlias = Callable[[Answer], Awaitable[bool]]
"""Runs the job's program, passes its outcome on, and returns whether it has succeeded."""


class Deploys:
    """The deploys that this member takes part in: one at a time for each service."""

    def __init__(self, agent: Agent, jobs: Mapping[str, Job], slots: Slots, gate: Gate) -> None:
        self.agent, self.slots, self.gate = agent, slots, gate
        self.withdrawals = Withdrawals(agent)
        self.announcer = Announcer(agent, gate)
        self.roll_call = RollCall(agent, self._standing)
        self.own_changes = Wakeup(agent.reactor)
        """Is woken when this member's instances may have changed."""
        self._jobs = jobs
        self._parts: dict[str, _Part] = {}
        """By the service's name in lower case."""
        self._ended: OrderedDict[str, bool] = OrderedDict()
        """Whether each of the latest runs has succeeded here."""
        self._interrupted = self.withdrawals.mark_interrupted()
        """The runs that a crash of serfd has ended, until the others have been told."""
        self._ended.update(dict.fromkeys(self._interrupted, False))
        agent.on_trust_change(self._report_interrupted)
        agent.watch(lambda it: it.name == agent.name, self.withdrawals.list_problems, trusted=False)
        agent.watch(lambda it: it.name == agent.name, self.own_changes.wake, trusted=False)

    def roster(self, job: Job, status: Status = Status.ALIVE) -> list[str]:
        """Return the members that a job is for, in their order."""
        members = self.agent.members(status=status, tags=job.tags)
        return sorted(it.name for it in members if self.agent.catalog.services_of(it, job.drain))

    def announce(self, run: str, job: Job) -> None:
        """On the first member of a run: tell `serfctl run` whose results to wait for."""
        roster = self.roster(job)
        if not roster or roster[0] == self.agent.name:
            self.announcer.roster(run, roster)
            for name in self.roster(job, Status.FAILED):
                self.announcer.progress(
                    Progress(id=run, node=name, state="skipped", text="it has failed")
                )

    def refused(self, run: str) -> None:
        """Take note that this member will not do its part."""
        self._remember(run, ok=False)
        self.announcer.done(run, self.agent.name, ok=False)

    def stop(self) -> None:
        """End all parts. A program goes on, and its instances stay withdrawn."""
        for part in list(self._parts.values()):
            part.interrupt()
        self.roll_call.close()

    async def take_part(self, run: str, name: str, program: RunProgram, answer: Answer) -> None:
        """Do this member's part of a run."""
        job = self._jobs[name]
        service = job.drain.lower()
        if not self.withdrawals.instances(service):
            answer({"id": run, "skipped": f"it has no instance of {job.drain}"})
        elif (other := self._rival(service)) is not None:
            why = f"another deploy is still running, as {other.run}"
            self.agent.logger.warning("Job %r (%s) is not run: %s", name, run, why)
            answer({"id": run, "error": why})
            self.refused(run)
        else:
            part = self._parts[service] = _Part(self, run, name, job, answer)
            try:
                await part.carry_out(program)
            finally:
                del self._parts[service]
                self._remember(run, ok=part.standing is Standing.DONE)
                self.slots.forget(run)

    def _rival(self, service: str) -> "_Part | None":
        """Return a part that drains the same: this service, or the whole member with it."""
        for other, part in self._parts.items():
            instances = self.withdrawals.instances(service) + self.withdrawals.instances(other)
            if other == service or NODE in instances:
                return part
        return None

    def _remember(self, run: str, *, ok: bool) -> None:
        self._ended[run] = ok
        if len(self._ended) > REPORTS_MAX:
            self._ended.popitem(last=False)

    def _standing(self, run: str, name: str) -> Standing:
        for part in self._parts.values():
            if part.run == run:
                return part.standing
        if run in self._ended:
            return Standing.DONE if self._ended[run] else Standing.FAILED
        job = self._jobs.get(name)
        has_part = job is not None and job.drain and self.agent.name in self.roster(job)
        return Standing.UNAWARE if has_part else Standing.ABSENT

    def _report_interrupted(self, trust: Trust) -> None:
        while trust and self._interrupted:
            run, instances = self._interrupted.popitem()
            text = f"serfd has restarted; {named(instances)} stays in maintenance"
            self.agent.logger.error("Deploy %s was interrupted: %s", run, text)
            self.announcer.progress(
                Progress(id=run, node=self.agent.name, state="failed", text=text, is_drained=True)
            )
            self.announcer.done(run, self.agent.name, ok=False)


class _Part:
    """This member's part in one run."""

    def __init__(self, deploys: Deploys, run: str, name: str, job: Job, answer: Answer) -> None:
        self.run = run
        self._name = name
        self._job = job
        self._answer = answer
        self._agent, self._withdrawals = deploys.agent, deploys.withdrawals
        self._announcer, self._own_changes = deploys.announcer, deploys.own_changes
        self._roster = deploys.roster(job)
        in_turn = replace(job, at_once=job.at_once or 1, stop_on_failure=True)
        self._slot = deploys.slots.take(run, in_turn, self._roster)
        self._turn = Turn(
            self._agent, run, name, self._roster,
            slot=self._slot, roll_call=deploys.roll_call, announcer=self._announcer,
            gate=deploys.gate,
        )  # fmt: skip
        self._left_before = set(self._withdrawals.left_behind())
        # A deploy has failed on n2, and n1 has the only healthy instance. The next deploy, which
        # brings the fix, could never drain n1. So n2 goes first; it takes no instance away.
        is_repair = bool(self._own()) and self._left_before.issuperset(self._own())
        self.standing = Standing.REPAIRING if is_repair else Standing.WAITING
        self._has_run = False
        self._result: dict[str, Any] = {}
        """The outcome of the program."""
        self._waiting: Deferred[Any] | None = None
        self._steps = 0
        self._said_at = 0.0
        self._cancel_notice: Callable[[], None] = lambda: None

    async def carry_out(self, program: RunProgram) -> None:
        """Go through the steps, and report the end whatever happens."""
        try:
            await self._wait(self._prepare())
            self._say("running the job")
            self._has_run = True
            if not await program(self._result.update):
                self._end("failed", "")
            elif not self._has_ended:
                await self._wait(self._bring_back())
                self._end("done", "")
        except Stopped as error:
            self._end("skipped", str(error))
        except (CommandError, LookupError, ValueError) as error:
            # A drain that has failed says "Maintenance stays on", but the instance returns.
            self._end("failed", str(error).partition(". Maintenance")[0])
        except CancelledError:
            pass  # by `interrupt`
        except Exception:  # not `finally`, which would also run in the garbage collector
            self._end("failed", "an internal error: see the log")
            raise

    def interrupt(self) -> None:
        """End now, because the plugin stops."""
        self._end("failed", "serfd or the plugin has stopped")
        if self._waiting is not None:
            self._waiting.cancel()

    async def _wait(self, step: Coroutine[Any, Any, T]) -> T:
        """Run a step that `interrupt` cancels. It does not cancel the program."""
        self._waiting = waiting = Deferred.fromCoroutine(step)
        try:
            return await waiting
        finally:
            self._waiting = None

    # Before the program.

    async def _prepare(self) -> None:
        """Wait for the turn, and drain as soon as enough other instances are healthy."""
        agent, turn = self._agent, self._turn
        if self.standing is Standing.REPAIRING and self._roster[:1] != [agent.name]:
            turn.check()
        else:
            await turn.wait()
        self._say(f"draining {named(self._own())}" if self._own() else "in maintenance already")
        idle, patient_until = self.standing, agent.reactor.seconds() + RETURN_TIME
        while True:
            self.standing = Standing.WORKING if idle is Standing.WAITING else idle
            try:
                await self._drain()
            except LastInstance:
                self._undo()
                self.standing = idle
                if await turn.is_another_working():
                    patient_until = agent.reactor.seconds() + RETURN_TIME
                turn.check()
                if agent.reactor.seconds() >= patient_until:
                    fewer = f"fewer than {self._job.healthy_min} healthy instances"
                    raise CommandError(f"not run: {self._job.drain} would have {fewer}") from None
                await agent.sleep(ASK_INTERVAL)
            else:
                turn.check()
                return

    async def _drain(self) -> None:
        agent, job, instances = self._agent, self._job, self._own()

        def drain(instance: str) -> Deferred[DrainState]:
            # Those that this member drains next do not count as staying.
            later = instances[instances.index(instance) + 1 :]
            leaving = [it for it in agent.me.services if it.id in later and it.is_healthy]
            return agent.drain(
                instance, reason=reason(self.run, self._name, UNDER_WAY),
                keep=job.healthy_min + len(leaving), force=not job.healthy_min,
                timeout=job.drain_timeout, delay=job.drain_delay, progress=self._show,
            )  # fmt: skip

        states = await _for_all(drain, instances)
        if states and states[0].unconfirmed:
            self._say(f"drained, {states[0].text}")
        self._withdrawals.list_problems()

    def _undo(self) -> None:
        """Return the instances that this run has drained but not touched."""
        self._withdrawals.release(set(self._own()) - self._left_before)

    # After the program.

    async def _bring_back(self) -> None:
        agent, job = self._agent, self._job
        # The job may have replaced the instances, as it does with containers.
        deadline = agent.reactor.seconds() + job.healthy_timeout
        has_instances = partial(self._withdrawals.instances, job.drain)
        if not await self._own_changes.until(has_instances, job.healthy_timeout):
            raise CommandError(f"the job has left no instance of {job.drain}")
        if instances := self._own():
            self._say(f"returning {named(instances)} when it is healthy for {job.healthy_for:g} s")
        undrain = partial(
            agent.undrain, healthy_for=job.healthy_for, progress=self._show,
            timeout=job.healthy_for + max(0.0, deadline - agent.reactor.seconds()),
        )  # fmt: skip
        await _for_all(undrain, instances)

    def _end(self, state: Literal["done", "skipped", "failed"], why: str) -> None:
        if self._has_ended:
            return
        agent, is_ok = self._agent, state == "done"
        self.standing = Standing.DONE if is_ok else Standing.FAILED
        self._slot.stop("")
        failed = reason(self.run, self._name, "has failed")
        if not self._has_run:
            self._undo()
            self._withdrawals.mark(self._left_before.intersection(self._own()), failed)
        elif not is_ok:
            self._withdrawals.mark(self._own(), failed)
        outcome = {"id": self.run, **self._result}
        why = why.encode()[:ERROR_MAX].decode(errors="ignore")
        if why:
            outcome.pop("exit", None)  # serfctl 0.3.0 would take a 0 for success
            outcome["skipped" if state == "skipped" else "error"] = why
            agent.logger.warning("Job %r (%s) stops the deploy: %s", self._name, self.run, why)
        if withdrawn := self._withdrawn():
            outcome["withdrawn"] = named(withdrawn)[:100]
        self._answer(outcome)
        text = why or ("done" if is_ok else "the job has failed")
        self._say(f"{text}; {named(withdrawn)} stays in maintenance" if withdrawn else text, state)
        self._announcer.done(self.run, agent.name, ok=is_ok)

    @property
    def _has_ended(self) -> bool:
        return self.standing in (Standing.DONE, Standing.FAILED)

    def _own(self) -> list[str]:
        """Return the instances that this run drains and returns: all but an operator's."""
        instances = self._withdrawals.instances(self._job.drain)
        held = self._withdrawals.held_by_others(instances)
        return [each for each in instances if each not in held]

    def _withdrawn(self) -> Sequence[str]:
        instances = self._withdrawals.instances(self._job.drain)
        held = {*self._withdrawals.held_by_others(instances), *self._withdrawals.left_behind()}
        return [each for each in instances if each in held]

    def _show(self, state: DrainState) -> None:
        """Say for whom a step waits, if that lasts."""
        self._cancel_notice()
        if state.waiting:
            delay = max(0.0, self._said_at + QUIET_TIME - self._agent.reactor.seconds())
            self._cancel_notice = self._agent.later(delay, self._say, state.text)

    def _say(
        self, text: str, state: Literal["working", "done", "skipped", "failed"] = "working"
    ) -> None:
        self._cancel_notice()
        self._steps += 1
        self._said_at = self._agent.reactor.seconds()
        is_drained = state == "working" or bool(self._withdrawn())
        progress = Progress(
            id=self.run, node=self._agent.name, step=self._steps, state=state, text=text,
            is_drained=is_drained,
        )  # fmt: skip
        self._announcer.progress(progress)


async def _for_all(begin: Callable[[str], Deferred[T]], instances: Sequence[str]) -> list[T]:
    """Work on all instances at the same time, so that readers reload once. A failure ends all."""
    begun: list[Deferred[T]] = []
    try:
        for instance in instances:
            begun.append(begin(instance))
        return await gatherResults(begun, consumeErrors=True)
    except FirstError as error:
        error.subFailure.raiseException()
    finally:
        for each in begun:
            each.addErrback(lambda _: None).cancel()

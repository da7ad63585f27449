"""`HostRollout`: the state machine of one member in one rolling deploy. `steps.py` has its table.

The steps are WAITING, DRAINING, RUNNING, CHECKING and RETURNING; the end is DONE, SKIPPED or
FAILED. The `slot` says when it is this member's turn, and the `reporter` records its steps.

The service is withdrawn from the start of DRAINING to the start of RETURNING, even if its instances
are replaced meanwhile. If the rollout fails after the job's program has started, the service stays
withdrawn, unless it has already returned, and still passes its checks or will be rolled back.

For example, n1 drains the service, runs the job, and returns the service when it is healthy.
Only then does it report that it is done, which lets n2 begin. If n1 reported at the end of the
job's program, n2 would go on to install a version that may never pass its checks.
"""

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, succeed

from serfd.hooks import Agent, CommandError, DrainState, LastInstance, Timer, Withdrawal

from ..jobs import DRAIN_TIME_MAX
from ..outcomes import JobOutcomes
from ..programs import Programs
from ..run import Run
from ..timing import ASK_INTERVAL, QUIET_TIME, RETURN_TIME
from .failure_text import failure_text
from .reporter import Reporter
from .rollout_rules import BEFORE_THE_JOB, Consequence, consequence_of
from .rollout_slot import RolloutSlot, SoloSlot, Stopped
from .stability import Stability, any_works, own_instances
from .steps import TRANSITIONS, DeployState, Step, polled_state, time_limits
from .withdrawals import Withdrawals, at_step, named

ERROR_MAX: Final = 400
"""The most bytes that an answer spends on the reason why a deploy has failed."""
GOAL_MAX: Final = 64
"""The most characters that an answer spends on the version to which the members go back."""
UNHEALTHY_MAX: Final = 3
"""The most members that an answer names because their instances have not stayed healthy."""


@dataclass(eq=False, repr=False)
class HostRollout:
    """One member's share of a rolling deploy.

    It waits for the member's turn, drains the service, runs the job, and puts the service back.
    """

    agent: Agent
    run: Run
    slot: RolloutSlot | SoloSlot
    withdrawals: Withdrawals
    reporter: Reporter
    outcomes: JobOutcomes

    def __post_init__(self) -> None:
        agent = self.agent
        self._job = job = self.run.job
        self._service = job.service
        self._limits = time_limits(job, len(self.slot.roster))
        self._began_at = agent.reactor.seconds()
        self._step = Step.WAITING
        self._withdrawal: Withdrawal
        """This deploy's own, from the step DRAINING on."""
        self._left_before: Sequence[Withdrawal] = self.withdrawals.of(self._service)
        """The withdrawals of the service that earlier deploys have left on this member."""
        # Without repairs, after a failure on n2, the deploy that brings the fix could never drain
        # n1, which has the only instance.
        own = own_instances(agent, self._service)
        needs_job = bool(self._left_before) or job.everywhere
        self._served_nothing = not any(instance.is_healthy for instance in own)
        self._is_repair = needs_job and self._served_nothing
        self._is_too_early = self.reporter.is_ahead_of_others
        """Whether the members that are still at the previous deploy will refuse this one."""
        self._program_outcome: dict[str, Any] = {}
        """Empty until the program has ended."""
        self._current_wait: Deferred[None] = succeed(None)
        """The wait before or after the job's program, which `abort` cancels unless it is over."""
        self._awaited_text = ""
        """For progress reports and errors."""
        self._objection = ""
        """Why this rollout will fail; it goes on for now, because its program has started."""
        self._gives_way_after_program = False
        self._waits_out_stable_for = False
        self._stability = Stability(
            agent, self._service, self._finished, is_strict=bool(job.stable_for)
        )
        self.is_catch_up = self.reporter.is_catch_up
        """Whether this member is making up for a deploy that it has missed, as `converge` asks."""
        self._watches_stability = not self.is_catch_up
        self._said_at = 0.0
        self._deadline = Timer.in_plugin(agent, self._overdue)
        self._say_wait_timer = Timer.in_plugin(agent, lambda: self._say(self._awaited_text))

    @property
    def has_run(self) -> bool:
        """Whether the job's program has started here, or this member's deploy is over."""
        return self._step not in BEFORE_THE_JOB

    @property
    def state(self) -> DeployState:
        """How far this member is in the deploy, as it answers when another member asks."""
        return polled_state(self._step, is_repair=self._is_repair)

    async def carry_out(
        self, programs: Programs, *, obstacle: Callable[[], Awaitable[str]]
    ) -> None:
        """Take this member through the deploy's steps, and report the result even on an error.

        `obstacle()` names an earlier program or unit for whose end this rollout waits, or is empty.
        """
        self._set_deadline()
        self.reporter.write(self._step)
        try:
            await self._unless_aborted(self._wait_and_drain(obstacle))
            self._enter(Step.RUNNING)
            self._take_over()
            # Store that this member's installed version is about to change. That comes before the
            # job starts, since a job that fails may change the member too.
            self.reporter.install(is_complete=False)
            self._say("running the job")
            if self._job.converge:  # after a crash, the member must know that the job has run
                await self._unless_aborted(self.reporter.stored())
            self._program_outcome = await programs.carry_out(self.run)
            # `abort` may have ended the rollout while the program ran. Then `_end` does nothing,
            # and the service is not returned.
            if self._program_outcome.get("exit") != 0:
                self._end(Step.FAILED)
            elif self._gives_way_after_program:
                self._leave_to_a_deploy()
            elif not self._step.is_final:
                await self._unless_aborted(self._check_and_return())
                self._end(Step.FAILED if self._objection else Step.DONE, self._objection)
        except Stopped as error:
            self._end(Step.SKIPPED, self._why_stopped(error))
        except (CommandError, LookupError, ValueError) as error:
            self._end(Step.FAILED, str(error))
        except CancelledError:
            pass  # by `abort`
        except Exception:  # not `finally`, which would also run in the garbage collector
            self._end(Step.FAILED, "an internal error: see the log")
            raise

    def abort(self, why: str) -> None:
        """Fail the deploy on this member for the reason `why`; a started program keeps running."""
        self._end(Step.FAILED, why)
        self._current_wait.cancel()

    def give_way(self) -> None:
        """End this catch-up because a deploy has come: now, or when its program has ended."""
        if self._step is Step.RUNNING:
            self._gives_way_after_program = True
        elif self._step is not Step.RETURNING:  # which has succeeded, and is about to end
            self._leave_to_a_deploy()

    def leave(self, why: str) -> None:
        """End this rollout because the plugin stops, which is the reason `why` if that fails it.

        It counts as done if this member only waits out `stable_for`, sees no fault, has not been
        told to stop the deploy, and was drained for the plugin's stop.
        """
        # After the end as DONE, `abort` merely cancels the wait for `stable_for`.
        is_well = self._waits_out_stable_for and not (self._objection or self._stability.faults())
        if is_well and self._stability.is_drained(self.agent.name):
            self._end(Step.DONE)
        self.abort(why)

    def stop(self, why: str) -> None:
        """End the deploy for the reason `why`, without leaving this member half done.

        If the job's program has started, the member still returns its instances when they are
        healthy. Its rollout then fails, which stops the members after it, whatever their release.
        """
        if self.has_run:
            self._objection = self._objection or why
            return
        self._end(Step.SKIPPED, why)
        self._current_wait.cancel()

    def _unless_aborted(self, work: Coroutine[Any, Any, None]) -> Deferred[None]:
        self._current_wait = Deferred.fromCoroutine(work)
        return self._current_wait

    # The machine.

    def _enter(self, step: Step) -> None:
        assert step in TRANSITIONS[self._step], (self._step, step)
        self._step = step
        self._awaited_text = ""
        self._say_wait_timer.cancel()
        self._set_deadline()
        if step is Step.RETURNING:
            # The instances have passed their checks, so the version counts as installed here even
            # if the deploy fails from now on.
            self.reporter.install(is_complete=True)
        if not step.is_final:  # `_end` writes the last entry, with its reason
            self.reporter.write(step)

    def _set_deadline(self) -> None:
        seconds = self._limits.get(self._step, inf)
        if self._step is Step.WAITING:  # which may be entered again and again
            seconds -= self.agent.reactor.seconds() - self._began_at
        self._deadline.set(seconds)

    def _overdue(self) -> None:
        self.abort(
            f"after {self._limits[self._step]:g} s, still {self._awaited_text or self._step}"
        )

    # Before the program.

    async def _wait_and_drain(self, obstacle: Callable[[], Awaitable[str]]) -> None:
        """Wait for this member's turn, and drain the service once enough others are healthy."""
        agent = self.agent
        job = self._job
        slot = self.slot
        await slot.wait(is_repair=self._is_repair)
        while awaited := await obstacle():
            if awaited != self._awaited_text:
                self._awaited_text = awaited
                self._say(awaited)
            await agent.sleep(ASK_INTERVAL)
            slot.check()
        if self._watches_stability:
            self._stability.watch(self.stop)
            # Either the news of a member's return is late, or `Stability` soon calls `stop`.
            while self._stability.faults():
                await agent.sleep(ASK_INTERVAL)
        self._say(f"draining {self._instance_names()}")
        patient_until = agent.reactor.seconds() + RETURN_TIME
        while not await self._drain():
            # Too few healthy instances would be left. Another member at work will return its own,
            # so wait for that, and `RETURN_TIME` longer for the news to arrive; then give up.
            if await slot.is_another_working():
                patient_until = agent.reactor.seconds() + RETURN_TIME
            slot.check()
            if agent.reactor.seconds() >= patient_until:
                fewer = f"fewer than {job.healthy_min} healthy instances"
                failed = self.reporter.unrepaired
                since = f" since {failed.label} has failed" if failed else ""
                raise CommandError(f"not run: {job.drain} would have {fewer}{since}")
            await agent.sleep(ASK_INTERVAL)
        slot.check()
        newer = self.reporter.newer_success if job.converge else None
        if newer:  # this job would replace its version with an older one
            raise Stopped(f"{newer.title} is newer")

    async def _drain(self) -> bool:
        """Drain the service and return True; return False if too few instances would stay."""
        job = self._job
        self._withdrawal = self.withdrawals.new(self.run.id, self.run.name)
        self._left_before = self.withdrawals.of(self._service)
        own = own_instances(self.agent, self._service)
        # A catch-up of a member without a working instance takes nothing away.
        healthy_elsewhere = 0 if self.is_catch_up and not any_works(own) else job.healthy_min
        self._enter(Step.DRAINING)
        try:
            state = await self.agent.drain(
                self._withdrawal,
                keep=healthy_elsewhere,
                force=not healthy_elsewhere,
                timeout=job.drain_timeout,
                delay=job.drain_delay,
                progress=self._show_drain_progress,
            )
        except LastInstance:
            self._enter(Step.WAITING)
            return False
        if state.unconfirmed:
            # These members may be readers, but cannot confirm. They are named, and not waited for.
            self._say(f"drained, {state.text}")
        return True

    def _take_over(self) -> None:
        """Replace the maintenance that earlier deploys left on the service with this deploy's."""
        self.withdrawals.put(at_step(self._withdrawal, Step.RUNNING))
        for earlier in self._left_before:
            # Those with another scope end only now, so that the service is not in use in between.
            if earlier.scope != self._withdrawal.scope:
                self.withdrawals.release(earlier)

    # After the program.

    async def _check_and_return(self) -> None:
        """Put the service back into use once it is healthy, and see that the deploy has held."""
        job = self._job
        self._enter(Step.CHECKING)
        current = self._current()
        if current is not None:  # an operator may have ended it
            self.withdrawals.put(at_step(current, Step.CHECKING))
        self._say(
            f"returning {self._instance_names()} when it is healthy for {job.healthy_for:g} s"
        )
        await self.agent.undrain(
            self._withdrawal,
            healthy_for=job.healthy_for,
            progress=self._show_drain_progress,
            timeout=2 * DRAIN_TIME_MAX,  # the deadlines of the two steps end it
        )
        # The service is back in use. `_show_drain_progress` enters RETURNING only if `undrain` has
        # reported a wait for the readers, so the step may still be CHECKING.
        if self._step is Step.CHECKING and (self._objection or self._watches_stability):
            self._enter(Step.RETURNING)  # so that a failure leaves its instances in service
        # The next member watches an earlier one's instances. The last have no successor to do so.
        if self._watches_stability and self.slot.is_among_the_last and not self._objection:
            await self._see_that_all_stay_healthy()

    async def _see_that_all_stay_healthy(self) -> None:
        """Wait for `stable_for`, unless the deploy is stopped or fails meanwhile."""
        agent = self.agent
        job = self._job
        self._deadline.cancel()
        if job.stable_for:
            self._waits_out_stable_for = True
            text = f"watching that {job.drain} stays healthy for {job.stable_for:g} s"
            self._say(text, is_drained=False)
        until = agent.reactor.seconds() + job.stable_for
        while not (self._objection or self.slot.has_failed):
            # A fault keeps the loop going: it either passes, or `Stability` calls `stop`.
            if agent.reactor.seconds() >= until and not self._stability.faults():
                return
            await agent.sleep(ASK_INTERVAL)

    def _finished(self) -> list[str]:
        """Return the members that have run the job and returned their instances."""
        slot = self.slot
        me = self.agent.name
        others = [
            name
            for name in slot.roster
            if name not in (me, slot.failed_on)
            and name not in slot.unfinished
            and self.reporter.step_of(name) not in (Step.FAILED, Step.SKIPPED)
        ]
        return [*others, me] if self._waits_out_stable_for else others

    # The end.

    def _why_stopped(self, error: Stopped) -> str:
        """Return the reason to give; the member that has stopped the deploy may not be at fault."""
        stopper = self.slot.failed_on
        if not stopper:
            return str(error)
        failed = (name for name in self.slot.roster if self.reporter.step_of(name) is Step.FAILED)
        # n1 fails, so n2 skips its part. If n2's report reaches n3 first, n3 should still name n1.
        if self.reporter.step_of(stopper) is Step.SKIPPED:
            stopper = next(failed, stopper)
        fault = self._stability.first_fault() if self._watches_stability else ""
        return fault or f"it failed on {stopper}"

    def _leave_to_a_deploy(self) -> None:
        """End this catch-up without counting it as a failed attempt.

        The service stays withdrawn, so that the deploy begins with this member. If the deploy stops
        before it runs here, this member catches up again.
        """
        why = "a deploy goes first"
        # Before the job, this attempt has not changed what is installed: nothing to undo.
        if self._step not in (Step.RUNNING, Step.CHECKING):
            self.stop(why)
            return
        if self._current() is not None:
            self.withdrawals.put(at_step(self._withdrawal, Step.RUNNING))
        self.reporter.forget_attempt()
        # The machine has no way from these steps to SKIPPED. The record says SKIPPED all the same,
        # because other members may take a FAILED catch-up as a reason not to try theirs.
        self._enter(Step.FAILED)
        self.reporter.write(Step.SKIPPED, why)
        self._current_wait.cancel()

    def _end(self, step: Step, why: str = "") -> None:
        """Enter the final `step`, settle the withdrawal, answer the request and tell the others."""
        if self._step.is_final:
            return
        last = self._step
        self._enter(step)
        self.slot.close()
        self._stability.close()
        if step is not Step.DONE:
            self._leave_after_failure(last)
        outcome = dict(self._program_outcome)
        if why := why.encode()[:ERROR_MAX].decode(errors="ignore"):
            outcome.pop("exit", None)  # a reader takes a 0 for the success of the whole part
            outcome["skipped" if step is Step.SKIPPED else "error"] = why
            self.agent.logger.warning(
                "Job %r (%s) stops the deploy: %s", self.run.name, self.run.id, why
            )
        text = why or ("done" if step is Step.DONE else "the job has failed")
        if withdrawn := named(self.withdrawals.in_maintenance(self._service)):
            outcome["withdrawn"] = withdrawn[:100]
            text += f"; {withdrawn} stays in maintenance"
        if step is Step.DONE:
            if faults := list(self._stability.findings().items())[-UNHEALTHY_MAX:]:
                outcome["unhealthy"] = {name[:64]: fault for name, fault in faults}
            self.reporter.install(is_complete=True)
            # A restart that nobody has asked for does not make up for a failed deploy.
            unrepaired = self.reporter.installing_instead if self.run.is_scheduled else ()
            self.outcomes.deploy_succeeded(self.run.name, besides=unrepaired)
        else:
            outcome |= self._record_failure(last, text)
            is_at_fault = last in (Step.RUNNING, Step.CHECKING) and not self._objection
            if is_at_fault and self._served_nothing:
                outcome["served_nothing"] = True  # so that serfctl can suggest -except
        self.run.answer(**outcome)
        self._say(text, is_drained=bool(withdrawn))
        # Update this node's problems and tags, which can now quote the reason that `_say` stored.
        self.withdrawals.make_known()

    def _record_failure(self, last: Step, text: str) -> dict[str, str]:
        """Note that the rollout has failed at the step `last`; return what its answer gains."""
        consequence = consequence_of(
            last,
            is_catch_up=self.is_catch_up,
            was_stopped=bool(self._objection),
            is_withdrawn=bool(self.withdrawals.of(self._service)),
            is_superseded=bool(self._job.converge and self.reporter.newer_success),
            is_refused=self._is_too_early and last is Step.WAITING and not self._finished(),
        )
        if consequence is Consequence.NONE:
            return {}
        # A rollback is mentioned only if the job has run somewhere: here, or on a finished member.
        has_changed = last not in BEFORE_THE_JOB or self._finished()
        rollback = self.reporter.rollback if has_changed else None
        cause = failure_text(
            self.reporter.record, text, is_catch_up=self.is_catch_up, rollback=rollback
        )
        self.outcomes.deploy_failed(
            self.run.name,
            cause,
            is_problem=consequence is Consequence.PROBLEM,
            has_begun=last is not Step.WAITING,
        )
        return {"rollback": rollback.as_goal[:GOAL_MAX]} if rollback else {}

    def _leave_after_failure(self, last: Step) -> None:
        """Keep the service withdrawn if the job may have broken it; `last` is the failed step.

        If the job has not started, restore the withdrawal from before this run, or none.
        """
        withdrawals = self.withdrawals
        current = self._current()
        if last in BEFORE_THE_JOB:
            if current is not None:
                earlier = [
                    withdrawal
                    for withdrawal in self._left_before
                    if withdrawal.scope == current.scope
                ]
                if earlier:
                    withdrawals.put(earlier[0])
                else:
                    withdrawals.release(current)
        elif self._waits_out_stable_for and self.reporter.rollback:
            # The service is back in use and will be rolled back. It is not withdrawn even if it is
            # critical, so that it may recover like those of the members that finished earlier.
            pass
        elif last is Step.RUNNING or current is not None or not self._passes_checks():
            # The service stays out, or goes out again: the job itself has failed (even if an
            # operator has ended the maintenance meanwhile), or the service has not returned yet, or
            # it has returned and fails its checks.
            withdrawals.put(at_step(self._withdrawal, Step.FAILED, is_catch_up=self.is_catch_up))

    def _current(self) -> Withdrawal | None:
        """Return this deploy's withdrawal of the service from the registry; None once ended."""
        own = (
            withdrawal
            for withdrawal in self.withdrawals.of(self._service)
            if withdrawal.run == self.run.id
        )
        return next(own, None)

    def _passes_checks(self) -> bool:
        """Whether the service has instances here, and passes the checks that `undrain` awaits."""
        agent = self.agent
        instances = self.withdrawals.instances(self._service)
        if not instances or agent.me.tags.get("health") == "critical":
            return False
        awaited = agent.registry.returns.awaited_in(self._withdrawal.scope, is_deploy=True)
        return not any(map(agent.registry.returns.why_not_ready, awaited))

    # News.

    def _instance_names(self) -> str:
        return named(self.withdrawals.instances(self._service) or [self._job.drain])

    def _show_drain_progress(self, state: DrainState) -> None:
        """Note the progress of draining or restoring the service, and announce any wait."""
        if self._step.is_final:
            return
        # `undrain` gets to these stages when the checks have passed and the withdrawal has ended.
        if self._step is Step.CHECKING and state.stage in ("readers", "delay"):
            self._enter(Step.RETURNING)
        self._say_wait_timer.cancel()
        if state.waiting:
            self._awaited_text = state.text
            self._say_wait_timer.set(self._said_at + QUIET_TIME - self.agent.reactor.seconds())

    def _say(self, text: str, *, is_drained: bool = True) -> None:
        self._say_wait_timer.cancel()
        self._said_at = self.agent.reactor.seconds()
        self.reporter.say(self._step, text, is_drained=is_drained)

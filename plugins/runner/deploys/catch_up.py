"""`CatchUp`: compares what this member has installed of a service with what it should have.

It should have the last deploy that has succeeded. A difference is a problem. With `converge`, the
member also runs that deploy's job by itself, once; `peers.py` has the brakes on that.
"""

from collections.abc import Mapping
from functools import partial
from typing import NamedTuple, Protocol

from serfd.hooks import Agent, NodeProblem, ProblemSlot, Selection, Status, Timer, Watch
from serfd.hooks._bundled import may_act, situation_of

from ..jobs import Job
from ..messages import Gate, Refused, Start
from ..timing import ASK_INTERVAL, HOLD_TIME
from .catch_up_rules import Course, Facts, course, keeps_hold
from .exchange import Exchange
from .ledger import Ledger
from .older_releases import adopt_older_parts
from .peers import Peers, Standing
from .records import Record
from .withdrawals import Withdrawals


class Deployer(Protocol):
    """The methods of `Deploys` that `CatchUp` calls."""

    def is_target(self, job: Job) -> bool:
        """Whether a deploy with this job would include this member."""

    def roster(self, job: Job) -> list[str]:
        """Return the names of the living members that a deploy with this job would include."""

    def is_busy(self, service: str) -> bool:
        """Whether another deploy, a job's program or the plugin's stop prevents a deploy now."""

    async def run_alone(self, record: Record, argv: list[str]) -> str:
        """Take this member through the steps of a deploy; return why that has failed, or ""."""


class _Target(NamedTuple):
    """The last successful deploy of a service, as it concerns this member."""

    record: Record | None = None
    job: Job | None = None
    argv: list[str] | None = None
    """The command with which this member can catch up."""
    difference: str = ""
    """A sentence on how the installed deploy differs from this one; empty if it does not."""
    remedy: str = ""
    """Without `argv`, what an operator must do."""


class CatchUp:
    """Notices that this member lacks the wanted version of one service, and may install it."""

    def __init__(
        self, agent: Agent, service: str, jobs: Mapping[str, Job], deployer: Deployer,
        *, ledger: Ledger, exchange: Exchange, gate: Gate, withdrawals: Withdrawals,
    ) -> None:  # fmt: skip
        self._agent, self._service, self._deployer = agent, service, deployer
        self._jobs = {name: job for name, job in jobs.items() if job.drain.lower() == service}
        self._ledger, self._exchange = ledger, exchange
        self._gate, self._withdrawals = gate, withdrawals
        self._problem = ProblemSlot(agent.report_problem)
        self._timer = Timer.in_plugin(agent, self._review)
        self._patient_until = agent.reactor.seconds() + HOLD_TIME
        """The reactor time until which a member that has just started keeps the service withdrawn
        while it has not heard from the others."""
        self._members: Watch | None = None
        """Reports each change of a member while this member waits to catch up; otherwise None."""
        self._failed_in_round = -1
        """The value of `Exchange.rounds` when an attempt last failed before it had run the job. The
        next attempt waits for a later round, so the service is not drained without a pause."""
        self._obstacle = ""
        """Why the last attempt to catch up has ended before the job could run."""
        self._is_attempting = False
        self._course = Course.NOTHING
        self._standing = Standing.DIFFERS
        """What this member tells the others, apart from a claim and from a failed attempt."""
        self._peers: Peers | None = None
        self._asked_in_round = -1
        """The value of `Exchange.rounds` when this member, being stopped, has last asked."""

    def standing(self, deploy: str) -> Standing:
        """Return where this member stands with the deploy that has this id."""
        installed = self._ledger.installed(self._service)
        if self._peers and self._peers.is_claiming:
            return Standing.CLAIMING
        if self._is_attempting or self._standing is Standing.WAITING:
            return self._standing
        if installed.id != deploy:
            return Standing.DIFFERS if installed.id else self._standing
        if installed.is_complete:
            return Standing.CURRENT
        return Standing.FAILED if installed.is_catch_up else Standing.DIFFERS

    @property
    def holds_others_up(self) -> bool:
        """Whether members with serfd 0.6.0 that come after this one must not catch up now."""
        return self._course not in (Course.NOTHING, Course.TELL)

    async def have_all_converged(self) -> bool:
        """Whether no deploy is under way, and all living members have the wanted version."""
        target = self._target()
        if not (target.record and target.job and self._peers):
            return False
        is_running = any(each.unfinished for each in self._ledger.of(self._service))
        if is_running or self.standing(target.record.id) is not Standing.CURRENT:
            return False
        return await self._peers.are_current(partial(self._deployer.roster, target.job))

    def review_soon(self) -> None:
        """Compare the installed deploy with the wanted one in the reactor's next iteration."""
        self._timer.set_within(0)

    def hold_back(self) -> None:
        """Withdraw the service until the others have said whether this member has missed a deploy.

        Call it when serfd starts. It is needless after a stop that was shorter than a deploy, and
        on the only member that has the service.
        """
        agent, ledger, service = self._agent, self._ledger, self._service
        members = {name for each in ledger.of(service) for name in (*each.parts, *each.left_out)}
        for name, job in self._jobs.items():
            has_service = ledger.installed(service).id or self._deployer.is_target(job)
            may_have_missed = ledger.seconds_stopped >= job.drain_delay + job.healthy_for
            is_concerned = job.converge and has_service and Selection(tags=job.tags)(agent.me)
            if is_concerned and may_have_missed and members != {agent.name}:
                self._withdrawals.hold(name)

    def _review(self) -> None:
        agent, ledger, service = self._agent, self._ledger, self._service
        adopt_older_parts(ledger, service, agent.name)
        target = self._target()
        facts = self._facts(target)
        if self._withdrawals.is_held(service) and not keeps_hold(facts):
            self._withdrawals.end_hold(service)
            facts = self._facts(target)  # its instances may serve now
        self._course = decided = course(facts)
        if decided is Course.SERVE and target.job:
            self._obstacle = f"fewer than {target.job.healthy_min} other instances are healthy"
        elif not decided.is_pending:
            self._obstacle, self._failed_in_round = "", -1
        self._problem.set(self._problem_of(target, decided) if facts.is_target else None)
        is_held = self._withdrawals.is_held(service)
        self._watch_members(is_waiting=decided.is_pending or decided is Course.STOP or is_held)
        if is_held and not facts.has_waited and not self._timer.is_set:
            self._timer.set_at(self._patient_until)
        self._act(target, decided, is_informed=facts.is_informed)

    def _act(self, target: _Target, decided: Course, *, is_informed: bool) -> None:
        if self._is_attempting:
            return
        self._standing = Standing.CURRENT if decided is Course.NOTHING else Standing.DIFFERS
        if not (target.record and target.job and target.argv and is_informed):
            return
        if decided is Course.BEGIN:
            self._is_attempting = True
            self._standing = Standing.WAITING if self._serves() else Standing.REPAIRING
            _ = self._agent.as_task(self._attempt(target.record, target.job, target.argv))
        elif decided is Course.STOP and self._asked_in_round < self._exchange.rounds:
            self._asked_in_round = self._exchange.rounds
            _ = self._agent.as_task(self._ask_again(self._brakes(target.record)))

    def _target(self) -> _Target:
        if (wanted := self._ledger.wanted(self._service)) is None:
            return _Target()
        if self._peers is None or self._peers.deploy != wanted.id:
            self._peers = Peers(self._agent, self._exchange, wanted)
        job = self._jobs.get(wanted.job)
        argv, remedy = self._command(wanted, job)
        difference = self._difference(wanted, converges=argv is not None)
        return _Target(wanted, job, argv, difference, remedy)

    def _facts(self, target: _Target) -> Facts:
        agent, job, installed = self._agent, target.job, self._ledger.installed(self._service)
        # Only a member that may catch up looks at all others, and at its programs.
        acting_job = job if target.difference and target.argv else None
        return Facts(
            differs=bool(target.difference),
            can_converge=target.argv is not None,
            is_target=self._is_target(target),
            is_informed=self._exchange.is_settled and may_act.may_take_turns(situation_of(agent)),
            has_waited=agent.reactor.seconds() >= self._patient_until,
            has_tried=bool(target.record and target.record.id == installed.id)
            and installed.is_catch_up,
            is_attempting=self._is_attempting,
            others_serve=acting_job is not None and self._do_others_serve(acting_job),
            is_braked=bool(acting_job and target.record and self._brakes(target.record)),
            serves_minimum=bool(acting_job and acting_job.healthy_min) and self._serves(),
            is_free=acting_job is not None and self._is_free(),
        )

    def _is_target(self, target: _Target) -> bool:
        """Whether this member should have the wanted version."""
        job, ledger = target.job, self._ledger
        if job and job.stable_for and target.record and not ledger.has_missed(target.record):
            # The failed deploy that has changed this member may have left it without an instance.
            is_changed = ledger.installed(self._service).id not in ("", target.record.id)
            if is_changed and Selection(tags=job.tags)(self._agent.me):
                return True
        return any(map(self._deployer.is_target, [job] if job else self._jobs.values()))

    def _problem_of(self, target: _Target, decided: Course) -> NodeProblem | None:
        if not target.difference:
            return None
        remedy = target.remedy
        if decided.is_pending:
            remedy = "wait: it catches up by itself" + (self._obstacle and f"; {self._obstacle}")
        elif decided is Course.GIVE_UP:
            remedy = "its one attempt to catch up has failed: correct the cause, and deploy again"
        elif decided is Course.STOP and target.record:
            where = self._brakes(target.record)[0]
            remedy = f"catching up has failed on {where}: correct the cause, and deploy again"
        return NodeProblem(
            "deploy", target.difference, remedy,
            subject=f"version of {self._service}", may_pass=decided.is_pending,
            due_to=f"deploy {target.record.job}" if target.record else "",
        )  # fmt: skip

    def _watch_members(self, *, is_waiting: bool) -> None:
        """Follow the other members only while their instances decide when this one may go on."""
        if is_waiting and self._members is None:
            self._members = self._agent.watch(
                lambda _: True, lambda _: self.review_soon(), trusted=False
            )
        elif not is_waiting and self._members is not None:
            self._members.close()
            self._members = None

    def _difference(self, wanted: Record, *, converges: bool) -> str:
        """Return a sentence on how the installed deploy differs from the wanted one, or ""."""
        ledger, service = self._ledger, self._service
        installed = ledger.installed(service)
        if ledger.has_missed(wanted):
            has = f", and has version {installed.version}" if installed.version else ""
            return f"{service} has missed {wanted.title} (job {wanted.job}){has}"
        if installed.id == wanted.id:
            if installed.is_complete:
                return ""
            return f"{service} has not caught up with {wanted.title} (job {wanted.job})"
        own = ledger.get(installed.id)
        if not (converges and installed.id) or (own is not None and own.unfinished):
            return ""
        return f"{service} was changed by a deploy that has failed, and differs from {wanted.title}"

    def _command(self, wanted: Record, job: Job | None) -> tuple[list[str] | None, str]:
        """Return the command with which this member can catch up, or what an operator must do."""
        if job is None or not job.converge:
            return None, "repeat that deploy; with converge = true, a member does so by itself"
        try:
            if not wanted.request:
                raise Refused("the job had no converge then")
            start, is_signed = self._gate.open(wanted.request.encode(), Start)
            if not is_signed or (start.id, start.job) != (wanted.id, wanted.job):
                raise Refused("it is not signed")
            return job.argv(start.args), ""
        except Refused as error:
            return None, f"repeat that deploy, whose request cannot be used again: {error}"

    def _serves(self) -> bool:
        agent = self._agent
        return any(each.is_healthy for each in agent.catalog.instances([agent.me], self._service))

    def _do_others_serve(self, job: Job) -> bool:
        """Whether other members have `healthy_min` healthy instances, and at least one."""
        agent = self._agent
        others = [it for it in agent.members(status=Status.ALIVE) if it.name != agent.name]
        instances = agent.catalog.instances(others, self._service)
        return sum(each.is_healthy for each in instances) >= max(1, job.healthy_min)

    def _is_free(self) -> bool:
        is_expected = any(
            self._agent.name in it.unfinished for it in self._ledger.of(self._service)
        )
        is_busy = is_expected or self._deployer.is_busy(self._service)
        return not is_busy and self._exchange.rounds > self._failed_in_round

    def _has_something_to_lose(self, wanted: Record) -> bool:
        """Whether this member serves, or would if it did not hold back a newer version."""
        ledger, service = self._ledger, self._service
        is_newer = ledger.installed(service).is_complete and not ledger.has_missed(wanted)
        return self._serves() or (is_newer and self._withdrawals.is_held(service))

    def _brakes(self, wanted: Record) -> list[str]:
        """Return the members whose failures forbid this one to catch up."""
        failed_on = self._peers.failed_on(wanted) if self._peers else []
        return failed_on if failed_on and self._has_something_to_lose(wanted) else []

    async def _attempt(self, wanted: Record, job: Job, argv: list[str]) -> None:
        ledger, service = self._ledger, self._service
        try:
            before = ledger.installed(service)
            if not await self._has_turn(wanted, job):
                await self._agent.sleep(ASK_INTERVAL)  # no event announces the end of their turn
                return
            # The questions take time, and may have brought newer records.
            now_wanted = ledger.wanted(service) or wanted
            is_overtaken = ledger.installed(service) != before or now_wanted.id != wanted.id
            if not (is_overtaken or self._brakes(now_wanted) or self._deployer.is_busy(service)):
                if self._standing is Standing.WAITING:
                    self._standing = Standing.WORKING
                self._obstacle = await self._deployer.run_alone(wanted, argv)
                self._standing = Standing.DIFFERS
                if ledger.installed(service) == before:
                    self._failed_in_round = self._exchange.rounds
        finally:
            self._is_attempting = False
            self.review_soon()

    async def _has_turn(self, wanted: Record, job: Job) -> bool:
        """Ask the other members; one that serves nothing does not wait for them."""
        assert self._peers is not None
        peers, members = self._peers, partial(self._deployer.roster, job)
        if self._standing is Standing.WAITING:
            return await peers.has_place(members, job.at_once or 1)
        if self._has_something_to_lose(wanted):
            await peers.ask(members())  # for `_brakes`
        return not self._serves()

    async def _ask_again(self, members: list[str]) -> None:
        """Ask the members whose failures stop this one whether a deploy has repaired them."""
        assert self._peers is not None
        await self._peers.ask(members)
        self.review_soon()

"""`Withdrawals`: the services that rolling deploys have taken out of use on this member.

A withdrawal's scope is a service, an instance or the whole member. serfd's registry stores each
withdrawal with its run and its step, so no crash can leave an instance withdrawn without saying
why. A step in `ENDINGS` means that the deploy has failed or was interrupted.

Say a deploy's job removes n2's only instance, and then fails. n2 keeps the service withdrawn, and
sets a tag that says so. The others would otherwise see a member without the service, and not count
n2 among the members of the deploy that brings the fix.
"""

import shlex
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from serfd.hooks import Agent, Member, NodeProblem, ProblemSet, Withdrawal
from serfd.hooks._bundled import is_declared

from ..jobs import Job
from .stability import own_instances
from .steps import ENDINGS, HELD, INTERRUPTED, Step

NODE: Final = ""
"""Stands for the whole member where the id of an instance is expected."""

_TAG_PREFIX: Final = "deploy~"
_DOWN_PREFIX: Final = _TAG_PREFIX + "down~"
"""The rules for expected services read the tags with this prefix (docs/concepts/services.md)."""


class Explanation(NamedTuple):
    """The texts for the problem that this node lists if a failed deploy has left a withdrawal."""

    why: str
    retried: str = ""
    """What serfd keeps trying to install by itself, such as `version 1.2`; otherwise empty."""
    output: str = ""
    """The command or the file that shows the job's output; empty if that is unknown."""


def is_left_without_instance(member: Member, service: str) -> bool:
    """Whether a member has no instance of a service, and a deploy keeps it in maintenance there."""
    return _TAG_PREFIX + service.lower() in member.tags


def at_step(withdrawal: Withdrawal, step: str, *, is_catch_up: bool = False) -> Withdrawal:
    """Return a copy of a deploy's withdrawal with a new `step`, and a `reason` that matches it.

    docs/spec/draining.md defines the wording of the reason.
    """
    how = ENDINGS.get(step, "is under way")
    if is_catch_up and step == Step.FAILED:
        how = "could not be repeated here"
    return replace(
        withdrawal, step=str(step), reason=f"deploy {withdrawal.run} {how} (job {withdrawal.job})"
    )


def named(instances: Iterable[str]) -> str:
    """Return the ids of instances as a list for people, in which `NODE` reads "the node"."""
    return ", ".join(instance or "the node" for instance in instances)


def end_orphaned_holds(agent: Agent, jobs: Mapping[str, Job]) -> None:
    """End the holds whose jobs have left the settings, so that no `CatchUp` may end them."""
    for withdrawal in agent.registry.withdrawals():
        job = jobs.get(withdrawal.job)
        if withdrawal.step == HELD and not (job and job.drain):
            _ = agent.registry.release(withdrawal).addErrback(lambda _: None)


class Withdrawals:
    """Manages the withdrawals with which deploys take this member's services out of use.

    A withdrawal that a failed deploy leaves behind is listed as a problem, also while a later
    deploy tries to repair the service.
    """

    def __init__(self, agent: Agent, jobs: Mapping[str, Job]) -> None:
        self._agent = agent
        self._service_by_job = {name: job.service for name, job in jobs.items() if job.drain}
        self._problems = ProblemSet(agent.report_problem)
        self._left_by_failures: dict[tuple[str, str], tuple[Withdrawal, Explanation]] = {}
        """By scope, the withdrawals of failed deploys that are listed as problems, and why."""
        self._broken: set[str] = set()
        """The services whose instances here are critical or gone, or were so before a deploy."""

    def start(self, explain: Callable[[Withdrawal], Explanation]) -> None:
        """Keep the problems and tags up to date from now on.

        `explain(withdrawal)` returns why a failed deploy has left that withdrawal.
        """
        agent = self._agent
        self._explain = explain
        # `make_known` runs whenever a withdrawal or this member changes; `close` ends the former.
        self.close = agent.registry.follow_withdrawals(self.make_known)
        agent.watch(lambda member: member.name == agent.name, self.make_known, trusted=False)
        self.make_known()

    def instances(self, service: str) -> list[str]:
        """Return the ids of this member's instances of a service.

        Returns `[NODE]` if the member offers the service only through its tags.
        """
        me = self._agent.me
        found = self._agent.catalog.services_of(me, service)
        declared = [instance.id for instance in found if is_declared(me, instance)]
        return [NODE] if found and not declared else declared

    def new(self, run: str, job: str) -> Withdrawal:
        """Build, but do not apply, the withdrawal that takes a job's service out of use."""
        service = self._service_by_job[job]
        # A service that only tags imply cannot be withdrawn alone; "" drains the whole member.
        scope = "" if NODE in self.instances(service) else service
        return at_step(Withdrawal(author="deploy", service=scope, run=run, job=job), Step.DRAINING)

    def of(self, service: str) -> list[Withdrawal]:
        """Return the withdrawals that deploys have made here of `service`, a name in lower case."""
        instances = self.instances(service)
        return [
            withdrawal
            for withdrawal in self._all()
            # A withdrawal without a `service` is for one instance or for the whole member. It
            # belongs to this service by its job, or by that instance.
            if service in (withdrawal.service, self._service_by_job.get(withdrawal.job))
            or (not withdrawal.service and withdrawal.instance in instances)
        ]

    def in_maintenance(self, service: str) -> list[str]:
        """Return the ids of this member's instances of a service that anybody has withdrawn.

        If a deploy has withdrawn the service and it has no instance here, return its name.
        """
        # This has the ids of the instances in maintenance, and `NODE` if the whole member is.
        withdrawn = self._agent.registry.maintenance()
        if instances := self.instances(service):
            return [
                instance for instance in instances if instance in withdrawn or NODE in withdrawn
            ]
        return [service] if self.of(service) else []

    def put(self, withdrawal: Withdrawal) -> None:
        """Take a service out of use with this withdrawal, replacing an earlier one of a deploy."""
        stored = self._agent.registry.withdraw(withdrawal)
        _ = stored.addErrback(lambda _: None)  # the registry reports a file that fails

    def release(self, withdrawal: Withdrawal) -> None:
        """End a deploy's withdrawal. An operator's maintenance of the same instances stays."""
        _ = self._agent.registry.release(withdrawal).addErrback(lambda _: None)

    def hold(self, job: str) -> None:
        """Keep a job's service out of use until `end_hold`, in case a deploy was missed here.

        Does nothing if a deploy has withdrawn the service already.
        """
        reason = "it may have missed a deploy, and returns when it has the right version"
        hold = replace(self.new("", job), step=HELD, reason=reason)
        earlier = self.of(self._service_by_job[job])
        # Another plugin may since have set the tag that implies the service. A hold on the service
        # alone hides no such instance.
        too_narrow = [old for old in earlier if old.step == HELD and old.service != hold.service]
        if not earlier or (earlier == too_narrow and not hold.service):
            self.put(hold)
            for old in too_narrow:
                self.release(old)

    def is_held(self, service: str) -> bool:
        """Whether a service is kept out of use because this member may have missed a deploy."""
        return any(withdrawal.step == HELD for withdrawal in self.of(service))

    def is_kept_out(self, service: str) -> bool:
        """Whether a deploy has withdrawn a service, and no operator has returned any of it."""
        return any(
            withdrawal.step != HELD and withdrawal.is_lasting and not withdrawal.returned
            for withdrawal in self.of(service)
        )

    def end_hold(self, service: str) -> None:
        """Put a service that `hold` has withdrawn back into use, unless a deploy now has it."""
        for withdrawal in self.of(service):
            if withdrawal.step == HELD:
                self.release(withdrawal)

    def end_failed(self, service: str, jobs: Collection[str]) -> None:
        """End the withdrawals of a service that failed or interrupted runs of these jobs left."""
        for withdrawal in self.of(service):
            if withdrawal.step in ENDINGS and withdrawal.job in jobs:
                self.release(withdrawal)

    def mark_interrupted(self) -> dict[str, list[str]]:
        """At the plugin's start, mark the withdrawals of unfinished runs as interrupted.

        Return the names of what each such run has withdrawn, by the run's id.
        """
        found: dict[str, list[str]] = {}
        for withdrawal in self._all():
            if withdrawal.step != HELD and withdrawal.step not in ENDINGS:
                found.setdefault(withdrawal.run, []).append(withdrawal.scope.name)
                self.put(at_step(withdrawal, INTERRUPTED))
        return found

    def make_known(self, _: object = None) -> None:
        """Update the problems and tags that follow from the withdrawals."""
        withdrawals = [withdrawal for withdrawal in self._all() if withdrawal.step != HELD]
        services = set(map(self._service_of, withdrawals))
        missing = {service for service in services if service and not self.instances(service)}
        in_progress = {
            self._service_of(withdrawal)
            for withdrawal in withdrawals
            if withdrawal.step not in ENDINGS
        }
        # A later deploy replaces a failed one's withdrawal with its own. The old problem is kept
        # while that deploy is in progress, since the service is not repaired yet.
        self._left_by_failures = {
            key: left
            for key, left in self._left_by_failures.items()
            if self._service_of(left[0]) in in_progress
        }
        self._left_by_failures |= {
            withdrawal.scope: (withdrawal, self._explain(withdrawal))
            for withdrawal in withdrawals
            if withdrawal.step in ENDINGS
        }
        left = self._left_by_failures.values()
        self._problems.replace(_problem(*leftover, missing) for leftover in left)
        # Maintenance hides an instance's health. So `_broken` is measured only for services that
        # are not withdrawn, and for the others it keeps what it said before the withdrawal.
        others = set(self._service_by_job.values()) - services
        self._broken = (self._broken & services) | set(filter(self._is_broken, others))
        # Maintenance normally excuses an outage. It must not if the service was broken here before
        # and is served nowhere, or if a failed deploy has left it; unless an operator wants it out.
        down = {service for service in self._broken & services if not self._is_served(service)}
        down |= {self._service_of(withdrawal) for withdrawal, _ in left} - {""}
        self._set_tags(
            {_TAG_PREFIX + service: "no-instance" for service in sorted(missing)}
            | {
                _DOWN_PREFIX + service: "1"
                for service in sorted(down)
                if not self._is_taken_out(service)
            }
        )

    def _is_broken(self, service: str) -> bool:
        own = own_instances(self._agent, service)
        # This is also true without any instance.
        return all(instance.health == "critical" for instance in own)

    def _is_served(self, service: str) -> bool:
        return any(instance.is_healthy for instance in self._agent.services(service))

    def _is_taken_out(self, service: str) -> bool:
        """Whether an operator, too, has put this member's instances of a service in maintenance."""
        instances = self.instances(service)
        return any(
            withdrawal.service == service
            if withdrawal.service
            else withdrawal.instance in instances
            for withdrawal in self._agent.registry.withdrawals()
            # Only an operator's withdrawal whose end was not ordered is attended.
            if not withdrawal.is_unattended
        )

    def _all(self) -> list[Withdrawal]:
        return [
            withdrawal
            for withdrawal in self._agent.registry.withdrawals()
            if withdrawal.author == "deploy"
        ]

    def _service_of(self, withdrawal: Withdrawal) -> str:
        return withdrawal.service or self._service_by_job.get(withdrawal.job, "")

    def _set_tags(self, wanted: Mapping[str, str]) -> None:
        """Set the tags that name the services which a deploy leaves without an instance, or down.

        The former make the next deploy of such a service include this member. The latter tell other
        members that this maintenance excuses no outage.
        """
        agent = self._agent
        current = {
            tag: value for tag, value in agent.me.tags.items() if tag.startswith(_TAG_PREFIX)
        }
        if wanted != current:
            # The tags are announced without waiting for the disk.
            changed = agent.update_tags(wanted, delete=list(current), store_first=False)
            _ = changed.addErrback(
                lambda why: agent.logger.warning("Failed to tag a deploy's target: %s", why.value)
            )


def _problem(withdrawal: Withdrawal, explanation: Explanation, missing: set[str]) -> NodeProblem:
    """Return the problem of a withdrawal that stays; the `missing` services have no instance."""
    why, retried, output = explanation
    name = withdrawal.scope.name
    command = "serfctl maint -disable" + (f" -service {shlex.quote(name)}" if name else "")
    cause = f"{named([name])} stays in maintenance: {why}"
    if retried:
        remedy = f"serfd keeps trying to install {retried}: if that fails, correct the cause"
    elif withdrawal.service in missing:
        remedy = f"it has no instance now: run the job again, or give it up with {command}"
    else:
        remedy = f"run the job again, or repair it and type {command} -wait"
    if output:
        remedy += f"; for the job's output, see {output}"
    return NodeProblem(
        "deploy", cause, remedy, subject=withdrawal.job, is_outage=True, may_pass=False
    )

"""`ReturnLimit`: notices maintenance that should have ended by itself, and has not.

What an overdue withdrawal covers counts as down. The withdrawal itself stays, so that load
balancers get no instance that has not passed its checks.
"""

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import InitVar, dataclass
from math import inf
from typing import NamedTuple

from serfd.agent.running_node import RunningNode
from serfd.base.problem_ids import problem_id
from serfd.base.problems import NodeProblem, ProblemSet
from serfd.events import Service
from serfd.features.services.definitions import NODE
from serfd.features.services.maintenance import Maintenance
from serfd.features.services.returns import Returns
from serfd.features.services.withdrawals import (
    VERSION_UNKNOWN,
    WHOLE_NODE,
    Withdrawal,
    is_undrained,
)
from serfd.system.timer import Timer


class _UnattendedSince(NamedTuple):
    date: float
    """Seconds since 1970, which are stored because they outlast a reboot."""
    at: float
    """The same moment on the reactor's clock, which no correction of the date affects."""


@dataclass(eq=False, repr=False)
class ReturnLimit:
    """Times the unattended withdrawals, and reports those that are overdue as outages."""

    _node: RunningNode
    _maintenance: Maintenance
    _returns: Returns
    expired: InitVar[Callable[[], None]]

    def __post_init__(self, expired: Callable[[], None]) -> None:
        """`expired` runs when a withdrawal becomes overdue, and must lead to `find_overdue`."""
        self.timeout = inf
        """The setting `return_timeout` in seconds; infinite until it is configured."""
        self._beginnings: dict[str, _UnattendedSince] = {}
        """The beginning of each unattended withdrawal, under the key that `_key` returns."""
        self._overdue: set[str] = set()
        self._timer = Timer(self._node.reactor, expired)
        self._problems = ProblemSet(self._node.report_problem)

    def resume(self, dates: Mapping[str, float]) -> None:
        """Continue with what `dates` returned before a restart. A future date counts as now."""
        date = self._node.wall_clock()
        now = self._node.reactor.seconds()
        self._beginnings = {
            k: _UnattendedSince(began, now - max(0, date - began)) for k, began in dates.items()
        }

    def dates(self) -> dict[str, float]:
        """Return when each unattended withdrawal began, in seconds since 1970, for storing."""
        self._update_beginnings()
        return {key: beginning.date for key, beginning in self._beginnings.items()}

    def find_overdue(self) -> None:
        """Find the withdrawals that are overdue now, and set the timer for the next one."""
        self._update_beginnings()
        now = self._node.reactor.seconds()
        deadlines = {
            key: beginning.at + self.timeout for key, beginning in self._beginnings.items()
        }
        self._overdue = {key for key, deadline in deadlines.items() if deadline <= now}
        self._timer.set_at(
            min((deadline for deadline in deadlines.values() if deadline > now), default=inf)
        )
        of_node = self._maintenance.withdrawals.of(WHOLE_NODE)
        self._maintenance.set_overdue(
            is_overdue=any(_key(withdrawal) in self._overdue for withdrawal in of_node)
        )

    def reboot_overdue_at(self) -> float:
        """Return when the return from an undrained reboot is overdue, on the reactor's clock."""
        # The latest reboot counts: an instance that has not returned keeps an earlier beginning.
        keys = map(_key, filter(is_undrained, self._maintenance.withdrawals))
        beginnings = [self._beginnings[key].at for key in keys if key in self._beginnings]
        return max(beginnings, default=self._node.reactor.seconds()) + self.timeout

    def has_no_time_to_start(self, instance: str) -> bool:
        """Whether an instance is withdrawn only until its checks pass, and that excuses no failure.

        Its return is overdue, or it was down before the reboot. While such an instance fails a
        check, it is announced as critical like any other.
        """
        covering = self._maintenance.withdrawals.covering(instance)
        return bool(covering) and all(
            withdrawal.is_ending
            and (_key(withdrawal) in self._overdue or instance in withdrawal.were_down)
            for withdrawal in covering
        )

    def awaited_in_vain(self) -> list[Withdrawal]:
        """Return the overdue parts of a reboot's withdrawal whose instances do not exist."""
        withdrawals = self._maintenance.withdrawals
        return [
            withdrawal
            for withdrawal in (withdrawals if self._overdue else ())
            if withdrawal.is_from_node
            and _key(withdrawal) in self._overdue
            and not withdrawals.instances_in(withdrawal.scope)
        ]

    def report(self, announced: Iterable[Service]) -> None:
        """List a problem for each overdue withdrawal, given this node's announced instances.

        An instance that is announced as critical needs none, because all members see its outage.
        Nor does a rebooted standby: its instances were critical before the reboot too.
        """
        self._problems.replace(self._overdue_problems(announced) if self._overdue else ())

    def stop(self) -> None:
        """Cancel the timer, because the daemon is stopping."""
        self._timer.cancel()

    # Steps.

    def _update_beginnings(self) -> None:
        """Note the time for each new unattended withdrawal, and forget those that have ended.

        A withdrawal keeps its beginning when it is replaced, as by the next step of a deploy, and
        when the node's withdrawal for a reboot is handed down to an instance.
        """
        before = self._beginnings
        now = _UnattendedSince(self._node.wall_clock(), self._node.reactor.seconds())
        of_reboot = before.get(_key(Withdrawal(author="shutdown")), now)
        self._beginnings = {
            _key(withdrawal): before.get(
                _key(withdrawal), of_reboot if withdrawal.is_from_node else now
            )
            for withdrawal in self._maintenance.withdrawals
            if withdrawal.is_unattended and not self._holds_nothing(withdrawal)
        }

    def _holds_nothing(self, withdrawal: Withdrawal) -> bool:
        """Whether a service is withdrawn only in case an instance with an old version appears."""
        if withdrawal.step != VERSION_UNKNOWN or not withdrawal.service:
            return False
        return not self._maintenance.withdrawals.instances_in(withdrawal.scope)

    def _overdue_problems(self, announced: Iterable[Service]) -> Iterator[NodeProblem]:
        critical = {service.id for service in announced if service.health == "critical"}
        withdrawals = self._maintenance.withdrawals
        # What a person keeps in maintenance is no outage, even if an overdue withdrawal covers it
        # too. That goes for the node here, and for a scope and an instance below.
        if self._is_held_by_person(NODE):
            return
        for withdrawal in withdrawals:
            if _key(withdrawal) not in self._overdue:
                continue
            if not all(other.is_unattended for other in withdrawals.of(withdrawal.scope)):
                continue
            if self._returns.may_wait_as_standby(withdrawal):
                continue
            instances = withdrawals.instances_in(withdrawal.scope)
            away = [
                instance
                for instance in instances
                if instance not in critical
                and instance not in withdrawal.returned
                and not self._is_held_by_person(instance)
            ]
            # A deploy may have lost all instances of its service. A single instance that is gone
            # has been stopped or deregistered on purpose.
            if away or (withdrawal.service and not instances):
                yield self._problem(withdrawal, away)

    def _is_held_by_person(self, instance: str) -> bool:
        return "operator" in self._maintenance.authors(instance)

    def _problem(self, withdrawal: Withdrawal, away: list[str]) -> NodeProblem:
        name = withdrawal.scope.name
        if withdrawal.is_ending:
            why = next(filter(None, map(self._returns.why_not_ready, away)), "it has no instance")
            action = "repair it"
        elif withdrawal.author == "shutdown":
            why = "serfd has not been restarted"
            action = "restart serfd or the host"
        else:
            why = withdrawal.reason or "a deploy has withdrawn it"
            action = "complete the deploy"
        option = f" -service {shlex.quote(name)}" if name else ""
        return NodeProblem(
            "return",
            f"{name or 'this member'} has not returned from maintenance within "
            f"{self.timeout:g} s (return_timeout): {why}",
            f"{action}; serfctl maint -disable{option} ends the maintenance, and -enable keeps it",
            subject=name or "member",
            is_outage=True,
            may_pass=False,
            due_to=problem_id("deploy", withdrawal.job) if withdrawal.job else "",
        )


def _key(withdrawal: Withdrawal) -> str:
    """Return the text that identifies a withdrawal in the stored file: `deploy service web`."""
    scope = withdrawal.scope
    what = f"service {scope.service}" if scope.service else f"instance {scope.instance}"
    return f"{withdrawal.author} {'node' if scope == WHOLE_NODE else what}"

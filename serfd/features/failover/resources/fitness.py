"""`Fitness`: whether this node would serve a resource, judged by its checks and its starts.

`OwnedResource` judges a group as a whole.

Say n1 holds, but its `gained` keeps failing. After `give_up_after`, n1 is unfit for `BACKOFF`,
so n2, which is fit, takes over. Otherwise n1 would keep the lease, because it is alive and answers,
and the resource would run nowhere.
"""

import math
from collections.abc import Callable, Collection, Sequence

from serfd.base.problems import NodeProblem, ProblemSlot
from serfd.events import UNFIT
from serfd.features.failover.election.rules import HEALTH
from serfd.features.failover.election.voter_index import AILING
from serfd.features.failover.leases.lease_problems import subject_of
from serfd.features.failover.protocol.terms import VoterView
from serfd.features.services.checks.verdict import Health
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.system.timer import Timer

GIVE_UP_AFTER = 60.0
"""Seconds for which a holder may fail if `give_up_after` is not set."""
BACKOFF = 60.0
"""Seconds for which a node stays unfit after it has given up, as `give_up_after` demands."""
TURN_GROWTH = 4
"""How many times as long a node's next turn is, after systemd's retries have used up one."""
TURN_MAX = 3600.0
"""Seconds beyond which a turn does not grow."""


class GivingUp:
    """Carries out `give_up_after`: a holder that fails for that long is unfit for `BACKOFF`."""

    def __init__(self, agent: PluginAgent, after: float, due: Callable[[], None]) -> None:
        """`after` is in seconds; 0: never. `due` is called when `update` should be called again."""
        self._agent = agent
        self.after = after
        self.turn = self._next_turn = after
        """The seconds of the present turn."""
        self._trying_since = math.inf
        self._backoff_until = -math.inf
        self._timer = Timer.in_plugin(agent, due)
        self.has_given_up = False
        """Whether this node has given up, and has not succeeded since."""

    @property
    def is_backing_off(self) -> bool:
        """Whether this node is unfit because it has given up."""
        return bool(self._agent.reactor.seconds() < self._backoff_until)

    def update(self, *, is_trying: bool, has_succeeded: bool, has_failed: bool) -> bool:
        """Record how the holder's work here is going; return whether a backoff begins now."""
        if not self.after:
            return False
        now = self._agent.reactor.seconds()
        was_backing_off = self.is_backing_off
        # A longer turn applies from the next try on, never to the one under way.
        if not is_trying:
            self.turn = self._next_turn
        self._trying_since = min(self._trying_since, now) if is_trying else math.inf
        # The turn counts from the beginning of the try, but only a failure ends it. A start that is
        # merely slow is not given up.
        give_up_at = self._trying_since + self.turn if has_failed else math.inf
        if has_succeeded:
            self.has_given_up = False
            self._backoff_until = -math.inf
        elif now >= give_up_at:
            self.has_given_up = True
            # Each further call while it fails prolongs the backoff, as when nobody takes over.
            self._backoff_until = now + BACKOFF
        coming = (at for at in (give_up_at, self._backoff_until) if at > now)
        self._timer.set_at(min(coming, default=math.inf))
        return self.is_backing_off and not was_backing_off

    def lengthen_next_turn(self) -> None:
        """Make the next turn longer if the present one is used up; calls in one turn count once."""
        if self._agent.reactor.seconds() >= self._trying_since + self.turn:
            # `max`, because the setting itself may be longer than `TURN_MAX`.
            self._next_turn = max(self.after, min(TURN_GROWTH * self.turn, TURN_MAX))

    def reset_turns(self) -> None:
        """Make the turns as long as the setting again."""
        self.turn = self._next_turn = self.after

    def close(self) -> None:
        """Call `due` no more."""
        self._timer.cancel()


class Fitness:
    """Carries out the settings `requires` and `give_up_after` for the leader of a group."""

    def __init__(
        self,
        agent: PluginAgent,
        name: str,
        changed: Callable[[], None],
        *,
        requires: Sequence[str],
        give_up_after: float,
    ) -> None:
        """`changed` is called when `is_fit` may have changed, except by `update_start_progress`."""
        self._agent = agent
        self._name = name
        self._changed = changed
        self.giving_up = GivingUp(agent, give_up_after, changed)
        self._passes: dict[str, bool | None] = dict.fromkeys(requires)
        """For each requirement, whether it passes; None before its first result."""
        self._unknown: list[str] = []
        self._has_old_tag = agent.tags.get(UNFIT + name) == "1"
        """Whether the tag remains from before a restart or a reload, and may have to be deleted."""
        self._critical_since = math.inf
        """Since when this node has held the resource while it is critical and another is not."""
        self._critical_timer = Timer.in_plugin(agent, changed)
        self._makes_way = False
        """Whether this node is unfit until it is no longer critical."""
        self._unfollow: Callable[[], None] = lambda: None
        self._problem = ProblemSlot(agent.report_problem)
        if requires:
            self._read_checks()
            self._unfollow = agent.later(0, self._follow_checks)

    @property
    def is_fit(self) -> bool | None:
        """Whether this node would serve the resource; None if nothing has put that in doubt."""
        if self._makes_way or self.giving_up.is_backing_off:
            return False
        if not (self._passes or self._has_old_tag):
            return None
        # A requirement without a result, None, makes this node unfit too.
        return all(self._passes.values())

    @property
    def has_failing_check(self) -> bool:
        """Whether a requirement is known to fail; one that has no result yet is not."""
        return False in self._passes.values()

    def close(self) -> None:
        """Stop following the checks."""
        self._unfollow()
        self._unfollow = lambda: None
        self.giving_up.close()
        self._critical_timer.cancel()
        self._problem.set(None)

    def update_start_progress(
        self, *, is_held: bool, has_started: bool, has_failed: bool, is_retried: bool
    ) -> None:
        """Record whether this node holds the lease, and how the start of the group is going.

        `is_retried` says that it is systemd's retries that fail. They may need longer than any turn
        so far, as while a lock of the last holder expires, and each move would begin them anew.
        """
        if self.giving_up.update(
            is_trying=is_held and not has_started, has_succeeded=has_started, has_failed=has_failed
        ):
            self._agent.logger.warning(
                "%s: not started after %g s; leaving it to another candidate, if there is one",
                self._name,
                self.giving_up.turn,
            )
        if is_retried:
            self.giving_up.lengthen_next_turn()

    def make_way_if_critical(
        self, view: VoterView, *, is_held: bool, strangers: Collection[str], may_move: bool
    ) -> None:
        """Without `requires`, act on a holder that is critical while a candidate is healthy.

        A resource that `may_move` leaves that holder after a minute. For any other,
        `serfctl status` has a warning. `strangers` lack the resource's table.
        """
        healthy = ""
        if is_held and not self._passes:
            healthy = self._healthy_successor(view, strangers)
        self._makes_way &= may_move and self._is_critical()
        self._make_way_for(healthy if may_move else "")
        self._report(view, stays_although="" if may_move else healthy)

    def _make_way_for(self, healthy: str) -> None:
        """Become unfit once there has been a `healthy` successor for a minute."""
        now = self._agent.reactor.seconds()
        is_waiting = bool(healthy) and not self._makes_way
        self._critical_since = min(self._critical_since, now) if is_waiting else math.inf
        due = self._critical_since + GIVE_UP_AFTER
        if now < due:
            self._critical_timer.set_at(due)
            return
        self._makes_way = True
        self._agent.logger.warning(
            "%s: this member has been critical for %g s, and %s is healthy; handing it over",
            self._name,
            GIVE_UP_AFTER,
            healthy,
        )

    def _report(self, view: VoterView, *, stays_although: str) -> None:
        """Update what `serfctl status` says. `stays_although` is a healthy successor, or empty."""
        me = self._agent.name
        what = subject_of(self._agent, self._name)
        problem = None
        if self._unknown and me in view.order:
            cause = f"{what} requires {self._unknown[0]!r}, but {me} has no such check or service"
            remedy = "add it, or correct `requires`"
            problem = NodeProblem("settings", cause, remedy, subject=what)
        elif stays_although:
            cause = f"{what} stays on {me}, which is critical, although {stays_although} is healthy"
            remedy = "name the checks that it needs in `requires`, or use serfctl owner -move"
            problem = NodeProblem("owner", cause, remedy, subject=what)
        self._problem.set(problem)

    def _is_critical(self) -> bool:
        return self._agent.tags.get(HEALTH) == Health.CRITICAL.text

    def _healthy_successor(self, view: VoterView, strangers: Collection[str]) -> str:
        """Return a healthy candidate that could take over, if this node is critical."""
        if not self._is_critical():
            return ""
        for member in filter(None, map(self._agent.member, view.order)):
            name = member.name
            is_able = name != self._agent.name and name not in view.unfit and name not in strangers
            if is_able and member.tags.get(HEALTH) not in AILING:
                return name
        return ""

    def _follow_checks(self) -> None:
        unfollow = self._agent.registry.follow_checks(self._checks_changed)
        self._unfollow = self._agent.at_stop(unfollow)
        self._checks_changed()

    def _checks_changed(self) -> None:
        before = dict(self._passes), self._unknown
        self._read_checks()
        if (self._passes, self._unknown) == before:
            return
        for name, passes in self._passes.items():
            if passes is False and before[0][name]:
                self._agent.logger.warning("%s: requires %s, which fails", self._name, name)
        self._changed()

    def _read_checks(self) -> None:
        """Update `_passes`. A check keeps its last result while a reload replaces its plugin."""
        self._unknown = []
        for name in self._passes:
            try:
                passes = self._agent.registry.passes(name)
            except LookupError:
                self._unknown.append(name)
                # A check that has had a result and is gone has failed. One that never had any stays
                # undecided, which `has_failing_check` does not count.
                passes = None if self._passes[name] is None else False
            if passes is not None:
                self._passes[name] = passes

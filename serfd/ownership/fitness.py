"""`Fitness`: whether this node would serve a resource, judged by its checks and its starts."""

import math
from collections.abc import Callable, Collection, Sequence

from serfd.checks.verdict import Health
from serfd.host.plugin_agent import PluginAgent
from serfd.net.timer import Timer
from serfd.ownership.candidates import AILING, HEALTH
from serfd.ownership.lease_problems import subject_of
from serfd.ownership.protocol.values import View
from serfd.problems import NodeProblem, ProblemSlot

REST = 60.0
"""Seconds for which a node stays unfit after it has given up starting a resource."""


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
        """`changed` is called when `is_fit` may have changed, except by `note_start`."""
        self._agent, self._name, self._changed = agent, name, changed
        self._give_up_after = give_up_after
        self._passes: dict[str, bool | None] = dict.fromkeys(requires)
        """For each requirement, whether it passes; None before its first result."""
        self._unknown: list[str] = []
        """The requirements that name nothing on this node."""
        self._starting_since = math.inf
        self._rests_until = -math.inf
        self._timer = Timer.in_plugin(agent, changed)
        self._unfollow: Callable[[], None] = lambda: None
        self._problem = ProblemSlot(agent.report_problem)
        self.has_given_up = False
        """Whether this node has given up a start, and none has succeeded here since."""
        if requires:
            self._read_checks()
            self._unfollow = agent.later(0, self._follow_checks)

    @property
    def is_fit(self) -> bool | None:
        """Whether this node would serve the resource; None if it has neither setting."""
        if not (self._passes or self._give_up_after):
            return None
        return all(self._passes.values()) and self._agent.reactor.seconds() >= self._rests_until

    @property
    def has_failing_check(self) -> bool:
        """Whether a requirement is known to fail; one that has no result yet is not."""
        return False in self._passes.values()

    def close(self) -> None:
        """Stop following the checks."""
        self._unfollow()
        self._unfollow = lambda: None
        self._timer.cancel()
        self._problem.set(None)

    def note_start(self, *, is_held: bool, has_started: bool, has_failed: bool) -> None:
        """Record whether this node holds the lease, and how the start of the group is going."""
        if not self._give_up_after:
            return
        now = self._agent.reactor.seconds()
        is_starting = is_held and not has_started
        self._starting_since = min(self._starting_since, now) if is_starting else math.inf
        give_up_at = self._starting_since + self._give_up_after if has_failed else math.inf
        if has_started:
            self.has_given_up, self._rests_until = False, -math.inf
        elif now >= give_up_at:
            if now >= self._rests_until:
                self._agent.logger.warning(
                    "%s: not started after %g s; leaving it to another candidate, if there is one",
                    self._name, self._give_up_after,
                )  # fmt: skip
            self.has_given_up, self._rests_until = True, now + REST
        coming = (at for at in (give_up_at, self._rests_until) if at > now)
        self._timer.set_at(min(coming, default=math.inf))

    def report(self, view: View, *, is_held: bool, strangers: Collection[str]) -> None:
        """Update what `serfctl status` says. `strangers` lack the resource's table."""
        me, what = self._agent.name, subject_of(self._agent, self._name)
        problem = None
        if self._unknown and me in view.order:
            cause = f"{what} requires {self._unknown[0]!r}, but {me} has no such check or service"
            remedy = "add it, or correct `requires`"
            problem = NodeProblem("settings", cause, remedy, subject=what)
        elif is_held and not self._passes and (healthy := self._healthier(view, strangers)):
            cause = f"{what} stays on {me}, which is critical, although {healthy} is healthy"
            remedy = "name the checks that it needs in `requires`, or use serfctl owner -move"
            problem = NodeProblem("owner", cause, remedy, subject=what)
        self._problem.set(problem)

    def _healthier(self, view: View, strangers: Collection[str]) -> str:
        """Return a healthy candidate that could take over, if this node is critical."""
        if self._agent.tags.get(HEALTH) != Health.CRITICAL.text:
            return ""
        able = (name for name in view.order if name not in view.unfit and name not in strangers)
        members = (self._agent.member(name) for name in able)
        return next((it.name for it in members if it and it.tags.get(HEALTH) not in AILING), "")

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
        """A check keeps its last result while a reload replaces its plugin."""
        self._unknown = []
        for name in self._passes:
            try:
                passes = self._agent.registry.passes(name)
            except LookupError:
                self._unknown.append(name)
                passes = None if self._passes[name] is None else False
            if passes is not None:
                self._passes[name] = passes

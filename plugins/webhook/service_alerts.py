"""`ServiceAlerts`: critical instances, services that are down and resources without a holder.

These alerts follow the state, not the events: each round compares what is wrong now with what was
raised. As Prometheus does, a node repeats its alerts and gives each a short life, so none outlasts
its reporter by long, and nothing need be stored.

With `once`, only the first member in a common order that can report raises alerts. A node goes on
repeating those that it has raised, and resolves them, even if it is no longer the first.
"""

import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping
from types import NoneType
from typing import Any, Literal, TypeAlias

from msgspec import convert, to_builtins

from serfd.hooks import Agent, Instance, Member, Rendezvous, Status, Struct, Topic, readable

from .alerts import ALERTS_MAX, BACKDATING, REPEAT_INTERVAL, is_withdrawn
from .formats import encode, timestamp
from .reporters import QUESTIONS_RATE, UNAWARE_MAX
from .sentences import NAMED_MAX, plain

INSTANCE, SERVICE, RESOURCE = "SerfInstanceCritical", "SerfServiceDown", "SerfResourceUnheld"
LIFETIME = 300.0
"""Seconds after which an alert ends unless it is repeated."""
GRACE = 30.0
"""Seconds that a new instance has to pass its checks, which begin as critical."""
GATHER_TIME = 0.25
"""Seconds from a change to the round that posts it."""
RETRY_INTERVAL = 5.0
"""Seconds until the next round after a post has failed."""
SURVEY_INTERVAL = 10.0
"""Seconds between two surveys of the resources, and a tenth of a second for each other node that
may make them."""

_REPORTS = Topic("alerts", NoneType, bool)
"""Asks a member whether it can raise these alerts now."""

_Key: TypeAlias = tuple[tuple[str, str], ...]
"""An alert's labels, sorted."""


class _Alert(Struct, kw_only=True):
    """Times are seconds since 1970."""

    labels: dict[str, str]
    annotations: dict[str, str]
    began: float
    ended: float | None = None
    raised_by: Literal["nobody", "me", "another"] = "nobody"

    @property
    def key(self) -> _Key:
        return tuple(sorted(self.labels.items()))


class ServiceAlerts:
    """Create it in the plugin's `start`."""

    def __init__(
        self, agent: Agent, post: Callable[[bytes], Awaitable[bool]], labels: Mapping[str, str],
        once_tags: Mapping[str, str] | None, kept: object,
    ) -> None:  # fmt: skip
        """`post` makes one attempt. `once_tags` is None without `once`. `kept` is from `kept`."""
        self._agent = agent
        self._post = post
        self._labels = labels
        self._ranking = None if once_tags is None else Rendezvous(agent, once_tags)
        self._alerts = {each.key: each for each in convert(kept or [], list[_Alert])}
        self._unexplained: dict[_Key, Instance] = {}
        """The instances whose check's output is still to be asked for."""
        self._grace_until: dict[tuple[str, str, str], float] = {}
        """For each instance, until when it may be critical without an alert."""
        self._candidates: dict[tuple[str, str], set[str]] = {}
        """By plugin and name, the members that could hold each resource at the last survey."""
        self._due = math.inf
        self._repeat_at = 0.0
        self._cancel_timer: Callable[[], None] = lambda: None
        self._is_in_round = False
        agent.answer(_REPORTS, lambda *_: bool(agent.trust))
        self._plan(0.0)
        agent.later(SURVEY_INTERVAL, self._survey)

    def kept(self) -> object:
        """Return the alerts for the plugin that replaces this one."""
        return to_builtins(list(self._alerts.values()))

    def changed(self) -> None:
        """Instances have changed. Members further back in the order look, and so ask, later."""
        self._plan(GATHER_TIME + len(self._before() or ()) / QUESTIONS_RATE)

    # Rounds.

    def _plan(self, delay: float) -> None:
        """Set the timer of the next round, unless it is due earlier."""
        due = self._agent.reactor.seconds() + delay
        if due < self._due:
            self._cancel_timer()
            self._due, self._cancel_timer = due, self._agent.later(delay, self._round)

    async def _round(self) -> None:
        self._due = math.inf
        self._plan(GATHER_TIME if self._is_in_round else REPEAT_INTERVAL)
        if not self._is_in_round:
            self._is_in_round = True
            try:
                if self._agent.trust:
                    self._look_at_instances()
                await self._report()
            finally:
                self._is_in_round = False

    async def _report(self) -> None:
        """Post the alerts that are this node's, if they have changed or are due again."""
        has_others = any(each.raised_by != "me" for each in self._alerts.values())
        is_reporter = has_others and await self._is_reporter()
        own = [it for it in self._alerts.values() if is_reporter or it.raised_by == "me"]
        if not is_reporter and self._agent.trust:
            self._leave_to_another()
        now = self._agent.reactor.seconds()
        has_news = any(each.raised_by != "me" or each.ended is not None for each in own)
        if not own or not (has_news or now >= self._repeat_at):
            return
        await self._explain()
        ends = [each.ended for each in own]
        if not await self._post(encode([self._as_posted(each) for each in own])):
            self._plan(RETRY_INTERVAL)
            return
        self._repeat_at = now + REPEAT_INTERVAL / 2
        for alert, ended in zip(own, ends, strict=True):
            alert.raised_by = "me"
            if ended is None:  # if a survey has ended it meanwhile, that is still to be posted
                self._alerts.setdefault(alert.key, alert)
            elif self._alerts.get(alert.key) is alert:
                del self._alerts[alert.key]

    def _leave_to_another(self) -> None:
        """Remember what the reporter raises, to resolve it if the reporter is gone by then."""
        for key, alert in list(self._alerts.items()):
            if alert.raised_by != "me":
                alert.raised_by = "another"
                if alert.ended is not None:
                    del self._alerts[key]

    async def _explain(self) -> None:
        """Add the output of their checks to the first few new alerts of instances."""
        some, self._unexplained = list(self._unexplained.items())[:NAMED_MAX], {}
        for key, asked in [(key, self._agent.check_output(each)) for key, each in some]:
            if (output := await asked) and key in self._alerts:
                self._alerts[key].annotations["output"] = plain(output)

    def _as_posted(self, alert: _Alert) -> dict[str, Any]:
        now = self._agent.wall_clock()
        return {
            "labels": alert.labels,
            "annotations": {**alert.annotations, "reporter": self._agent.name},
            "startsAt": timestamp(alert.began - BACKDATING),
            "endsAt": timestamp(
                now + LIFETIME if alert.ended is None else alert.ended - BACKDATING
            ),
        }

    # Who reports.

    def _before(self) -> list[str] | None:
        """Return the members that come before this node; None if it is not to report."""
        if self._ranking is None:
            return []
        ranked, me = self._ranking.of(b"alerts", besides=""), self._agent.name
        return ranked[: ranked.index(me)] if me in ranked else None

    async def _is_reporter(self) -> bool:
        """Whether no member before this node can report; it may lack the plugin, or be down."""
        if not self._agent.trust or (before := self._before()) is None:
            return False
        for member in before[:UNAWARE_MAX]:
            if await self._agent.ask(member, _REPORTS, None, timeout=1.0) is True:
                return False
        return True

    # What is wrong.

    def _alert(self, name: str, summary: str, **labels: str) -> _Alert:
        own = {"alertname": name, **{label: readable(it) for label, it in labels.items()}}
        return _Alert(
            labels={**self._labels, **own},
            annotations={"summary": summary},
            began=self._agent.wall_clock(),
        )

    def _take(self, names: Collection[str], found: Collection[_Alert]) -> None:
        """Let the alerts with these names be those that were `found`, and end the others."""
        wanted = {each.key: each for each in found}
        for key, alert in list(self._alerts.items()):
            if key not in wanted and alert.labels["alertname"] in names:
                alert.ended = alert.ended or self._agent.wall_clock()
                if alert.raised_by == "nobody":
                    del self._alerts[key]
        for key, new in wanted.items():
            if (known := self._alerts.get(key)) is not None:
                known.annotations |= new.annotations
                known.ended = None
            elif len(self._alerts) < ALERTS_MAX:
                self._alerts[key] = new

    def _look_at_instances(self) -> None:
        now, grace_until = self._agent.reactor.seconds(), {}
        critical: dict[str, list[_Alert]] = defaultdict(list)
        served = set()
        for instance in self._agent.services():
            _, service, _ = key = instance.key
            is_critical = instance.health == "critical" and not is_withdrawn(instance.member)
            grace_until[key] = self._grace_until.get(key, now + GRACE) if is_critical else 0.0
            if instance.health in ("passing", "warning"):
                served.add(service)
            elif is_critical:
                alert = self._of_instance(instance)
                if alert.key in self._alerts:
                    critical[service].append(alert)
                elif now >= grace_until[key]:
                    critical[service].append(alert)
                    self._unexplained[alert.key] = instance
                else:
                    self._plan(max(GATHER_TIME, grace_until[key] - now))
        self._grace_until = grace_until
        down = [
            self._alert(SERVICE, f"{plain(name)} has no healthy instance", service=name)
            for name in critical
            if name not in served
        ]
        self._take((SERVICE, INSTANCE), down + [it for each in critical.values() for it in each])
        self._unexplained = {k: it for k, it in self._unexplained.items() if k in self._alerts}

    def _of_instance(self, instance: Instance) -> _Alert:
        member, service, id_ = instance.key
        summary = f"{plain(id_)} on {plain(member)} is critical"
        alert = self._alert(INSTANCE, summary, service=service, member=member, instance=id_)
        alert.annotations["address"] = instance.address
        return alert

    async def _survey(self) -> None:
        """Gossip does not say who holds a resource, so the reporter asks the members."""
        agent = self._agent
        others = agent.members(status=Status.ALIVE) if self._ranking is None else self._before()
        try:
            is_reporter = await self._is_reporter()
            if agent.trust and (is_reporter or self._unheld()):
                await self._look_at_resources()
            if is_reporter or self._unheld():
                self._plan(0.0)
        finally:
            agent.later(SURVEY_INTERVAL + len(others or ()) / 10, self._survey)

    def _unheld(self) -> list[_Alert]:
        return [each for each in self._alerts.values() if each.labels["alertname"] == RESOURCE]

    async def _look_at_resources(self) -> None:
        survey = await self._agent.resources.survey()
        before, self._candidates = self._candidates, {}
        causes: dict[tuple[str, str], str] = {}
        for each in survey.resources:
            key = each.plugin, each.name
            candidates = {*each.voters, each.holder}.difference(each.witnesses, [""])
            self._candidates.setdefault(key, set()).update(candidates or before.get(key, ()))
            # `problem` is empty for as long as a failover may take.
            if each.state == "unheld" and each.problem:
                causes[key] = each.problem
        for key in before.keys() - self._candidates.keys():
            if any(each.status is Status.FAILED for each in self._members(before[key])):
                causes[key] = "its candidates have failed"
            if key in causes or not before[key].isdisjoint(survey.silent):
                self._candidates[key] = before[key]
        found = []
        for (plugin, name), cause in causes.items():
            members = self._members(self._candidates[plugin, name])
            if not (members and all(map(is_withdrawn, members))):
                summary = f"{plain(plugin)} {plain(name)} has no holder: {plain(cause)}"
                found.append(self._alert(RESOURCE, summary, plugin=plugin, resource=name))
        if survey.silent:  # only an answer ends an alert
            answered = {(each.plugin, readable(each.name)) for each in survey.resources}
            found += [
                each
                for each in self._unheld()
                if each.ended is None
                and (each.labels["plugin"], each.labels["resource"]) not in answered
            ]
        if self._agent.trust:
            self._take((RESOURCE,), found)

    def _members(self, names: Collection[str]) -> list[Member]:
        return list(filter(None, map(self._agent.member, names)))

"""`UnheldResources`: alerts Alertmanager when no member holds a resource, such as a virtual IP.

n1 and n2 can hold an address, and n3 posts `service-changed` to Alertmanager. n3 asks all members
for their resources, and remembers these two candidates. When both fail, no answer names the address
any more, so n3 raises the alert from what it remembers.

Living candidates report the lack of a holder as a problem. n3 cannot rely on that: members
announce their problems only if some webhook has `problems` in `events`.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from serfd.hooks import Agent, Member, NodeProblem, Status, readable
from serfd.hooks._bundled import resource_subject

from ..alert import RESOURCE, Alert, is_withdrawn
from ..formats.sentences import plain
from ..timing import GRACE
from .alert_rules import AlertRules, PendingAlert


@dataclass(eq=False, repr=False)
class UnheldResources:
    """Finds the resources that no member holds, such as a virtual IP, by asking all members.

    It remembers which members could hold each resource, because failed members do not answer.
    """

    _agent: Agent
    _rules: AlertRules
    _candidates: dict[tuple[str, str], set[str]] = field(default_factory=dict)
    """By plugin and name, the members that could hold each resource at the last survey."""

    async def survey(self, told: Mapping[str, Alert]) -> list[PendingAlert]:
        """Ask the members, and return an alert for each resource that has no holder."""
        survey = await self._agent.resources.survey()
        before, self._candidates = self._candidates, {}
        for alert in told.values():  # another reporter, or this one before a restart, knew them
            if alert.name == RESOURCE:
                key = alert.labels.get("plugin", ""), alert.labels.get("resource", "")
                before.setdefault(key, set(alert.members))
        causes: dict[tuple[str, str], str] = {}
        for resource in survey.resources:
            key = resource.plugin, resource.name
            candidates = {*resource.voters, resource.holder}.difference(resource.witnesses, [""])
            self._candidates.setdefault(key, set()).update(candidates or before.get(key, ()))
            # An unheld resource has no problem for as long as a failover may take.
            if resource.state == "unheld" and resource.problem:
                causes[key] = resource.problem
        # No answer names these resources any more. One is down if a candidate has failed, and is
        # remembered while a candidate is silent. Otherwise it counts as removed, and is forgotten.
        for key in before.keys() - self._candidates.keys():
            if any(member.status is Status.FAILED for member in self._members(before[key])):
                causes[key] = "its candidates have failed"
            if key in causes or not before[key].isdisjoint(survey.silent):
                self._candidates[key] = before[key]
        found = []
        for (plugin, name), why in causes.items():
            names = self._candidates[plugin, name]
            members = self._members(names)
            # There is no alert if all its candidates are in maintenance.
            if not (members and all(map(is_withdrawn, members))):
                cause = f"{plain(plugin)} {plain(name)} has no holder: {plain(why)}"
                subject = resource_subject(plugin, name)
                problem = NodeProblem(
                    "owner", cause, "see serfctl owner", subject=subject, is_outage=True
                )
                found.append(self._rules.of_resource(plugin, name, problem, names))
        # A resource may lack from the answers only because a member is silent, or because the
        # others' plugins have not started yet. Its alert then stays open: `is_due=False` keeps a
        # raised alert, and raises no new one.
        if survey.silent or self._agent.uptime < GRACE:
            answered = {(resource.plugin, readable(resource.name)) for resource in survey.resources}
            found += [
                PendingAlert(alert, is_due=False)
                for alert in told.values()
                if alert.name == RESOURCE
                and (alert.labels.get("plugin"), alert.labels.get("resource")) not in answered
            ]
        return found

    def _members(self, names: Collection[str]) -> list[Member]:
        missing = {member.name: member for member in self._agent.missing_members()}
        return list(filter(None, (self._agent.member(name) or missing.get(name) for name in names)))

"""`Alerts`: events and problems as alerts in Prometheus's Alertmanager.

Alertmanager knows an alert by its labels. The member that reports a return may be another than the
one that reported the failure, and the tags may have changed in between. So the labels are only the
member's name and those of the settings, and the rest is in annotations.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from serfd.hooks import Agent, Member, UserEvent, readable
from serfd.hooks._bundled import has_lost_sight_of, is_alive, timestamp

from ..alert import MEMBER, UNWATCHED, Alert
from ..reports import PROBLEMS, SERVICE_CHANGED, EventReport
from ..timing import BACKDATING, LIFETIME, PROBLEM_LIFETIME, TIMEOUT_MAX
from .own import Format, encode, text_of
from .sentences import failure_of, lines_of, names_of, plain, tags_of

_LABEL_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_OWN_LABELS = ("alertname", "member", "event", "ltime")
_SERVICE_LABELS = ("service", "instance", "plugin", "resource")
_PROBLEM_LABELS = (*_SERVICE_LABELS, "kind", "subject")


class Alerts(Format):
    """Builds the bodies of posts to Alertmanager's `/api/v2/alerts`."""

    def __init__(self, agent: Agent, labels: Mapping[str, str], timeout: float) -> None:
        """An alert about a member ends after `timeout` seconds unless it is posted again."""
        super().__init__(agent.name)
        self._agent = agent
        self._labels = labels
        self._timeout = timeout

    def body(self, report: EventReport) -> bytes:
        """Return the alerts of an event. Any change of a member but its failure resolves one."""
        if isinstance(report.what, UserEvent):
            return encode([self._of_user_event(report, report.what)])
        if report.event == "member-failed":
            expires = self._agent.wall_clock() + self._timeout
            return encode([self.firing(member, report.time, expires) for member in report.what])
        return encode([self.resolved(member.name, member, report.time) for member in report.what])

    def of_problems(self, alerts: Sequence[Alert], *, with_remedies: bool) -> bytes:
        """Return the body of a post with these alerts about problems, open or ended."""
        now = self._agent.wall_clock()
        entries = []
        for alert in alerts:
            annotations = {"summary": alert.cause, **alert.details, "reporter": self.node}
            annotations["summary"] = alert.qualified(annotations["summary"])
            if with_remedies:
                annotations |= {"cause": alert.qualified(alert.cause), "remedy": alert.remedy}
                annotations |= {"members": names_of(alert.members)} if alert.members else {}
                annotations |= {"due_to": alert.due_to} if alert.due_to else {}
            ends = now + self._lifetime(alert) if alert.ended is None else alert.ended - BACKDATING
            entries.append(
                {
                    "labels": alert.labels,
                    "annotations": annotations,
                    "startsAt": timestamp(min(alert.began - BACKDATING, ends)),
                    "endsAt": timestamp(ends),
                }
            )
        return encode(entries)

    def firing(self, member: Member, since: float, expires: float) -> dict[str, Any]:
        """Return the alert about a failed member. Times are seconds since 1970."""
        return {
            "labels": self._labels_of(member.name),
            "annotations": self._annotations(member.name, member, failure_of(member)),
            "startsAt": timestamp(since - BACKDATING),
            "endsAt": timestamp(expires),
        }

    def resolved(self, name: str, member: Member | None, time: float) -> dict[str, Any]:
        """Return the end of the alert about a member, which this node may no longer know."""
        verb = "is back" if is_alive(member) else "is gone"
        if has_lost_sight_of(self._agent, name):
            verb = f"is {UNWATCHED}"
        return {
            "labels": self._labels_of(name),
            "annotations": self._annotations(name, member, verb),
            "endsAt": timestamp(time - BACKDATING),
        }

    def _lifetime(self, alert: Alert) -> float:
        """Return the seconds after which Alertmanager ends an alert that is not posted again."""
        if not alert.is_direct:
            return PROBLEM_LIFETIME
        return self._timeout if alert.name == MEMBER else LIFETIME

    def _of_user_event(self, report: EventReport, event: UserEvent) -> dict[str, Any]:
        """Return an alert without an end, which lasts for Alertmanager's `resolve_timeout`."""
        own = {"alertname": "SerfUserEvent", "event": event.name, "ltime": str(event.ltime)}
        (summary,) = lines_of(report, plain)
        annotations = {"summary": summary, "text": text_of(event) or "", "reporter": self.node}
        return {"labels": {**self._labels, **own}, "annotations": annotations}

    def _labels_of(self, name: str) -> dict[str, str]:
        return {**self._labels, "alertname": MEMBER, "member": readable(name)}

    def _annotations(self, name: str, member: Member | None, verb: str) -> dict[str, str]:
        return {**annotations_of(name, member, verb), "reporter": self.node}


def annotations_of(name: str, member: Member | None, verb: str) -> dict[str, str]:
    """Return the annotations of an alert about a member, which this node may no longer know."""
    annotations = {"summary": f"{plain(name)} {verb}"}
    if member is not None:
        annotations |= {"address": member.address, "tags": tags_of(member)}
        named = {f"tag_{tag}": value for tag, value in member.tags.items()}
        annotations |= {key: value for key, value in named.items() if _LABEL_NAME.fullmatch(key)}
    return {key: readable(value) for key, value in annotations.items()}


def check(events: Sequence[str], labels: Mapping[str, str], timeout: float) -> None:
    """Raise ValueError for settings with which Alertmanager would get no valid alerts."""
    raising = ("*", "member-failed", "user", SERVICE_CHANGED, PROBLEMS)
    if events and not any(event.partition(":")[0] in raising for event in events):
        raise ValueError("events has nothing that raises an alert: add member-failed")
    for name in labels:
        is_own = name in _OWN_LABELS or (name in _PROBLEM_LABELS and PROBLEMS in events)
        if is_own or (name in _SERVICE_LABELS and SERVICE_CHANGED in events):
            raise ValueError(f"labels: serfd itself sets {name!r}")
        if not _LABEL_NAME.fullmatch(name):
            raise ValueError(f"labels: {name!r} is not a name of letters, digits and underscores")
    if not LIFETIME <= timeout <= TIMEOUT_MAX:
        raise ValueError(f"alert_timeout is {timeout:g} s, expected 5 minutes to a year")

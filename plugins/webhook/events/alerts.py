"""`Alerts`: events and notices as alerts in Prometheus's Alertmanager.

Alertmanager knows an alert by its labels. The member that reports a return may be another than the
one that reported the failure, and the tags may have changed in between. So the labels are only the
member's name and those of the settings, and the rest is in annotations.

Alertmanager keeps alerts only in memory. So a node repeats those that it has raised for an event,
until it has resolved them itself. Each also lasts long without that, because its reporter may end.
`Rounds` repeats the alerts of notices.
"""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

from msgspec import convert, to_builtins

from serfd.hooks import (
    PASSING_TIME,
    Agent,
    BoundedMap,
    ConfigError,
    Member,
    MemberEvent,
    Meta,
    StateFile,
    Status,
    Struct,
    Timer,
    UserEvent,
    readable,
)

from ..formats.own import Format, encode, text_of, timestamp
from ..formats.sentences import lines_of, names_of, plain, tags_of
from ..notices import MEMBER, Notice
from ..reports import PROBLEMS, SERVICE_CHANGED, Report
from .false_alarms import RETURN_TIME

EVENTS = ("member-failed", "member-join", "member-leave", "member-reap")
"""The member events that concern alerts. `member-failed` raises the alert about a member, and the
others resolve it."""
REPEAT_INTERVAL = 60.0
"""Seconds after which this node posts its alerts again, since Alertmanager may have lost them."""
LIFETIME = 5 * REPEAT_INTERVAL
"""Seconds after which Alertmanager ends an alert of `service-changed` unless it is posted again.
`alert_timeout` must be at least as long, so that an alert outlasts some lost posts."""
END_DELAY = PASSING_TIME
"""Seconds for which a problem must be gone before its end is told, so that flapping is one
message."""
PROBLEM_REPEAT_INTERVAL = END_DELAY / 3
"""Seconds after which the reporter posts an alert of `problems` again."""
PROBLEM_LIFETIME = END_DELAY + 1.5 * PROBLEM_REPEAT_INTERVAL
"""Seconds after which Alertmanager ends an alert of `problems` unless it is posted again.

All members that know of an alert may be gone when its problem ends. The alert must then expire
within two minutes, of which this leaves 30 s for a check to pass. But it must also outlast its last
repetition by more than `END_DELAY`, which is ample time for another reporter to take over."""
CHANGE_DELAY = RETURN_TIME
"""Seconds until this node posts its alerts again after the plugin's start, or after a change of a
member that has an alert. By then, a node whose network has returned has met the other members."""
RESOLVED_TIME = LIFETIME
"""Seconds for which this node keeps posting that an alert is resolved, as Prometheus does."""
BACKDATING = 5.0
"""Seconds that are subtracted from an alert's start and end. Alertmanager's clock may be behind,
and it does not resolve an alert whose end lies in its future."""
ALERTS_MAX = 4096
"""The most alerts that a node repeats; further ones are posted only when they begin and end."""
TIMEOUT_MAX = 365 * 86_400.0
"""The longest `alert_timeout`, in seconds."""

_HexName = Annotated[str, Meta(pattern=r"\A([0-9a-f]{2})*\Z")]
_LABEL_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_OWN_LABELS = ("alertname", "member", "event", "ltime")
_SERVICE_LABELS = ("service", "instance", "plugin", "resource")
_PROBLEM_LABELS = (*_SERVICE_LABELS, "kind", "subject")


class Raised(Struct, kw_only=True):
    """An alert that this node has posted, or tried to. Times are seconds since 1970."""

    labels: dict[str, str]
    expires: float
    ended: float | None = None
    is_listed: bool = False
    """Whether the alert's member has been in this node's member list since the node started. If so,
    and the member is no longer listed, it is gone for good and the alert is resolved."""


class Alerts(Format):
    """Builds posts for Alertmanager's `/api/v2/alerts`, and repeats alerts about failed members."""

    def __init__(
        self, agent: Agent, labels: Mapping[str, str], timeout: float, *, spares_drained: bool
    ) -> None:
        """Set up the alerts; one that nobody repeats or resolves ends after `timeout` seconds.

        With `spares_drained`, a member that fails while it is in maintenance raises none.
        """
        super().__init__(agent.name)
        self._agent = agent
        self._labels = labels
        self._timeout = timeout
        self._spares_drained = spares_drained
        self._raised: dict[str, Raised] = {}
        """The alerts that this node repeats, by the member's name as it is gossiped."""
        self._failed: set[str] = set()
        """The members whose failure this node knows of, whoever has reported it."""
        self._ends: BoundedMap[tuple[str, float | None], None] = BoundedMap(2 * ALERTS_MAX)
        """The members that have recently returned, left or been reaped after a failure, as pairs of
        name and `since`. Only such a change resolves an alert."""
        self._file = StateFile(None, self._stored, agent.in_thread, agent.reactor)
        self._timer = Timer.in_plugin(agent, self._repeat)
        self._is_posting = False

    def start(self, post: Callable[[bytes], Awaitable[bool]], kept: object) -> None:
        """Restore the alerts that this node has raised, and begin to post them periodically.

        Args:
            post: makes one attempt, and returns whether it was accepted.
            kept: what `kept` has returned before a reload, or None.
        """
        agent = self._agent
        self._post = post
        self._file = StateFile(self._path(), self._stored, agent.in_thread, agent.reactor)
        self._file.problem.connect(agent.report_problem)
        if kept is not None:
            self._raised = _parse(kept)
        else:
            self._raised = _parse(self._file.read(dict[_HexName, Raised]) or {})
            for alert in self._raised.values():
                alert.is_listed = False
        failed = agent.members(status=Status.FAILED)
        self._failed = {each.name for each in failed if self._is_watched(each)}
        agent.follow(self._arrived)
        self._timer.set_within(CHANGE_DELAY)

    def kept(self) -> object:
        """Return the alerts for the plugin that replaces this one."""
        return self._stored()

    async def stop(self) -> None:
        """Finish writing `alerts.json`, which keeps this node's alerts across a restart."""
        await self._file.stop()
        self._file.problem.set(None)

    def is_news(self, event: str, member: Member) -> bool:
        """Whether a member event raises an alert, or resolves one that any node has raised.

        Alertmanager notifies of each resolved alert that is new to it, even one that never fired.
        """
        if event == "member-failed":
            return self._is_watched(member)
        if member.status is Status.FAILED and self._is_watched(member):
            return True
        return member.name in self._raised or (member.name, member.since) in self._ends

    def body(self, report: Report) -> bytes:
        """Return the alerts of an event, and note those that must be repeated."""
        if isinstance(report.what, UserEvent):
            return encode([self._of_user_event(report, report.what)])
        if report.event == "member-failed":
            alerts = [self._firing(member, report.time) for member in report.what]
        else:
            alerts = [self._resolved(member.name, member, report.time) for member in report.what]
        if any(member.name in self._raised for member in report.what):
            self._file.save_soon()
        return encode(alerts)

    def of_notices(self, notices: Sequence[Notice], *, with_remedies: bool) -> bytes:
        """Return the body of a post with one alert for each notice of a problem, open or ended."""
        now, alerts = self._agent.wall_clock(), []
        for notice in notices:
            annotations = {"summary": notice.cause, **notice.details, "reporter": self.node}
            if with_remedies:
                annotations |= {"cause": notice.cause, "remedy": notice.remedy}
                annotations |= {"members": names_of(notice.members)} if notice.members else {}
            ends = (
                now + self._lifetime(notice) if notice.ended is None else notice.ended - BACKDATING
            )
            alerts.append(
                {
                    "labels": notice.labels,
                    "annotations": annotations,
                    "startsAt": timestamp(min(notice.began - BACKDATING, ends)),
                    "endsAt": timestamp(ends),
                }
            )
        return encode(alerts)

    # Alerts.

    def _lifetime(self, notice: Notice) -> float:
        if not notice.is_direct:
            return PROBLEM_LIFETIME
        return self._timeout if notice.name == MEMBER else LIFETIME

    def _is_watched(self, member: Member) -> bool:
        return not (self._spares_drained and is_withdrawn(member))

    def _firing(self, member: Member, since: float) -> dict[str, Any]:
        expires = self._agent.wall_clock() + self._timeout
        before = self._raised.get(member.name)
        is_firing = before is not None and before.ended is None
        labels = before.labels if before and is_firing else self._labels_of(member.name)
        if before is not None or len(self._raised) < ALERTS_MAX:
            is_listed = self._agent.member(member.name) is not None
            self._raised[member.name] = Raised(labels=labels, expires=expires, is_listed=is_listed)
        return {
            "labels": labels,
            "annotations": self._annotations(member.name, member, "has failed"),
            "startsAt": timestamp(since - BACKDATING),
            "endsAt": timestamp(expires),
        }

    def _resolved(self, name: str, member: Member | None, time: float) -> dict[str, Any]:
        """Return the end of an alert, with the labels that raised it, even after a reload."""
        labels = self._labels_of(name)
        if (alert := self._raised.get(name)) is not None:
            labels, alert.ended = alert.labels, time
        verb = "is back" if member is not None and member.status is Status.ALIVE else "is gone"
        return {
            "labels": labels,
            "annotations": self._annotations(name, member, verb),
            "endsAt": timestamp(time - BACKDATING),
        }

    def _of_user_event(self, report: Report, event: UserEvent) -> dict[str, Any]:
        """Return an alert without an end, which lasts for Alertmanager's `resolve_timeout`."""
        own = {"alertname": "SerfUserEvent", "event": event.name, "ltime": str(event.ltime)}
        (summary,) = lines_of(report, plain)
        annotations = {"summary": summary, "text": text_of(event) or "", "reporter": self.node}
        return {"labels": {**self._labels, **own}, "annotations": annotations}

    def _labels_of(self, name: str) -> dict[str, str]:
        return {**self._labels, "alertname": MEMBER, "member": readable(name)}

    def _annotations(self, name: str, member: Member | None, verb: str) -> dict[str, str]:
        return {**annotations_of(name, member, verb), "reporter": self.node}

    # Repetitions.

    def _arrived(self, event: object) -> None:
        if not isinstance(event, MemberEvent):
            return
        for member in event.members:
            if event.name == "member-failed":
                if self._is_watched(member):
                    self._failed.add(member.name)
            elif event.name in EVENTS and member.name in self._failed:
                self._failed.remove(member.name)
                self._ends.renew((member.name, member.since), None)
        if any(member.name in self._raised for member in event.members):
            self._timer.set_within(CHANGE_DELAY)

    async def _repeat(self) -> None:
        """Post this node's alerts again, each firing or resolved as its member's status is now.

        This makes up for any post that was lost.
        """
        self._timer.set(REPEAT_INTERVAL)
        if self._is_posting or not self._raised:
            return
        if is_stale(self._agent):
            self._timer.set(CHANGE_DELAY)
            return
        missing = {each.name: each for each in self._agent.missing_members()}
        now, alerts, finished = self._agent.wall_clock(), [], {}
        for name, alert in list(self._raised.items()):
            member = self._agent.member(name) or missing.get(name)
            if member is not None and member.status is Status.FAILED and self._is_watched(member):
                alerts.append(self._firing(member, member.since or now))
                self._raised[name].is_listed = True
            elif now >= alert.expires:
                del self._raised[name]
            elif member is not None or alert.is_listed or alert.ended is not None:
                ended = alert.ended or now
                alerts.append(self._resolved(name, member, ended))
                if now >= ended + RESOLVED_TIME:
                    finished[name] = alert
        self._is_posting = True
        try:
            is_accepted = bool(alerts) and await self._post(encode(alerts))
        finally:
            self._is_posting = False
        for name, alert in finished.items() if is_accepted else ():
            if self._raised.get(name) is alert:  # unless the member has failed again meanwhile
                del self._raised[name]
        self._file.save_soon()

    # The file.

    def _path(self) -> Path | None:
        try:
            return self._agent.state_dir / "alerts.json"
        except ConfigError as error:
            self._agent.logger.info("after a restart, alerts will not be repeated: %s", error)
            return None

    def _stored(self) -> dict[str, Any]:
        """Return the content of `alerts.json`: the raised alerts by member name.

        The names are written in hexadecimal, because they need not be UTF-8.
        """
        return {
            name.encode("utf-8", "surrogateescape").hex(): to_builtins(alert)
            for name, alert in self._raised.items()
        }


def annotations_of(name: str, member: Member | None, verb: str) -> dict[str, str]:
    """Return the annotations of an alert about a member, which this node may no longer know."""
    annotations = {"summary": f"{plain(name)} {verb}"}
    if member is not None:
        annotations |= {"address": member.address, "tags": tags_of(member)}
        named = {f"tag_{tag}": value for tag, value in member.tags.items()}
        annotations |= {key: it for key, it in named.items() if _LABEL_NAME.fullmatch(key)}
    return {key: readable(value) for key, value in annotations.items()}


def is_stale(agent: Agent) -> bool:
    """Whether serfd has just woken from a suspension, so that its member list may be outdated."""
    return bool(agent.trust) and agent.outages() is None


def is_withdrawn(member: Member) -> bool:
    """Whether a whole member is in maintenance, even if it has failed since, as in a reboot."""
    return member.tags.get("health") == "maint"


def check(events: Sequence[str], labels: Mapping[str, str], timeout: float) -> None:
    """Raise ValueError for settings with which Alertmanager would get no valid alerts."""
    raising = ("*", "member-failed", "user", SERVICE_CHANGED, PROBLEMS)
    if events and not any(each.partition(":")[0] in raising for each in events):
        raise ValueError("events has nothing that raises an alert: add member-failed")
    for name in labels:
        is_own = name in _OWN_LABELS or (name in _PROBLEM_LABELS and PROBLEMS in events)
        if is_own or (name in _SERVICE_LABELS and SERVICE_CHANGED in events):
            raise ValueError(f"labels: serfd itself sets {name!r}")
        if not _LABEL_NAME.fullmatch(name):
            raise ValueError(f"labels: {name!r} is not a name of letters, digits and underscores")
    if not LIFETIME <= timeout <= TIMEOUT_MAX:
        raise ValueError(f"alert_timeout is {timeout:g} s, expected 5 minutes to a year")


def _parse(stored: object) -> dict[str, Raised]:
    return {
        bytes.fromhex(name).decode("utf-8", "surrogateescape"): alert
        for name, alert in convert(stored, dict[str, Raised]).items()
    }

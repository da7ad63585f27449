"""Reads the warnings about failed events from `status -all`, the dashboard and the alerts."""

import re
from dataclasses import dataclass, field
from itertools import chain

from tests.days.handlers.alerts import open_in_alertmanager, open_in_own_format

FAILED_EVENTS = re.compile(r"has (a|\d+) failed events?, (.*?), less than an hour old")


@dataclass(frozen=True, order=True)
class Shown:
    """One member's warning about failed events."""

    host: str
    table: str
    subject: str
    count: int
    names: tuple[str, ...]
    has_more_names: bool = False

    @property
    def key(self):
        return self.host, self.table, self.subject


@dataclass
class Views:
    """What a person sees at one quiet moment. The keys say where, such as `dashboard of n1`."""

    whole: dict[str, set[Shown]] = field(default_factory=dict)
    brief: dict[str, set[tuple[str, str, str]]] = field(default_factory=dict)
    """Those that tell only the `Shown.key` reliably."""
    hostless: dict[str, set[tuple[str, str]]] = field(default_factory=dict)
    """Those that do not follow the members of a warning, either."""

    def differences(self):
        """Return for each view but the first what it does not share with the first one."""
        (_, first), *others = self.whole.items()
        keys = {shown.key for shown in first}
        subjects = {(shown.table, shown.subject) for shown in first}
        return dict(
            chain(
                ((name, view ^ first) for name, view in others),
                ((name, view ^ keys) for name, view in self.brief.items()),
                ((name, view ^ subjects) for name, view in self.hostless.items()),
            )
        )


def read_members(hosts):
    """Return what each member shows in `status -all`, and what its dashboard asks it for."""
    views = Views()
    for host in sorted(hosts.members):
        status = hosts.serfctl(host, "status", "-all")
        views.whole[f"status -all on {host}"] = _shown_in(status)
        views.whole[f"the dashboard of {host}"] = _shown_in(hosts.dashboard(host, logs_in=True))
        problems = hosts.dashboard(host, logs_in=False)["problems"]
        views.brief[f"the dashboard of {host} without a login"] = _keys_of(problems)
    return views


def read_alerts(views):
    """Add the alerts that are open now."""
    views.brief["Alertmanager"] = _keys_of(open_in_alertmanager())
    keys = _keys_of(open_in_own_format())
    views.hostless["the webhook's receiver"] = {(table, subject) for _, table, subject in keys}


def is_about_failed_events(problem):
    _, _, subject = problem["subject"].partition(" ")
    return problem["kind"] == "plugin" and subject not in ("", "queue")


def _keys_of(problems):
    return {
        (host, *problem["subject"].split(" ", 1))
        for problem in filter(is_about_failed_events, problems)
        for host in problem["members"]
    }


def _shown_in(status):
    shown = set()
    for problem in filter(is_about_failed_events, status["problems"]):
        found = FAILED_EVENTS.search(problem["cause"])
        count, names = found.groups() if found else ("0", "")
        for key in _keys_of([problem]):
            shown.add(
                Shown(
                    *key,
                    count=1 if count == "a" else int(count),
                    names=tuple(sorted(re.findall(r"'(\w+)'", names))),
                    has_more_names=names.endswith("and others"),
                )
            )
    return shown

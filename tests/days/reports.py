"""What serfd says about a day, once its handlers have come to rest."""

import time
from dataclasses import dataclass, field
from itertools import product

from tests.days.hosts import Row
from tests.days.plan import PAGER
from tests.days.record import RUNS_FILE
from tests.days.views import Views, read_alerts, read_members

SILENCE_MAX = 90
"""The seconds without a run that end the wait. serfd may pause for a minute between two calls."""
ALERT_DELAY = 75
"""The seconds after which a healthy webhook has posted the beginning or the end of a warning."""
ALERT_DELAY_MAX = 150
"""The same on a busy machine, or if another member takes the posting over."""


@dataclass(frozen=True)
class Claim:
    """A line of `serfctl outcome`."""

    host: str
    table: str
    state: str


@dataclass(frozen=True)
class Outcome:
    result: str
    claims: list[Claim]
    is_found: bool = True


@dataclass
class Reports:
    rows: list[Row] = field(default_factory=list)
    stuck: set[tuple[str, str]] = field(default_factory=set)
    """The places that have not handled the last event, or list one as waiting or running."""
    mentions: dict[tuple[str, str], list[str]] = field(default_factory=dict)
    """For each place, the sections of its host's `serfctl status` that name its table."""
    outcomes: dict[int, Outcome] = field(default_factory=dict)
    """By the event's number."""
    looks: list[Views] = field(default_factory=list)
    """The views at the beginning of the quiet moment, and again when the alerts are due."""


def collect_reports(hosts, record, *, lingers):
    """Wait for the handlers, complete the record, and ask the daemons.

    With `lingers`, an alert gets the time to begin or end wrongly, even if all are right so far.
    """
    reports = _wait_for_rest(hosts, record)
    rest_began = time.time()
    record.read_runs()
    for host, table in record.places():
        status = hosts.serfctl(host, "status")
        sections = ["problems", "findings", "notes"]
        reports.mentions[host, table] = [name for name in sections if table in str(status[name])]
    record.read_alarms()
    for event in record.events:
        reports.outcomes[event.number] = _outcome(hosts, event)
    reports.looks.append(read_members(hosts))
    reports.looks.append(_views_with_alerts(hosts, reports.looks[0], rest_began, lingers))
    return reports


def _views_with_alerts(hosts, first_look, rest_began, lingers):
    not_before = rest_began + ALERT_DELAY * lingers
    awaited = Views(whole=dict([next(iter(first_look.whole.items()))]))
    while time.time() < rest_began + ALERT_DELAY_MAX:
        read_alerts(awaited)
        if time.time() >= not_before and not any(awaited.differences().values()):
            break
        time.sleep(0.5)  # between two looks at the condition
    views = read_members(hosts)
    read_alerts(views)
    return views


def _wait_for_rest(hosts, record):
    last = record.events[-1]
    while True:
        record.read_runs()
        behind = {place for place in record.places() if not record.has_succeeded(*place, last)}
        last_sign_at = max(RUNS_FILE.stat().st_mtime, record.sent_at[last.number])
        is_overdue = time.time() > last_sign_at + SILENCE_MAX
        if is_overdue or not behind:
            rows = _all_rows(hosts, record)
            busy = {(row.host, row.table) for row in rows if row.state in ("waiting", "running")}
            if is_overdue or not busy:
                return Reports(rows, stuck=behind | busy)
        time.sleep(0.5)  # between two looks at the condition


def _all_rows(hosts, record):
    places = product(record.hosts, [*record.tables, PAGER])
    return [row for host, table in places for row in hosts.deliveries(host, table)]


def _outcome(hosts, event):
    reply = hosts.serfctl("n1", "outcome", "-timeout=1s", *event.arguments)
    claims = [Claim(row["member"], row["plugin"], row["state"]) for row in reply["members"]]
    return Outcome(reply["result"], claims, is_found="ltime" in reply)

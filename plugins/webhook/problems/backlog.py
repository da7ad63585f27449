"""`Backlog`: decides which news goes into the next post, so that a refused text blocks no other.

A receiver may refuse a text for good, for example because of a word in it. That alert is never
dropped, but those that were refused less often go first. Alerts that keep being refused together
are split in halves, until the one at fault is alone.
"""

from collections.abc import Sequence
from typing import TypeAlias

from ..alert import Alert
from ..formats.own import Format
from ..posting import FailedAttempts
from ..reports import EventReport

SPLIT_AFTER = 3
"""The refusals after which a message is split."""

_State: TypeAlias = tuple[str, bool]
"""An alert's key, and whether its problem still lasts."""


class Backlog:
    """Remembers the failed attempts to post each alert, for as long as that alert is news."""

    def __init__(self, format_: Format) -> None:
        self._format = format_
        self._refusals: dict[_State, FailedAttempts] = {}
        self._attempted: dict[_State, EventReport] = {}
        """The reports that were not accepted, by their first alert."""

    def next_post(self, news: Sequence[Alert]) -> list[Alert]:
        """Return the part of the news to post now, and forget all that is no longer news."""
        states = set(map(_state, news))
        self._refusals = {
            state: refusals for state, refusals in self._refusals.items() if state in states
        }
        self._attempted = {
            state: report for state, report in self._attempted.items() if state in states
        }
        fewest = min((self.refusals(alert).number for alert in news), default=0)
        least_refused = [alert for alert in news if self.refusals(alert).number == fewest]
        if self._format.is_per_problem:
            return least_refused[:1]
        # Only messages for people are split. A program gets all the news in each post.
        if not self._format.is_for_people:
            return sorted(news, key=lambda alert: alert.rank)
        least_refused.sort(key=lambda alert: alert.rank)
        return (
            least_refused
            if fewest < SPLIT_AFTER
            else least_refused[: (len(least_refused) + 1) // 2]
        )

    def as_first_attempted(self, report: EventReport) -> EventReport:
        """Return a report with the id and time of an earlier attempt to post the same, if any."""
        states = [*map(_state, report.alerts)]
        earlier = self._attempted.get(states[0])
        if earlier is not None and [*map(_state, earlier.alerts)] == states:
            report = report._replace(id=earlier.id, time=earlier.time)
        self._attempted[states[0]] = report
        return report

    def refusals(self, alert: Alert) -> FailedAttempts:
        """Return how often, and since when, the receiver has refused a post with this alert."""
        return self._refusals.get(_state(alert), FailedAttempts())

    def refused(self, alerts: Sequence[Alert], now: float) -> None:
        """Note that the receiver has answered a post of these alerts, and not accepted it."""
        self._refusals |= {_state(alert): self.refusals(alert).and_one_at(now) for alert in alerts}

    def accepted(self, alerts: Sequence[Alert]) -> None:
        """Note an accepted post. The receiver may have been down, so the rest is tried together."""
        self._attempted.pop(_state(alerts[0]), None)
        # Equal counts put the rest into one post, and one more refusal splits it again.
        rest = self._refusals.keys() - set(map(_state, alerts))
        self._refusals = {
            state: self._refusals[state]._replace(number=SPLIT_AFTER - 1) for state in rest
        }


def _state(alert: Alert) -> _State:
    return alert.key, alert.ended is None

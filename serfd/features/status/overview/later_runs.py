"""Finds the plugins of this member for which an event is no longer the last run of its name.

The order is that of the runs, and not that of the Lamport times. Those begin anew after a cold
start, and a forced retry runs an old event after a newer one.
"""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Protocol

from serfd.agent.agent import Agent
from serfd.base.errors import CommandError
from serfd.base.text import cut


class _Listed(Protocol):
    """A `DeliveryRow` of the plugin host, which an embedded member must not import."""

    id: str
    state: str
    age: int | None
    attempts: int


def later_runs(agent: Agent, digest: bytes) -> dict[str, bool]:
    """Return, for each plugin that has handled an event, whether it has run a namesake since."""
    own_results = list(agent.plugin_host.past_events(digest=digest))
    if not own_results:
        return {}
    try:
        commands = agent.plugin_host.deliveries_commands("")
    except CommandError:  # the daemon is stopping
        return {}
    event = own_results[0]
    age = max(0.0, agent.wall_clock() - min(past.time for past in own_results))
    ltimes: dict[str, int] = {}
    has_later_run = {}
    for command in commands:
        listed = command.rows(is_brief=False, since=age + 1)
        rows = [row for row in listed if row.event == "user" and row.name == cut(event.name)]
        if not ltimes and any(row.state == "failed" for row in rows):  # only those need them
            namesakes = agent.plugin_host.past_events(name=event.name)
            ltimes = {past.id: past.ltime for past in namesakes}
        for place, row in enumerate(rows):
            if row.id == event.id and row.state == "handled":
                has_later_run[row.plugin] = _has_run_after(row, rows[place + 1 :], ltimes)
    return has_later_run


def _has_run_after(success: _Listed, rest: Sequence[_Listed], ltimes: Mapping[str, int]) -> bool:
    """`rest` has the events that ended later, then the failed ones of any age, then the open."""
    for row in rest:
        # With `once`, another member's success is no attempt of this one.
        has_run = row.attempts or row.state == "handled"
        if not has_run or row.id == success.id:
            continue
        if row.state != "failed":
            return True
        seconds_later = (success.age or 0) - (row.age or 0)
        if abs(seconds_later) <= 1:  # whole seconds cannot tell
            if ltimes.get(row.id, inf) >= ltimes[success.id]:
                return True
        elif seconds_later > 0:
            return True
    return False

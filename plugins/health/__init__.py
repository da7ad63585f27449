"""Check the programs on this node, and announce the result as its tag `health`.

    [plugins.health.checks.web]
    http = "http://127.0.0.1:8080/health"

gives the node the tag health=passing, or health=critical after three checks that failed. `GET
/v1/health` at the port of the plugin `http`, and the query `_health`, return the details.
"""

import re
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Annotated

from serfd.hooks import (
    Agent,
    CheckPlan,
    CheckSettings,
    Health,
    HttpAnswer,
    HttpRequest,
    Member,
    Meta,
    Query,
    Rounds,
    Seconds,
    Struct,
    hookimpl,
)

from .announcer import TAG, Announcer, Maintenance, state_file
from .reports import answer_query, answer_request

RATE_MAX = 5.0
"""Checks that may start per second."""

_NAME = re.compile("[A-Za-z0-9_.-]{1,64}")


class Plugin:
    """Runs the checks, and announces the worst result."""

    class Settings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
        """The table [plugins.health]."""

        checks: Mapping[str, CheckSettings]
        """The checks by name, each a table."""

        interval: Seconds = Seconds(10.0)
        """Each check runs at least this often."""

        timeout: Seconds = Seconds(5.0)
        """A check that takes longer has failed; never more than its interval."""

        failures: Annotated[int, Meta(ge=1, le=100)] = 3
        """A status gets worse after this many consecutive results that say so."""

        successes: Annotated[int, Meta(ge=1, le=100)] = 1
        """A status gets better after this many consecutive results that say so."""

        hold: Seconds = Seconds(30.0)
        """A new status other than critical is announced this long after the one before."""

        services: bool = False
        """Announce each check that is not passing in a tag of its own too, `health-NAME`."""

        def __post_init__(self) -> None:
            """Check the values that types cannot describe."""
            if not self.checks:
                raise ValueError("checks is empty, expected a table [plugins.health.checks.NAME]")
            if self.hold < 0:
                raise ValueError("hold must not be negative")
            CheckPlan.limit_rate(self.plans().values(), RATE_MAX)

        def plans(self) -> Mapping[str, CheckPlan]:
            """Return the checks with this table's defaults. Raises ValueError."""
            plans = {}
            for name, check in self.checks.items():
                try:
                    if not _NAME.fullmatch(name):
                        raise ValueError("a name has at most 64 letters, digits, '_', '.' and '-'")
                    plans[name] = CheckPlan.of(
                        check,
                        interval=self.interval,
                        timeout=self.timeout,
                        failures=self.failures,
                        successes=self.successes,
                    )
                except ValueError as error:
                    raise ValueError(f"check {name!r}: {error}") from None
            return plans

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self._agent = agent
        self._maintenance = Maintenance(agent)
        self._announcer = Announcer(agent)
        self._settings = settings
        self._registered: list[Health] = []
        """The status of the checks that programs have registered for the node, if any."""
        self._is_complete = False
        """Whether every check has had a result."""

    @cached_property
    def _rounds(self) -> Rounds:
        """Made at the start, when a plugin that this one replaces has stored its reports."""
        file = state_file(self._agent, "reports.json")
        return Rounds(self._agent, lambda _: self._changed(), rate=RATE_MAX, file=file)

    @hookimpl
    def first_tags(self) -> Mapping[str, str]:
        """Be critical until every check has run, or in maintenance as before the restart."""
        return {TAG: "maint" if self._maintenance.is_remembered() else Health.CRITICAL.text}

    @hookimpl
    def start(self) -> None:
        """Start the checks."""
        self._maintenance.follow_tag()
        self._unfollow = self._agent.registry.follow_node_checks(self._registered_changed)
        self.reload(self._settings)

    @hookimpl
    def member_update(self, members: Sequence[Member]) -> None:
        """Notice the start or the end of maintenance, which is a tag set by hand."""
        if any(member.name == self._agent.name for member in members) and (
            self._maintenance.follow_tag()
        ):
            self._announcer.forget()
            self._changed()

    @hookimpl
    def reload(self, settings: Settings) -> None:
        """Run the checks with the new settings; each keeps its status until its next result."""
        self._settings = settings
        self._announcer.hold = settings.hold
        self._rounds.reread_authorities()
        self._rounds.run(settings.plans())
        self._changed()

    @hookimpl
    async def stop(self) -> None:
        """End the checks under way."""
        self._unfollow()
        await self._rounds.stop()

    @hookimpl
    def http_request(self, request: HttpRequest) -> HttpAnswer | None:
        """Return the results, or take the status that a program reports."""
        return answer_request(request, self._rounds, self._worst())

    @hookimpl
    def query(self, query: Query) -> str | None:
        """Do the same for the query `_health`."""
        return answer_query(query, self._rounds) if query.name == "_health" else None

    def _registered_changed(self, status: str) -> None:
        self._registered = [Health[status.upper()]] if status else []
        self._changed()

    def _changed(self) -> None:
        """Announce the status of this node, if it is known."""
        worst = self._worst()
        if worst is None:
            if TAG in self._agent.tags:
                return
            worst = Health.CRITICAL  # maintenance has ended, and a node without the tag seems well
        self._agent.metrics.gauge("status", worst)
        tagged = self._rounds.verdicts if self._settings.services else {}
        unwell = {name: each.health for name, each in tagged.items() if each.health}
        self._announcer.announce(worst, unwell)

    def _worst(self) -> Health | None:
        """Return the worst status; None until each check has had a result.

        Later, a check that a reload has added counts from its first result on.
        """
        verdicts = self._rounds.verdicts.values()
        known = [each.health for each in verdicts if each.health is not None]
        self._is_complete |= len(known) == len(self._settings.checks)
        return max(known + self._registered, default=None) if self._is_complete else None

"""Check the programs on this node, and announce the result as its tag `health`.

    [plugins.health.checks.web]
    http = "http://127.0.0.1:8080/health"

gives the node the tag health=passing, or health=critical after three checks that failed. `GET
/v1/health` at the port of the plugin `http`, and the query `_health`, return the details.
"""

import re
from collections.abc import Mapping
from typing import Annotated

from serfd.hooks import (
    Agent,
    CheckPlan,
    CheckSettings,
    HttpAnswer,
    HttpRequest,
    Meta,
    Needs,
    NodeChecks,
    Query,
    Seconds,
    Struct,
    hookimpl,
)

from .routes import answer_query, answer_request

RATE_MAX = 5.0
"""Checks that may start per second."""

_NAME = re.compile("[A-Za-z0-9_.-]{1,64}")


class Plugin:
    """Passes its checks to the registry, which runs them and announces the worst result."""

    class Settings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
        """The table [plugins.health]."""

        checks: Mapping[str, CheckSettings]
        """The checks by name, each a table."""

        interval: Seconds = Seconds(10.0)
        """Each check runs at least this often."""

        timeout: Seconds = Seconds(5.0)
        """A check that takes longer has failed; never more than its interval."""

        failures: Annotated[int, Meta(ge=1, le=100)] = 3
        """A status gets worse after this many consecutive results that say so. A warning does not
        count towards critical."""

        successes: Annotated[int, Meta(ge=1, le=100)] = 1
        """A status gets better after this many consecutive results that say so."""

        hold: Seconds = Seconds(30.0)
        """A new status other than critical is announced no sooner than this after the last."""

        services: bool = False
        """Announce each check that is not passing in a tag of its own too, `health-NAME`."""

        report_warnings: bool = True
        """A check whose status is a warning is a problem in `serfctl status`, and so in alerts."""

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
        self._settings = settings

    @property
    def _checks(self) -> NodeChecks:
        return self._agent.registry.node_checks(self._agent.plugin)

    @staticmethod
    @hookimpl
    def needed_permissions(needs: Needs, settings: Settings) -> None:
        """Run the checks' programs."""
        for name, check in settings.checks.items():
            needs.run(check.command, f"runs the check {name}")

    @hookimpl
    def first_tags(self) -> Mapping[str, str]:
        """Be critical until every check has run, or in maintenance as before the restart."""
        return self._checks.first_tags()

    @hookimpl
    def start(self) -> None:
        """Start the checks."""
        self._checks.start(self._agent.failed, rate=RATE_MAX)
        self.reload(self._settings)

    @hookimpl
    def reload(self, settings: Settings) -> None:
        """Run the checks with the new settings; each keeps its status until its next result."""
        self._settings = settings
        self._checks.run(
            settings.plans(),
            hold=settings.hold,
            tag_each=settings.services,
            report_warnings=settings.report_warnings,
        )

    @hookimpl
    async def stop(self) -> None:
        """End the checks under way."""
        await self._checks.stop()

    @hookimpl
    def http_request(self, request: HttpRequest) -> HttpAnswer | None:
        """Return the results, or take the status that a program reports."""
        return answer_request(request, self._checks)

    @hookimpl
    def query(self, query: Query) -> str | None:
        """Do the same for the query `_health`."""
        return answer_query(query, self._checks) if query.name == "_health" else None

"""`Checks`: runs all health checks of this node, and knows the status of each.

It is a part of `Registry`, which passes many calls on to it.
"""

import logging
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import Any, NamedTuple

from msgspec import Struct
from twisted.internet.defer import Deferred, gatherResults

from serfd.agent.running_node import RunningNode
from serfd.base.errors import CommandError
from serfd.events import Query, Service
from serfd.features.services import last_health
from serfd.features.services.check_owner import NodeCheckOwner, Record
from serfd.features.services.checks.verdict import Health, one_line
from serfd.features.services.definitions import NODE, RATE_MAX, DefinedCheck, changed_keys
from serfd.features.services.last_health import LastHealth
from serfd.features.services.maintenance import Maintenance
from serfd.features.services.node_checks import NodeChecks
from serfd.features.services.node_health import MAINTENANCE, NodeHealth
from serfd.features.services.registrations import Registrations
lazy from serfd.features.services.checks.plan import target_of  # loads the HTTP client
lazy from serfd.features.services.checks.rounds import Rounds

_METRICS = {
    "checks": "services.checks",
    "failed": "services.failed",
    "seconds": "services.duration",
}
_STATUSES: Mapping[str, Health] = {health.text: health for health in Health}

_log = logging.getLogger("serfd.services")


class CheckStatus(Struct, frozen=True):
    """A check of this node's registry."""

    id: str
    instance: str
    """Empty for a check of the whole node."""
    kind: str
    """`http`, `ttl` …"""
    status: str
    output: str
    name: str
    notes: str


class _BeforeResult(NamedTuple):
    before_restart: Health | None
    has_joined_passing: bool
    """Whether the check was added to an instance that passed, as a reload may do."""


@dataclass(eq=False, repr=False)
class Checks:
    """Runs the checks that `Registrations` defines, and holds the `NodeChecks` of each plugin.

    Where a method takes the id of an instance, `NODE` stands for the checks of the node itself,
    without those of its instances.

    Call `follow_definitions` after each change of `registrations`.
    """

    node: RunningNode
    record: Record
    """Adds an entry to the history."""
    registrations: Registrations
    """Defines the checks."""
    health: NodeHealth
    """Gets the status of the node's own checks."""
    maintenance: Maintenance
    """Says whose failures are expected, and so do not count as flapping."""
    _: KW_ONLY
    announce: Callable[[], None]
    """Is called for a result that is a check's first, changes its status, or may end a
    withdrawal."""
    node_checked: Callable[[], None]
    """Is called after results of a plugin's checks."""
    deregister: Callable[[str], None]
    """Removes an instance that has been critical for its `deregister_after`."""

    def __post_init__(self) -> None:
        self._owner = NodeCheckOwner(self.node, self.record, _log, _METRICS.__getitem__)
        self.state_dir: Path | None = None
        """The folder for reports and last results; set it before the first check is defined."""
        self._defined: Mapping[str, DefinedCheck] = {}
        self._rounds: Rounds | None = None
        self._by_plugin: dict[str, NodeChecks] = {}
        self._last_health: LastHealth | None = None
        self._instances = self.registrations.instances
        """As of the latest call of `follow_definitions`."""
        self._before_result: dict[str, _BeforeResult] = {}
        """What stands in for the result of each check that has had none."""
        self.statuses: dict[str, Health] = {}
        """The status of each defined check at the latest call of `update_statuses`."""
        self._outdated: dict[str, None] = {}
        """The checks that have come, gone or changed since that call."""
        self._was_in_maintenance = False
        self._removal_cancellers: dict[tuple[str, float], Callable[[], None]] = {}
        """By check and its `deregister_after`."""

    def follow_definitions(self) -> None:
        """Run exactly the checks that are defined now."""
        defined = self.registrations.defined.checks
        changed = changed_keys(self._defined, defined)
        self._before_result |= {
            check: self._before_first_result(check, defined[check])
            for check in changed
            if check not in self._defined
        }
        for check in changed:
            self._outdated[check] = None
            if check not in defined:
                self._before_result.pop(check, None)
        # Only now: `_before_first_result` has judged the new checks by the previous instances.
        self._defined = defined
        self._instances = self.registrations.instances
        if self._rounds is None and defined:
            file = self._path("service-reports.json")
            self._rounds = self._owner.rounds(self._result_came, rate=RATE_MAX, file=file)
            self._rounds.is_in_maintenance = self._is_subject_withdrawn
            self._rounds.is_outage = self._takes_node_down
            self._rounds.lists_warning = lambda check: self._defined[check].settings.report_warnings
            self._rounds.initial_status = self._initial_status
        if self._rounds is not None:
            self._rounds.run({check: definition.plan for check, definition in defined.items()})
            self._rounds.review_problems(check for check in changed if check in defined)
            # A plugin may give the status of an instance that it provides. That status appears as a
            # check which never runs, and whose result is set here.
            for check, finding in self.registrations.provisions.findings().items():
                self._rounds.decide(check, finding)

    def of_plugin(self, plugin: str) -> NodeChecks:
        """Return the checks by which a plugin sets the tag `health`."""
        if plugin not in self._by_plugin:
            logger = logging.getLogger(f"serfd.plugins.{plugin}{self.node.log_suffix}")
            owner = NodeCheckOwner(
                self.node, self.record, logger, lambda name: f"plugins.{plugin}.{name}"
            )
            self._by_plugin[plugin] = NodeChecks(
                plugin,
                self._path(plugin),
                owner,
                self.health,
                self.maintenance,
                self._opened_last_health(),
                self.node_checked,
            )
        return self._by_plugin[plugin]

    def keep_plugins(self, plugins: Container[str]) -> None:
        """Stop waiting for the checks of all plugins but these."""
        for plugin, checks in self._by_plugin.items():
            if plugin not in plugins:
                checks.removed()
        self.node_checked()

    def report(self, check: str, status: str, note: str) -> None:
        """Take a program's report for a check with a `ttl`, as `Registry.report` describes."""
        if status not in _STATUSES:
            raise ValueError(f"status is {status[:40]!r}, expected {', '.join(_STATUSES)}")
        of_instance = () if check == NODE else self._instances.checks.get(check, ())
        names = [check, f"service:{check}", *(of_instance if len(of_instance) == 1 else ())]
        name = next((name for name in names if name in self._defined), check)
        if self._rounds is None or name not in self._defined:
            raise LookupError(f"this node has no check {one_line(check)!r}")
        if not self._rounds.is_reported(name):
            raise CommandError(f"the check {name!r} has no ttl, so serfd runs it itself")
        self._rounds.report(name, _STATUSES[status], note)

    def reread_authorities(self) -> None:
        """Let all checks read their `ca_file` again."""
        for rounds in self._all_rounds():
            rounds.reread_authorities()

    def review_outages(self) -> None:
        """Update the problems of the node's own checks, which are no outages in maintenance."""
        if self._was_in_maintenance != self.health.is_in_maintenance:
            self._was_in_maintenance = self.health.is_in_maintenance
            for rounds in self._all_rounds():
                rounds.review_outages()

    def update_statuses(self) -> None:
        """Bring `statuses` up to date, and with it the tag `health` and the stored results."""
        defined = self._defined
        statuses = self.statuses
        outdated, self._outdated = self._outdated, {}
        for check in outdated:
            if check in defined:
                statuses[check] = self._status(check)
            else:
                statuses.pop(check, None)
        if self._last_health is not None:
            # Those with a `ttl` outlast a restart by their stored reports.
            without_ttl = (
                check for check, definition in defined.items() if definition.settings.ttl is None
            )
            self._last_health.store_checks({check: statuses[check] for check in without_ttl})
        of_node = [statuses[check] for check in self.registrations.instances.checks.get(NODE, ())]
        self.health.set_registered(max(of_node, default=None))
        self._plan_removals()

    def stop(self) -> Deferred[Any]:
        """End all checks; fires when their reports and last results are stored."""
        while self._removal_cancellers:
            self._removal_cancellers.popitem()[1]()
        stopped = [checks.stop() for checks in self._by_plugin.values()]
        if self._rounds is not None:
            stopped.append(self._rounds.stop())
        if self._last_health is not None:
            stopped.append(self._last_health.stop())
        return gatherResults(stopped)

    # What the checks have found.

    @property
    def is_plugin_running(self) -> bool:
        """Whether a plugin is checking the node."""
        return bool(self._rounds_of_plugins())

    def listed(self) -> list[CheckStatus]:
        """Return the defined checks with their latest output, sorted by id."""
        found = []
        for check, (instance, settings, plan) in sorted(self._defined.items()):
            assert self._rounds is not None
            verdict = self._rounds.verdicts[check]
            status = self.statuses[check].text
            output = "" if verdict.health is None else verdict.latest.note
            found.append(
                CheckStatus(
                    check, instance, plan.kind, status, output, settings.name, settings.notes
                )
            )
        return found

    def is_critical(self, instance: str) -> bool:
        """Whether one of an instance's checks has the status critical in `statuses`."""
        checks = self._instances.checks.get(instance, ())
        return any(self.statuses.get(check) is Health.CRITICAL for check in checks)

    def of(self, instance: str) -> Iterator[tuple["Rounds", str]]:
        """Yield each check of an instance: what runs it, and its name there."""
        for check in self.registrations.instances.checks.get(instance, ()):
            assert self._rounds is not None
            yield self._rounds, check
        for rounds in self._rounds_of_plugins() if instance == NODE else ():
            yield from ((rounds, check) for check in rounds.verdicts)

    def fault(self, instance: str) -> str:
        """Return why the checks of an instance do not pass; empty if they do."""
        if instance != NODE and instance not in self.registrations.defined.instances:
            return "its plugin has not provided it yet"
        for plugin, checks in self._by_plugin.items() if instance == NODE else ():
            if checks.is_awaited:
                return f"plugin {plugin} has not started its checks"
        for rounds, check in self.of(instance):
            if fault := rounds.fault(check):
                return fault
            # The check may still have its initial status.
            if rounds is self._rounds and self._status(check) is Health.CRITICAL:
                return f"check {check!r} has no result yet"
        return ""

    def passes(self, name: str, instances: Sequence[Service]) -> bool | None:
        """Return whether the check, instance or service `name` passes; None if not yet known.

        `instances` are the announced ones with that id or name, of which one must pass. A warning
        counts as passing. Raises LookupError for an unknown name.
        """
        verdicts: list[bool | None] = []
        if instances:
            # The best instance decides: one that passes, or else one that still may.
            found = set(map(self._instance_passes, instances))
            verdicts.append(next(best for best in (True, None, False) if best in found))
        if name in self._defined:
            verdicts.append(self._check_passes(name))
        for rounds in self._rounds_of_plugins():
            if verdict := rounds.verdicts.get(name):
                if verdict.health is None:
                    return None
                verdicts.append(verdict.health is not Health.CRITICAL)
        if verdicts:
            return _all_pass(verdicts)
        # The name may be that of a check which a plugin has yet to declare.
        if any(checks.is_expected for checks in self._by_plugin.values()):
            return None
        raise LookupError(f"this node has no check or service {one_line(name)!r}")

    def passing_targets(self) -> list[tuple[str, str, int]]:
        """Return the instance's id, the host and the port of each passing check that connects."""
        targets: list[tuple[str, str, int]] = []
        for check, (instance, _, plan) in self._defined.items():
            if self.statuses[check] is not Health.PASSING:
                continue
            if target := target_of(plan.check):
                targets.append((instance, *target))
        return targets

    def answer(self, query: Query) -> bytes:
        """Answer `_checks` with the checks that do not pass; the payload may name an instance."""
        wanted = query.payload.decode(errors="replace")
        statuses = {
            check: status
            for check, status in self.statuses.items()
            if not wanted or self._defined[check].instance in (wanted, NODE)
        }
        summary = "{}" if self._rounds is None else self._rounds.summary(statuses)
        return summary.encode()

    # Steps.

    def _rounds_of_plugins(self) -> "list[Rounds]":
        return [checks.rounds for checks in self._by_plugin.values() if checks.rounds]

    def _all_rounds(self) -> "Iterable[Rounds]":
        return filter(None, [self._rounds, *self._rounds_of_plugins()])

    def _path(self, name: str) -> Path | None:
        return None if self.state_dir is None else self.state_dir / name

    def _opened_last_health(self) -> LastHealth:
        if self._last_health is None:
            self._last_health = LastHealth(self.node, self._path(last_health.FILE))
        return self._last_health

    # A check with a `ttl` inherits no status from before a restart, because its last report is
    # stored.
    def _before_first_result(self, check: str, defined: DefinedCheck) -> _BeforeResult:
        earlier = self._opened_last_health().take(check)
        others = self._instances.checks.get(defined.instance, ())
        return _BeforeResult(
            before_restart=earlier if defined.plan.check.ttl is None else None,
            has_joined_passing=defined.instance in self._instances.as_if_passing
            and all(map(self._check_passes, others)),
        )

    def _status(self, check: str) -> Health:
        """Return a check's status; before any result, the inherited or the configured one."""
        assert self._rounds is not None
        health = self._rounds.verdicts[check].health
        if health is not None:
            return health
        settings = self._defined[check].settings
        before_restart = self._before_result[check].before_restart
        if settings.sets_status or before_restart is None:
            return self._initial_status(check)
        return before_restart

    def _initial_status(self, check: str) -> Health:
        return _STATUSES[self._defined[check].settings.status]

    def _instance_passes(self, instance: Service) -> bool | None:
        if instance.health != Health.CRITICAL.text:
            return instance.health != MAINTENANCE
        # The instance may be critical only because a check has had no result yet.
        return _all_pass(
            [self._check_passes(check) for check in instance.checks if check in self._defined]
        )

    def _check_passes(self, check: str) -> bool | None:
        """Return whether a check counts as passing for `passes`; None if that is still unknown."""
        if self._status(check) is not Health.CRITICAL:
            return True
        assert self._rounds is not None
        has_result = self._rounds.verdicts[check].health is not None
        if has_result or self._defined[check].settings.sets_status:
            return False
        # The check is critical only for lack of a result. If a reload has added it to a passing
        # instance, it counts as passing meanwhile, so that nothing which depends on it stops.
        return True if self._before_result[check].has_joined_passing else None

    def _is_subject_withdrawn(self, check: str) -> bool:
        authors = self.maintenance.authors
        return bool(authors(self._defined[check].instance) or authors(NODE))

    def _takes_node_down(self, check: str) -> bool:
        """Whether a check's failure is to be listed as an outage: only that of the whole node.

        The outage of a single instance needs no report, because gossip shows it to everybody.
        """
        return self._defined[check].instance == NODE and not self.health.is_in_maintenance

    def _result_came(self, check: str) -> None:
        is_first = self._before_result.pop(check, None) is not None
        if self._status(check) is not self.statuses.get(check):
            self._outdated[check] = None
            self.announce()
        elif is_first or self.maintenance.ending():
            # The status is the same, but `passes` or a return may have changed.
            self.announce()

    def _plan_removals(self) -> None:
        due: set[tuple[str, float]] = {
            (check, definition.settings.deregister_after)
            for check, definition in self._defined.items()
            if definition.settings.deregister_after and self.statuses[check] is Health.CRITICAL
        }
        for key in self._removal_cancellers.keys() - due:
            self._removal_cancellers.pop(key)()
        for check, after in sorted(due - self._removal_cancellers.keys()):
            self._removal_cancellers[check, after] = self._owner.later(
                after, self._remove, check, after
            )

    def _remove(self, check: str, after: float) -> None:
        _log.warning("check %r has been critical for %g s: removing its instance", check, after)
        self.deregister(self._defined[check].instance)


def _all_pass(verdicts: Sequence[bool | None]) -> bool | None:
    """Return False if one has failed, and otherwise None if one has no result."""
    return next((worst for worst in (False, None) if worst in verdicts), True)

"""`Registry`: this node's instances of services. It checks, publishes and stores them."""

import logging
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from msgspec import Struct
from twisted.internet.defer import Deferred, gatherResults

from serfd.agent.definitions import NODE, RATE_MAX, Definitions
from serfd.agent.node_health import MAINTENANCE, TAG, NodeHealth
from serfd.checks.verdict import Health, one_line
from serfd.config.durations import Seconds
from serfd.config.load import convert
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.errors import CommandError, ConfigError
from serfd.events import Event, MemberEvent, MemberEventKind, Query, Service
from serfd.storage.state_file import StateFile
from serfd.subprocesses.process import ProcessResult, inherited_environment

if TYPE_CHECKING:
    from serfd.agent.agent import Agent
    from serfd.checks.rounds import Rounds

T = TypeVar("T")

_METRICS = {
    "checks": "services.checks",
    "failed": "services.failed",
    "seconds": "services.duration",
}
_STATUSES: Mapping[str, Health] = {each.text: each for each in Health}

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


class Registry:
    """The instances that the configuration declares, and those that programs register.

    A method that changes something raises ValueError for invalid arguments, LookupError for an
    unknown id, and CommandError past a limit or for what the configuration declares; then nothing
    has changed. Otherwise the change holds at once, and the Deferred fires when it is stored.
    """

    def __init__(self, agent: "Agent") -> None:
        self._agent = agent
        self._owner = _CheckOwner(agent)
        self._node = NodeHealth(agent)
        self._configured = self._registered = self._all = Definitions()
        self._file = StateFile(None, dict, agent.in_thread, agent.reactor)
        self._reports: Path | None = None
        self._rounds: Rounds | None = None
        self._published: Sequence[Service] = []
        self._statuses: dict[str, Health] = {}
        """That of each check, as it was published."""
        self._removals: dict[tuple[str, float], Callable[[], None]] = {}
        """Functions that cancel a timer, by check and its `deregister_after`."""

    # For programs.

    def register(
        self, instance: str, table: Mapping[str, Any], *, keep_checks: bool = False
    ) -> Deferred[None]:
        """Add or replace an instance; `table` has the keys of [services.ID].

        Its maintenance stays, and so does the status of each check that keeps its id. With
        `keep_checks`, so do the checks that `table` lacks.
        """
        settings = convert(table, ServiceSettings)
        return self._change(
            self._registered.with_instance(instance, settings, keep_checks=keep_checks)
        )

    def deregister(self, instance: str) -> Deferred[None]:
        """Remove an instance and its checks, if it exists."""
        _refuse_configured("instance", {instance}, self._configured.instances)
        instances = _without(self._registered.instances, instance)
        return self._change(self._registered._replace(instances=instances))

    def register_check(self, instance: str, table: Mapping[str, Any]) -> Deferred[None]:
        """Add or replace a check, which needs an `id`; without `instance`, of the whole node."""
        self._check_exists(instance)
        check = convert(table, ServiceCheck)
        return self._change(self._registered.with_check(check.id, instance, check))

    def deregister_check(self, check: str) -> Deferred[None]:
        """Remove a check, if it exists."""
        _refuse_configured("check", {check}, self._configured.checks)
        checks = _without(self._registered.checks, check)
        return self._change(self._registered._replace(checks=checks))

    def report(self, check: str, status: str = "passing", note: str = "") -> None:
        """Report the status of a check with a `ttl`; an instance's id stands for its only check."""
        if status not in _STATUSES:
            raise ValueError(f"status is {status[:40]!r}, expected {', '.join(_STATUSES)}")
        name = check if check in self._all.checks else f"service:{check}"
        if self._rounds is None or name not in self._all.checks:
            raise LookupError(f"this node has no check {one_line(check)!r}")
        if not self._rounds.is_reported(name):
            raise CommandError(f"the check {name!r} has no ttl, so serfd runs it itself")
        self._rounds.report(name, _STATUSES[status], note)

    def set_maintenance(self, instance: str, *, enable: bool, reason: str = "") -> Deferred[None]:
        """Withdraw an instance or bring it back; without `instance`, the whole node."""
        self._check_exists(instance)
        reasons = _without(self._registered.maintenance, instance)
        if enable:
            reasons[instance] = one_line(reason)
        if instance == NODE:
            self._node.set_maintenance(enable=enable)
        stored = self._change(self._registered._replace(maintenance=reasons))
        what = f"begins: {reasons[instance] or 'no reason given'}" if enable else "ends"
        _log.info("maintenance of %s %s", repr(instance) if instance else "this node", what)
        self._agent.record("maint", f"maintenance of {instance or 'the node'} {what}")
        return stored

    def maintenance(self) -> Mapping[str, str]:
        """Return the reason for each instance in maintenance; the node's id is empty."""
        by_hand = {NODE: ""} if self._node.is_in_maintenance else {}
        return {**by_hand, **self._all.maintenance}

    def checks(self) -> list[CheckStatus]:
        """Return all checks with their latest output, sorted by id."""
        found = []
        for check, (instance, settings, plan) in sorted(self._all.checks.items()):
            assert self._rounds is not None
            verdict, status = self._rounds.verdicts[check], self._statuses[check].text
            output = "" if verdict.health is None else verdict.latest.note
            texts = settings.name, settings.notes
            found.append(CheckStatus(check, instance, plan.kind, status, output, *texts))
        return found

    def follow_node_checks(self, listener: Callable[[str], object]) -> Callable[[], None]:
        """For a plugin that writes the tag `health`: get the status of registered node checks."""
        return self._node.follow(listener)

    # For the daemon.

    def start(self, tables: Mapping[str, ServiceSettings], state_dir: str) -> None:
        """Publish these instances, and those stored in `state_dir`. Raises ConfigError."""
        if state_dir:
            folder = Path(state_dir)
            self._reports = folder / "service-reports.json"
            self._file = StateFile(
                folder / "services.json",
                lambda: self._registered.as_json(),
                self._agent.in_thread,
                self._agent.reactor,
            )
            self._file.problem.connect(self._agent.report_problem)
            self._registered = self._file.load(Definitions.from_json) or Definitions()
        if NODE in self._registered.maintenance:
            self._node.set_maintenance(enable=True)
        self.prepare(tables)()
        _ = self._agent.subscribe(self._happened)

    def prepare(self, tables: Mapping[str, ServiceSettings]) -> Callable[[], None]:
        """Return a function, to be called at once, that declares these. Raises ConfigError."""
        try:
            configured = Definitions.configured(tables)
            registered = self._registered.beside(configured)
            self._check_room(registered.together_with(configured))
        except ValueError as error:
            raise ConfigError(str(error)) from None
        except CommandError as error:
            count = len(self._registered.instances)
            others = f" and the {count} registered instances in services.json" * bool(count)
            raise ConfigError(f"[services]{others}: {error}") from None

        def declare() -> None:
            if self._rounds is not None:
                self._rounds.reread_authorities()
            has_changed = registered != self._registered
            self._take(configured, registered)
            if has_changed:
                self._file.save_soon()

        return declare

    def stop(self) -> Deferred[Any]:
        """End all checks; fires when their reports are stored."""
        while self._removals:
            self._removals.popitem()[1]()
        return gatherResults([self._file.stop(), *([self._rounds.stop()] if self._rounds else [])])

    # Steps.

    def _check_exists(self, instance: str) -> None:
        if instance == NODE:
            self._agent.check_tags({TAG: Health.CRITICAL.text})
        elif instance not in self._all.instances:
            raise LookupError(f"this node has no instance {one_line(instance)!r}")

    def _check_room(self, wanted: Definitions) -> None:
        self._agent.check_services(_services(wanted, dict.fromkeys(wanted.checks, Health.CRITICAL)))

    def _change(self, registered: Definitions) -> Deferred[None]:
        configured = self._configured
        _refuse_configured("instance", {*registered.instances}, configured.instances)
        _refuse_configured("check", {*registered.checks}, configured.checks)
        registered = registered.beside(configured)
        self._check_room(registered.together_with(configured))
        self._take(configured, registered)
        return self._file.commit()

    def _take(self, configured: Definitions, registered: Definitions) -> None:
        for instance in sorted(registered.instances.keys() ^ self._registered.instances.keys()):
            what = "registered" if instance in registered.instances else "deregistered"
            _log.info("instance %r is %s", instance, what)
        self._configured, self._registered = configured, registered
        self._all = registered.together_with(configured)
        if self._rounds is None and self._all.checks:
            from serfd.checks.rounds import Rounds  # a node without checks needs no HTTP client

            self._rounds = Rounds(self._owner, self._checked, rate=RATE_MAX, file=self._reports)
        if self._rounds is not None:
            self._rounds.run({check: each.plan for check, each in self._all.checks.items()})
        self._publish()

    def _status(self, check: str) -> Health:
        assert self._rounds is not None
        health = self._rounds.verdicts[check].health
        return _STATUSES[self._all.checks[check].settings.status] if health is None else health

    def _checked(self, check: str) -> None:
        if self._status(check) is not self._statuses[check]:
            self._publish()

    def _publish(self) -> None:
        checks = self._all.checks
        self._statuses = statuses = {check: self._status(check) for check in checks}
        self._plan_removals()
        if (services := _services(self._all, statuses)) != self._published:
            self._agent.publish_services(services)
            self._published = services
        of_node = [statuses[check] for check, each in checks.items() if each.instance == NODE]
        self._node.announce(max(of_node).text if of_node else "")

    def _plan_removals(self) -> None:
        due: set[tuple[str, float]] = {
            (check, each.settings.deregister_after)
            for check, each in self._all.checks.items()
            if each.settings.deregister_after and self._statuses[check] is Health.CRITICAL
        }
        for key in self._removals.keys() - due:
            self._removals.pop(key)()
        for check, after in sorted(due - self._removals.keys()):
            self._removals[check, after] = self._owner.later(after, self._remove, check, after)

    def _remove(self, check: str, after: float) -> None:
        _log.warning("check %r has been critical for %g s: removing its instance", check, after)
        _ = self.deregister(self._all.checks[check].instance).addErrback(_logged_already)

    def _answer(self, query: Query) -> None:
        """Answer with the checks that do not pass; the payload may name an instance."""
        wanted = query.payload.decode(errors="replace")
        statuses = {
            check: status
            for check, status in self._statuses.items()
            if not wanted or self._all.checks[check].instance in (wanted, NODE)
        }
        summary = "{}" if self._rounds is None else self._rounds.summary(statuses)
        _ = self._agent.respond(query, summary.encode()).addErrback(
            lambda why: _log.debug("cannot answer _checks: %s", why.getErrorMessage())
        )

    def _happened(self, event: Event) -> None:
        """Answer `_checks`, and follow the tag `health`, which people can change too."""
        if isinstance(event, Query) and event.name == "_checks":
            self._answer(event)
        elif (
            isinstance(event, MemberEvent)
            and event.kind is MemberEventKind.UPDATE
            and any(member.name == self._agent.name for member in event.members)
        ):
            self._node.restore()
            if NODE in self._registered.maintenance and not self._node.is_in_maintenance:
                _ = self.set_maintenance(NODE, enable=False).addErrback(_logged_already)


class _CheckOwner:
    """The agent as checks use it."""

    logger = _log

    def __init__(self, agent: "Agent") -> None:
        self._agent = agent
        self.reactor, self.random = agent.reactor, agent.random
        self.wall_clock, self.in_thread = agent.wall_clock, agent.in_thread
        self.report_problem, self.record = agent.report_problem, agent.record
        self.metrics = self

    def count(self, name: str, by: float = 1) -> None:
        self._agent.metrics.count(_METRICS[name], by)

    def sample(self, name: str, value: float) -> None:
        self._agent.metrics.sample(_METRICS[name], value)

    def later(self, delay: float, function: Callable[..., None], *args: Any) -> Callable[[], None]:
        call = self.reactor.callLater(delay, function, *args)
        return lambda: call.cancel() if call.active() else None

    def run(
        self, argv: Sequence[str], *, timeout: float, output_max: int
    ) -> Deferred[ProcessResult]:
        env = inherited_environment()
        return self._agent.run(argv, env=env, timeout=Seconds(timeout), output_max=output_max)


def _services(defined: Definitions, statuses: Mapping[str, Health]) -> list[Service]:
    """Return the instances as the catalog has them, sorted so that equal hosts are equal."""
    checks: dict[str, list[str]] = {}
    for check in sorted(defined.checks):
        checks.setdefault(defined.checks[check].instance, []).append(check)
    services = []
    for instance, each in sorted(defined.instances.items()):
        own = tuple(checks.get(instance, ()))
        worst = max([statuses[check] for check in own], default=Health.PASSING)
        services.append(
            Service(
                id=instance, name=each.name, port=each.port, address=each.address, tags=each.tags,
                meta=each.meta, weight=each.weight, checks=own,
                health=MAINTENANCE if instance in defined.maintenance else worst.text,
            )
        )  # fmt: skip
    return services


def _without(values: Mapping[str, T], key: str) -> dict[str, T]:
    return {k: v for k, v in values.items() if k != key}


def _refuse_configured(kind: str, ids: set[str], configured: Mapping[str, object]) -> None:
    if taken := ids & configured.keys():
        raise CommandError(f"the {kind} {min(taken)!r} is in serfd's configuration: edit it there")


def _logged_already(failure: Any) -> None:
    failure.trap(CommandError)

"""`Registry`: this node's instances of services and all its checks: it runs and stores them.

`NodeChecks` holds the checks of a plugin, `NodeHealth` writes the tag `health`, and `Maintenance`
knows what is withdrawn on purpose. Every change is announced first and stored afterwards, so a disk
that is full or hangs never holds back a withdrawal.
"""

import logging
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from msgspec import Struct, to_builtins
from twisted.internet.defer import Deferred, gatherResults

from serfd.agent.running_node import RunningNode
from serfd.agent.services import last_health, last_provisions, services_file
from serfd.agent.services.batched_call import BatchedCall
from serfd.agent.services.check_owner import NodeCheckOwner, Record
from serfd.agent.services.definitions import NODE, RATE_MAX, Definitions, changed_keys
from serfd.agent.services.last_health import LastHealth
from serfd.agent.services.maintenance import Maintenance
from serfd.agent.services.node_checks import NodeChecks
from serfd.agent.services.node_health import MAINTENANCE, TAG, NodeHealth
from serfd.agent.services.own_instances import OwnInstances
from serfd.agent.services.provisions import ProvidedInstance, Provisions
from serfd.agent.services.withdrawals import WHOLE_NODE, Scope, Withdrawal, requested
from serfd.checks.verdict import Health, one_line
from serfd.config.load import convert
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.errors import CommandError, ConfigError
from serfd.events import Event, MemberEvent, MemberEventKind, Query, Service
from serfd.storage.state_file import StateFile

if TYPE_CHECKING:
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
    """The instances that the configuration declares, programs register and plugins provide.

    A method that changes something raises ValueError for invalid arguments, LookupError for an
    unknown id, and CommandError past a limit or for what the configuration declares; then nothing
    has changed. Otherwise the change holds at once, and the Deferred fires when it is stored. It
    fails with CommandError if the disk is full or hangs; the change holds all the same.
    """

    def __init__(self, node: RunningNode, record: Record) -> None:
        self._node = node
        self._record = record
        self._owner = NodeCheckOwner(node, record, _log, _METRICS.__getitem__)
        self._health = NodeHealth(node)
        self._maintenance = Maintenance(node, self._health, record, self._changed_by_hand)
        self._last_health: LastHealth | None = None
        self._inherited: dict[str, Health | None] = {}
        """For each check, its status before a restart of serfd."""
        self._first_review: Any = None
        """A timer: stored maintenance cannot end before plugins have declared their checks."""
        self._node_checks: dict[str, NodeChecks] = {}
        """By plugin."""
        self._configured = self._registered = self._all = Definitions()
        self._instances = self._proposed = OwnInstances()
        """`_proposed`: those whose room was checked last, which are usually the next."""
        self._converted = services_file.Converted()
        self._provisions = Provisions(self._check_room)
        self._state_dir: Path | None = None
        self._last_provisions = self._opened_last_provisions()
        self._file = StateFile(None, dict, node.in_thread, node.reactor)
        self._announcement = BatchedCall(node.reactor, self._publish)
        self._rounds: Rounds | None = None
        self._published: Sequence[Service] = []
        self._published_withdrawals: Sequence[Withdrawal] = []
        self._listeners: list[Callable[[], object]] = []
        self._check_listeners: list[Callable[[], object]] = []
        self._health_tag_users: list[object] = []
        self._statuses: dict[str, Health] = {}
        """That of each check, as it was published."""
        self._outdated: dict[str, None] = {}
        """The checks that have come, gone or changed since then."""
        self._removals: dict[tuple[str, float], Callable[[], None]] = {}
        """Functions that cancel a timer, by check and its `deregister_after`."""

    # For programs.

    def register(
        self,
        instance: str,
        table: Mapping[str, Any],
        *,
        keep_checks: bool = False,
        take_ids: bool = False,
    ) -> Deferred[None]:
        """Add or replace an instance; `table` has the keys of [services.ID].

        Its maintenance stays, and so does the status of each check that keeps its id. With
        `keep_checks`, so do the checks that `table` lacks. With `take_ids`, a check's id may be
        that of another registered instance's check, which it then replaces.
        """
        settings = convert(table, ServiceSettings)
        return self._change(
            self._registered.with_instance(
                instance, settings, keep_checks=keep_checks, take_ids=take_ids
            )
        )

    def deregister(self, instance: str) -> Deferred[None]:
        """Remove an instance and its checks, if it exists."""
        _refuse_configured("instance", {instance}, self._configured.instances)
        self._provisions.refuse_change({instance}, ())
        instances = _without(self._registered.instances, instance)
        return self._change(self._registered._replace(instances=instances).beside(self._configured))

    def register_check(
        self, instance: str, table: Mapping[str, Any], *, take_ids: bool = False
    ) -> Deferred[None]:
        """Add or replace a check, which needs an `id`; without `instance`, of the whole node.

        `take_ids` is as in `register`.
        """
        self.check_exists(instance)
        self._provisions.refuse_change({instance}, ())
        check = convert(table, ServiceCheck)
        return self._change(
            self._registered.with_checks([(check.id, instance, check)], take_ids=take_ids)
        )

    def deregister_check(self, check: str) -> Deferred[None]:
        """Remove a check, if it exists."""
        _refuse_configured("check", {check}, self._configured.checks)
        self._provisions.refuse_change((), {check})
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
        self._announcement.flush()

    def set_maintenance(
        self, instance: str, *, enable: bool, reason: str = "", until_restart: bool = False
    ) -> Deferred[None]:
        """Withdraw an instance or a service, or bring it back; without `instance`, the whole node.

        Bringing it back ends the withdrawals of all authors. With `until_restart`, maintenance ends
        when serfd has next started and the checks pass.
        """
        scope = self.scope_of(instance)
        if enable:
            return self.withdraw(requested(scope, reason, until_restart=until_restart))
        self._maintenance.end_all(scope)
        return self._publish_and_store()

    def maintenance(self) -> Mapping[str, str]:
        """Return the reason for each instance in maintenance; the node's id is empty."""
        known = {NODE, *self._all.instances, *self._provisions.awaited}
        return {k: reason for k, reason in self._maintenance.current().items() if k in known}

    def withdrawals(self) -> list[Withdrawal]:
        """Return who has withdrawn what, also where no instance exists now."""
        return list(self._maintenance.withdrawals)

    def withdraw(self, withdrawal: Withdrawal) -> Deferred[None]:
        """Add a withdrawal, or replace its author's for that scope. A service needs no instance."""
        self.check_withdrawal(withdrawal)
        self._maintenance.begin(withdrawal)
        return self._publish_and_store()

    def release(self, withdrawal: Withdrawal) -> Deferred[None]:
        """End its author's withdrawal for that scope, if there is one. Those of others stay."""
        self._maintenance.end(withdrawal)
        return self._publish_and_store()

    def follow_withdrawals(self, listener: Callable[[], object]) -> Callable[[], None]:
        """Call `listener` after each change of `withdrawals()`, until the result is called."""
        self._listeners.append(listener)
        return lambda: self._listeners.remove(listener)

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

    def provide(self, plugin: str, instances: Mapping[str, ProvidedInstance]) -> dict[str, str]:
        """Replace all instances of a plugin, given by id; pass `agent.plugin`.

        An instance that is invalid, has the id of another or finds no room is left out, and
        affects no other; the result has the reason for each. Programs cannot change the
        instances. They stay until the plugin is removed from the configuration or serfd restarts;
        see `ProvidedInstance.outlasts_restart`.
        """
        if self._provisions.replace(plugin, instances):
            self._admit_provided()
        self._last_provisions.provided(plugin)
        return self._provisions.refusals(plugin)

    def node_checks(self, plugin: str) -> NodeChecks:
        """Return the checks by which a plugin sets the tag `health`; pass `agent.plugin`.

        They log and count under the plugin's name, and keep their reports in its `state_dir`.
        """
        if plugin not in self._node_checks:
            logger = logging.getLogger(f"serfd.plugins.{plugin}{self._node.log_suffix}")
            owner = NodeCheckOwner(
                self._node, self._record, logger, lambda name: f"plugins.{plugin}.{name}"
            )
            self._node_checks[plugin] = NodeChecks(
                plugin, self._path(plugin), owner, self._health, self._maintenance,
                self._opened_last_health(), self._node_checked,
            )  # fmt: skip
        return self._node_checks[plugin]

    # For the drains.

    def check_exists(self, instance: str) -> None:
        """Raise LookupError for an unknown id, CommandError if the node's tag finds no room."""
        if instance == NODE:
            self._node.check_tags({TAG: Health.CRITICAL.text})
        elif instance not in self._all.instances:
            raise LookupError(f"this node has no instance {one_line(instance)!r}")

    def check_withdrawal(self, withdrawal: Withdrawal) -> None:
        """Raise what `withdraw` would, so that nothing is stored that cannot be read again."""
        convert(to_builtins(withdrawal), Withdrawal)
        if withdrawal.instance and withdrawal.service:
            raise ValueError("a withdrawal is of an instance or of a service, not of both")
        is_known = withdrawal.instance and self._maintenance.withdrawals.of(withdrawal.scope)
        if not (withdrawal.service or is_known):
            self.check_exists(withdrawal.instance)

    def scope_of(self, name: str) -> Scope:
        """Return what an id or a service's name stands for. Raises as `check_exists`."""
        scope = self._maintenance.withdrawals.scope_named(name)
        if scope is None or scope == WHOLE_NODE:
            self.check_exists(name)
        return scope or WHOLE_NODE

    def instances_in(self, scope: Scope) -> list[str]:
        """Return the ids of the instances that exist in a scope; for the node, its empty id."""
        return self._maintenance.withdrawals.instances_in(scope)

    def authors(self, instance: str) -> set[str]:
        """Return who has withdrawn an instance or the node, except those who are ending that."""
        covering = self._maintenance.withdrawals.covering(instance)
        if not covering and instance == NODE and self._health.is_in_maintenance:
            return {"operator"}
        return {each.author for each in covering if not each.is_ending}

    def end_maintenance_when_passing(self, instance: str) -> Deferred[None]:
        """Run the checks afresh, and end maintenance as soon as they pass."""
        scope = self.scope_of(instance)
        for each in self.instances_in(scope):
            self.recheck(each)
        self._maintenance.end_all_when_passing(scope)
        return self._publish_and_store()

    def is_ending(self, instance: str) -> bool:
        """Whether maintenance ends as soon as the checks pass."""
        return bool(self._maintenance.withdrawals.covering(instance)) and not self.authors(instance)

    def recheck(self, instance: str) -> None:
        """Run the checks of an instance or of the whole node now; earlier results do not count."""
        for rounds, check in self._checks_of(instance):
            rounds.recheck(check)

    def hurry_checks(self, instance: str) -> None:
        """Run those of these checks now that do not pass."""
        for rounds, check in self._checks_of(instance):
            if rounds.fault(check):
                rounds.hurry(check)

    def is_rechecking(self, instance: str) -> bool:
        """Whether one of these checks has had no result since `recheck`."""
        return any(check in rounds.unproven for rounds, check in self._checks_of(instance))

    def check_fault(self, instance: str) -> str:
        """Return why these checks do not pass; empty if they do."""
        if instance != NODE and instance not in self._all.instances:
            return "its plugin has not provided it yet"
        ids = [NODE, *self._instances_in_service()] if instance == NODE else [instance]
        return next(filter(None, map(self._own_fault, ids)), "")

    def give_up_resources(self) -> None:
        """Hold no resource until the node's maintenance ends, also after a restart."""
        self._maintenance.set_drained(is_drained=True)
        self._file.save_soon()

    def follow_drained(self, listener: Callable[[bool], None]) -> None:
        """Tell `listener` when the node must give up its resources, and when it may have them."""
        self._maintenance.drained_changed = lambda: listener(self._maintenance.is_drained)

    # For those who own resources.

    @property
    def is_booting(self) -> bool:
        """Whether the node has started after a shutdown, and not all its checks have passed yet."""
        return self._maintenance.withdrawals.is_booting()

    def passes(self, name: str) -> bool | None:
        """Whether a check, or an instance of a service, is passing or has only a warning.

        None while a plugin's check has no result. Raises LookupError if the name is unknown.
        """
        found = [each.health for each in self._published if name in (each.id, each.name)]
        verdicts = (
            [any(it not in (MAINTENANCE, Health.CRITICAL.text) for it in found)] if found else []
        )
        if name in self._statuses:
            verdicts.append(self._statuses[name] is not Health.CRITICAL)
        for checks in self._node_checks.values():
            if checks.rounds is not None and (verdict := checks.rounds.verdicts.get(name)):
                if verdict.health is None:
                    return None
                verdicts.append(verdict.health is not Health.CRITICAL)
        if verdicts:
            return all(verdicts)
        if any(checks.is_expected for checks in self._node_checks.values()):
            return None
        raise LookupError(f"this node has no check or service {one_line(name)!r}")

    def follow_checks(self, listener: Callable[[], object]) -> Callable[[], None]:
        """Call `listener` whenever `passes` may have changed, until the result is called."""
        self._check_listeners.append(listener)
        return lambda: self._check_listeners.remove(listener)

    def need_health_tag(self) -> Callable[[], None]:
        """Note that a resource is not taken with health=maint, until the result is called."""
        self._health_tag_users.append(user := object())
        self._review_ending()
        return lambda: self._health_tag_users.remove(user)

    # For the daemon, and for plugins written for 0.3.0.

    def follow_node_checks(self, listener: Callable[[str], object]) -> Callable[[], None]:
        """Leave the tag `health` to a plugin that writes it itself, until the result is called.

        `listener` gets the worst status of the node's registered checks; empty without any.
        """
        return self._health.leave_tag_to(listener)

    def keep_providers(self, plugins: Container[str]) -> None:
        """Withdraw the instances of all plugins but these."""
        for plugin in sorted(self._provisions.plugins()):
            if plugin not in plugins:
                self.provide(plugin, {})
        for plugin, checks in self._node_checks.items():
            if plugin not in plugins:
                checks.removed()
        self._node_checked()

    def start(self, tables: Mapping[str, ServiceSettings], state_dir: str) -> None:
        """Publish these instances, and those stored in `state_dir`. Raises ConfigError."""
        self._state_dir = Path(state_dir) if state_dir else None
        self._file = StateFile(
            self._path(services_file.FILE),
            self._stored,
            self._node.in_thread,
            self._node.reactor,
        )
        self._file.problem.connect(self._node.report_problem)
        if (stored := self._file.load(services_file.from_json)) is not None:
            self._registered, maintenance, self._provisions.awaited = stored
            self._maintenance.resume(maintenance)
        self._last_provisions = self._opened_last_provisions()
        if self._maintenance.ending():
            self._first_review = self._node.reactor.callLater(0, self._publish)
        self.prepare(tables)()
        _ = self._node.subscribe(self._happened)
        self._node.built_in_queries.add("_checks", self._answer)

    def prepare(self, tables: Mapping[str, ServiceSettings]) -> Callable[[], None]:
        """Check these instances, and return a function that declares them. Raises ConfigError."""
        try:
            configured = Definitions.configured(tables)
            self._check_room(self._registered.beside(configured).together_with(configured))
        except ValueError as error:
            raise ConfigError(str(error)) from None
        except CommandError as error:
            count = len(self._registered.instances)
            others = f" and the {count} registered instances in services.json" if count else ""
            raise ConfigError(f"[services]{others}: {error}") from None
        return partial(self._declare, configured)

    def stop(self) -> Deferred[Any]:
        """End all checks; fires when their reports are stored."""
        self._announcement.flush()
        if self._first_review is not None and self._first_review.active():
            self._first_review.cancel()
        while self._removals:
            self._removals.popitem()[1]()
        stopped = [checks.stop() for checks in self._node_checks.values()]
        if self._rounds is not None:
            stopped.append(self._rounds.stop())
        if self._last_health is not None:
            stopped.append(self._last_health.stop())
        return gatherResults([self._file.stop(), self._last_provisions.stop(), *stopped])

    # Steps.

    def _path(self, name: str) -> Path | None:
        return None if self._state_dir is None else self._state_dir / name

    def _opened_last_health(self) -> LastHealth:
        if self._last_health is None:
            self._last_health = LastHealth(self._node, self._path(last_health.FILE))
        return self._last_health

    def _opened_last_provisions(self) -> last_provisions.LastProvisions:
        path = self._path(last_provisions.FILE)
        return last_provisions.LastProvisions(
            self._node, path, self._provisions, self._admit_provided
        )

    def _admit_provided(self) -> None:
        before = self._maintenance.stored()
        self._take(self._configured, self._registered)
        if before != self._maintenance.stored():
            self._file.save_soon()

    def _stored(self) -> Any:
        plugins = self._provisions.owners(self._maintenance.withdrawals.by_instance())
        maintenance = self._maintenance.stored()
        return services_file.as_json(self._registered, maintenance, plugins, self._converted)

    def _instances_in_service(self) -> list[str]:
        """Return the ids of all instances but those that stay away."""
        return [each for each in self._all.instances if not self.authors(each)]

    def _checks_of(self, instance: str) -> Iterator[tuple["Rounds", str]]:
        """Yield an instance's checks; for the node, also those of the instances in service."""
        for each in [NODE, *self._instances_in_service()] if instance == NODE else [instance]:
            yield from self._own_checks(each)

    def _own_checks(self, instance: str) -> Iterator[tuple["Rounds", str]]:
        for check in self._instances.checks.get(instance, ()):
            assert self._rounds is not None
            yield self._rounds, check
        for checks in self._node_checks.values() if instance == NODE else ():
            if (rounds := checks.rounds) is not None:
                yield from ((rounds, check) for check in rounds.verdicts)

    def _own_fault(self, instance: str) -> str:
        for plugin, checks in self._node_checks.items() if instance == NODE else ():
            if checks.is_awaited:
                return f"plugin {plugin} has not started its checks"
        for rounds, check in self._own_checks(instance):
            if fault := rounds.fault(check):
                return fault
            if rounds is self._rounds and self._status(check) is Health.CRITICAL:
                return f"check {check!r} has no result yet"
        return ""

    def _check_room(self, wanted: Definitions) -> None:
        self._node.check_services([*self._instances_of(wanted).passing.values()])

    def _instances_of(self, wanted: Definitions) -> OwnInstances:
        if wanted != self._proposed.defined:
            self._proposed = self._instances.changed_to(wanted)
        return self._proposed

    def _declare(self, configured: Definitions) -> None:
        if self._rounds is not None:
            self._rounds.reread_authorities()
        for checks in self._node_checks.values():
            checks.reread_authorities()
        # Programs may have come and gone since `prepare`, while a reload waited for its plugins.
        registered = self._registered.beside(configured)
        try:
            self._check_room(registered.together_with(configured))
        except CommandError as error:
            _log.error("[services] is not reloaded, because programs registered more: %s", error)
            return
        before = self._registered, self._maintenance.stored()
        self._take(configured, registered)
        if before != (self._registered, self._maintenance.stored()):
            self._file.save_soon()

    def _change(self, registered: Definitions) -> Deferred[None]:
        configured = self._configured
        instances, checks = registered.instances.keys(), registered.checks.keys()
        _refuse_configured("instance", instances, configured.instances)
        _refuse_configured("check", checks, configured.checks)
        self._provisions.refuse_change(instances, checks)
        self._check_room(registered.together_with(configured, self._provisions.definitions))
        self._take(configured, registered)
        return self._file.commit()

    def _take(self, configured: Definitions, registered: Definitions) -> None:
        for instance in sorted(registered.instances.keys() ^ self._registered.instances.keys()):
            what = "registered" if instance in registered.instances else "deregistered"
            _log.info("instance %r is %s", instance, what)
        self._configured, self._registered = configured, registered
        before, self._all = self._all, self._provisions.admit(registered.together_with(configured))
        self._instances = self._instances_of(self._all)
        self._maintenance.withdrawals.follow(
            {instance: each.name for instance, each in self._all.instances.items()},
            awaited=self._provisions.awaited,
            returning=self._provisions.returning(),
        )
        for check in changed_keys(before.checks, self._all.checks):
            self._outdated[check] = None
            if check not in self._all.checks:
                del self._inherited[check]
            elif check not in self._inherited:
                self._inherited[check] = self._inherit(check)
        if self._rounds is None and self._all.checks:
            file = self._path("service-reports.json")
            self._rounds = self._owner.rounds(self._checked, rate=RATE_MAX, file=file)
            self._rounds.is_in_maintenance = self._checks_withdrawn
        if self._rounds is not None:
            self._rounds.run({check: each.plan for check, each in self._all.checks.items()})
            for check, finding in self._provisions.findings().items():
                self._rounds.decide(check, finding)
        self._publish()

    def _inherit(self, check: str) -> Health | None:
        earlier = self._opened_last_health().take(check)
        return earlier if self._all.checks[check].plan.check.ttl is None else None

    def _status(self, check: str) -> Health:
        assert self._rounds is not None
        if (health := self._rounds.verdicts[check].health) is not None:
            return health
        settings, inherited = self._all.checks[check].settings, self._inherited[check]
        if settings.sets_status or inherited is None:
            return _STATUSES[settings.status]
        return inherited

    def _checks_withdrawn(self, check: str) -> bool:
        return bool(self.authors(self._all.checks[check].instance) or self.authors(NODE))

    def _checked(self, check: str) -> None:
        if self._status(check) is not self._statuses.get(check):
            self._outdated[check] = None
            self._announcement.request()
        else:
            self._review_ending()

    def _node_checked(self) -> None:
        self._review_ending()
        self._tell_of_checks()

    def _tell_of_checks(self) -> None:
        for listener in tuple(self._check_listeners):
            listener()

    def _review_ending(self) -> None:
        if self._maintenance.ending():
            self._announcement.request()

    def _end_due_maintenance(self) -> None:
        if self._first_review is not None and self._first_review.active():
            return
        for withdrawal in self._maintenance.ending():
            instances = self.instances_in(withdrawal.scope)
            if withdrawal.author == "shutdown" and withdrawal.scope == WHOLE_NODE:
                self._review_shutdown(withdrawal)
            elif instances and not any(map(self.check_fault, instances)):
                self._maintenance.end(withdrawal)
                self._file.save_soon()

    def _review_shutdown(self, shutdown: Withdrawal) -> None:
        """Once the node's own checks pass, let each instance return by its checks.

        The check of a database may pass only where it is held, so the node must be able to take
        resources before that. It keeps health=maint while it serves nothing, for readers that
        select by tags, unless that tag would keep it from a resource.
        """
        maintenance = self._maintenance
        if self._own_fault(NODE):
            return
        instances = self._instances_in_service()
        failing = [each for each in instances if self._own_fault(each)]
        if not failing or failing != instances or self._health_tag_users:
            maintenance.hand_down(shutdown, failing)
            self._file.save_soon()
        elif maintenance.is_drained and not self.authors(NODE):
            maintenance.set_drained(is_drained=False)
            self._file.save_soon()

    def _changed_by_hand(self) -> None:
        self._announcement.request()
        self._file.save_soon()

    def _publish_and_store(self) -> Deferred[None]:
        self._publish()
        return self._file.commit()

    def _publish(self) -> None:
        checks, statuses = self._all.checks, self._statuses
        outdated, self._outdated = self._outdated, {}
        for check in outdated:
            if check in checks:
                statuses[check] = self._status(check)
            else:
                statuses.pop(check, None)
        if self._last_health is not None:
            # Those with a `ttl` outlast a restart by their stored reports.
            run = (check for check, each in checks.items() if each.settings.ttl is None)
            self._last_health.note_checks({check: statuses[check] for check in run})
        of_node = [statuses[check] for check in self._instances.checks.get(NODE, ())]
        self._health.set_registered(max(of_node, default=None))
        self._plan_removals()
        self._end_due_maintenance()
        services = self._instances.with_health(
            statuses, self._maintenance.withdrawals.by_instance()
        )
        if services != self._published:
            self._published = services
            self._node.publish_services(services)
        if (withdrawals := self.withdrawals()) != self._published_withdrawals:
            self._published_withdrawals = withdrawals
            for listener in tuple(self._listeners):
                listener()
        self._tell_of_checks()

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

    def _answer(self, query: Query) -> bytes:
        """Answer `_checks` with the checks that do not pass; the payload may name an instance."""
        wanted = query.payload.decode(errors="replace")
        statuses = {
            check: status
            for check, status in self._statuses.items()
            if not wanted or self._all.checks[check].instance in (wanted, NODE)
        }
        summary = "{}" if self._rounds is None else self._rounds.summary(statuses)
        return summary.encode()

    def _happened(self, event: Event) -> None:
        """Follow the tag `health`, which people can change too."""
        if (
            isinstance(event, MemberEvent)
            and event.kind is MemberEventKind.UPDATE
            and any(member.name == self._node.name for member in event.members)
        ):
            has_plugin = any(checks.is_running for checks in self._node_checks.values())
            self._maintenance.follow_tag(remember=has_plugin)
            self._health.tags_changed()


def _without(values: Mapping[str, T], key: str) -> dict[str, T]:
    return {k: v for k, v in values.items() if k != key}


def _refuse_configured(kind: str, ids: Iterable[str], configured: Mapping[str, object]) -> None:
    if taken := configured.keys() & ids:
        raise CommandError(f"the {kind} {min(taken)!r} is in serfd's configuration: edit it there")


def _logged_already(failure: Any) -> None:
    failure.trap(CommandError)

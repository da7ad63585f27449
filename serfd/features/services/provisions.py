"""`Provisions`: the instances that plugins provide, and which of them the node has room for.

These instances mirror something else, such as the containers of a host, so after a restart their
plugin provides them again. Until then, `LastProvisions` passes the stored ones to `presume`.
"""

from bisect import bisect_left
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from math import inf
from typing import Any, Literal, NamedTuple, TypeAlias

import msgspec

from serfd.base.errors import CommandError
from serfd.config.durations import Seconds
from serfd.config.load import convert
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.features.services.checks.verdict import Finding, Health, one_line
from serfd.features.services.definitions import Definitions, duration_text


class ProvidedInstance(msgspec.Struct, frozen=True):
    """An instance that a plugin passes to `registry.provide`."""

    table: Mapping[str, Any]
    """The keys of [services.ID], as a program may register them."""
    status: Literal["passing", "warning", "critical"] | None = None
    """The plugin's own verdict, which counts as one more check, `PLUGIN:ID`."""
    note: str = ""
    """That check's output."""
    keeps_maintenance: bool = False
    """Whether its maintenance stays while it is gone, as for a container that is restarted."""
    outlasts_restart: bool = False
    """Whether it is announced right after a quick restart of serfd, until its plugin calls
    `provide` again or a minute has passed. Its table is then stored, and must be JSON."""
    identity: str = ""
    """Tells it from an earlier or a later instance with the same id, as a container's id does.
    Maintenance with `until_gone` ends when this changes, even while serfd is down."""
    has_ended: bool = False
    """Whether its program should run and does not. `status` must then be `critical`, and no member
    serves the instance, even with `serve_when_all_fail`."""


_Key: TypeAlias = tuple[str, str]
"""The name of a plugin and the id of one of its instances."""


class _Entry(NamedTuple):
    provided: ProvidedInstance
    definitions: Definitions
    """The instance with its checks; empty if it is invalid."""
    fault: str = ""
    """Why the instance is invalid; empty if it is valid."""


class Provisions(msgspec.Struct, eq=False):
    """Decides which provided instances join those of the configuration and of programs."""

    _check_room: Callable[[Definitions], None]
    """Raises CommandError if the node cannot announce these instances."""
    _entries: dict[_Key, _Entry] = {}
    _admitted: dict[_Key, Definitions] = {}
    _refused: dict[_Key, str] = {}
    definitions: Definitions = Definitions()
    """All that were admitted."""
    # The registry fills this from its stored state, so that their maintenance is kept.
    awaited_since_start: dict[str, str] = {}
    """Instances that were in maintenance before a restart, each with its plugin, until that has
    provided its instances again."""

    __repr__ = object.__repr__  # a Struct's would show the headers of checks

    def replace(self, plugin: str, instances: Mapping[str, ProvidedInstance]) -> bool:
        """Replace all instances of a plugin; return whether that changes anything for `admit`."""
        entries = {key: existing for key, existing in self._entries.items() if key[0] != plugin}
        for instance, provided in instances.items():
            entry = self._entries.get((plugin, instance))
            if entry is None or entry.provided != provided:
                entry = self._validated(plugin, instance, provided)
            entries[plugin, instance] = entry
        awaited = {
            instance: owner
            for instance, owner in self.awaited_since_start.items()
            if owner != plugin
        }
        has_changed = (entries, awaited) != (self._entries, self.awaited_since_start)
        self._entries = entries
        self.awaited_since_start = awaited
        return has_changed

    def presume(self, plugin: str, instances: Mapping[str, ProvidedInstance]) -> None:
        """Like `replace`, for instances from before a restart: the awaited ones stay so."""
        awaited = self.awaited_since_start
        self.replace(plugin, instances)
        self.awaited_since_start = awaited

    def admit(self, others: Definitions) -> Definitions:
        """Return `others` together with the provided instances that fit beside them.

        If room is short, those that were admitted before come first, and then the smallest: a new
        instance with huge tags displaces no other. Instances that have ended come last.
        """
        if not (self._entries or self._admitted or self._refused):
            return others
        self._refused = {key: entry.fault for key, entry in self._entries.items() if entry.fault}
        valid = {key: entry.definitions for key, entry in self._entries.items() if not entry.fault}
        keys = self._without_taken_ids(sorted(valid, key=self._priority), others)

        def lack_of_room(count: int) -> str:
            try:
                self._check_room(_united(valid[key] for key in keys[:count]).together_with(others))
            except CommandError as error:
                return str(error)
            return ""

        if lack_of_room(len(keys)):
            # Find how many of the first keys fit. All later ones are refused, even if small.
            counts = range(1, len(keys) + 1)
            fitting = bisect_left(counts, x=True, key=lambda count: bool(lack_of_room(count)))
            self._refused |= dict.fromkeys(keys[fitting:], lack_of_room(fitting + 1))
            del keys[fitting:]
        self._admitted = {key: valid[key] for key in keys}
        self.definitions = _united(self._admitted.values())
        return self.definitions.together_with(others)

    def refusals(self, plugin: str) -> dict[str, str]:
        """Return why instances of a plugin were not admitted, by their ids."""
        return {
            instance: why for (owner, instance), why in self._refused.items() if owner == plugin
        }

    def findings(self) -> dict[str, Finding]:
        """Return the plugins' own verdicts, by the ids of the checks that stand for them."""
        found = {}
        for key in self._admitted:
            provided = self._entries[key].provided
            if provided.status is not None:
                health = next(level for level in Health if level == provided.status)
                found[_verdict_id(*key)] = Finding(health, one_line(provided.note))
        return found

    def ended(self) -> list[str]:
        """Return the ids of the admitted instances whose programs have ended."""
        return [key[1] for key in self._admitted if self._entries[key].provided.has_ended]

    def keeping_maintenance(self) -> set[str]:
        """Return the admitted instances whose maintenance stays while they are gone."""
        return {key[1] for key in self._admitted if self._entries[key].provided.keeps_maintenance}

    def identities(self) -> dict[str, str]:
        """Return the `identity` of each admitted instance that has one, by the instance's id."""
        found = {key[1]: self._entries[key].provided.identity for key in self._admitted}
        return {instance: identity for instance, identity in found.items() if identity}

    def outlasting_restart(self) -> dict[str, dict[str, ProvidedInstance]]:
        """Return the admitted instances that outlast a restart, by plugin and id."""
        found: dict[str, dict[str, ProvidedInstance]] = {}
        for plugin, instance in self._admitted:
            provided = self._entries[plugin, instance].provided
            if provided.outlasts_restart:
                found.setdefault(plugin, {})[instance] = provided
        return found

    def plugins(self) -> set[str]:
        """Return the plugins that provide instances, or are expected to."""
        return {plugin for plugin, _ in self._entries} | {*self.awaited_since_start.values()}

    def owners(self, instances: Container[str]) -> dict[str, str]:
        """Return the plugin of each of these instances that is provided or awaited."""
        owners = self.awaited_since_start | {
            instance: plugin for plugin, instance in self._admitted
        }
        return {instance: plugin for instance, plugin in owners.items() if instance in instances}

    def refuse_change(self, instances: Iterable[str], checks: Iterable[str]) -> None:
        """Raise CommandError if one of these ids is a plugin's."""
        provided = self.definitions
        checked = {provided.checks[check].instance for check in provided.checks.keys() & checks}
        if taken := provided.instances.keys() & checked.union(instances):
            instance = min(taken)
            plugin = self.owners(taken)[instance]
            raise CommandError(f"the instance {instance!r} belongs to the plugin {plugin!r}")

    def _validated(self, plugin: str, instance: str, provided: ProvidedInstance) -> _Entry:
        try:
            found = Definitions().with_instance(instance, convert(provided.table, ServiceSettings))
            if any(check.settings.deregister_after for check in found.checks.values()):
                raise ValueError(
                    "deregister_after is only for an instance that a program registers"
                )
            if provided.status not in (None, *(health.text for health in Health)):
                raise ValueError(f"status is {provided.status!r}, expected that of a check")
            if provided.has_ended and provided.status != "critical":
                raise ValueError(f"status is {provided.status!r}, but has_ended needs 'critical'")
            if provided.status is not None:
                # The plugin's verdict is a check that is never run, and whose report never expires.
                verdict = ServiceCheck(ttl=Seconds(inf))
                found = found.with_checks([(_verdict_id(plugin, instance), instance, verdict)])
            self._check_room(found)
        except (ValueError, CommandError) as error:
            return _Entry(provided, Definitions(), str(error))
        return _Entry(provided, found)

    def _priority(self, key: _Key) -> tuple[float, _Key]:
        """Return the key that sorts instances in the order in which `admit` gives them room."""
        provided, definitions, _ = self._entries[key]
        if provided.has_ended:
            return inf, key
        before = self._admitted.get(key)
        # An instance that was admitted with the same settings ranks as 0, or as 1 if its checks
        # have changed. Any other ranks by its size in bytes, which is always more.
        if before is not None and before.instances == definitions.instances:
            return (0 if before.checks == definitions.checks else 1), key
        return len(msgspec.json.encode(definitions.instances, enc_hook=duration_text)), key

    def _without_taken_ids(self, keys: Sequence[_Key], others: Definitions) -> list[_Key]:
        """Return the keys whose ids neither `others` nor an earlier key uses; refuse the rest."""
        instances = {*others.instances}
        checks = {*others.checks}
        free = []
        for key in keys:
            own = self._entries[key].definitions
            if taken := (own.instances.keys() & instances) or (own.checks.keys() & checks):
                self._refused[key] = f"the id {min(taken)!r} is already in use on this node"
            else:
                instances.update(own.instances)
                checks.update(own.checks)
                free.append(key)
        return free


def _verdict_id(plugin: str, instance: str) -> str:
    return f"{plugin}:{instance}"


def _united(parts: Iterable[Definitions]) -> Definitions:
    parts = list(parts)
    return Definitions(
        {instance: settings for part in parts for instance, settings in part.instances.items()},
        {check: definition for part in parts for check, definition in part.checks.items()},
    )

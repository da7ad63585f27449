"""`Maintenance`: the instances that are withdrawn on purpose, or the whole node, and why."""

import logging
from collections.abc import Callable, Container, Mapping
from pathlib import Path

from twisted.python.failure import Failure

from serfd.agent.running_node import RunningNode
from serfd.agent.services.check_owner import Record
from serfd.agent.services.definitions import NODE
from serfd.agent.services.node_health import NodeHealth
from serfd.agent.services.services_file import StoredMaintenance
from serfd.checks.verdict import one_line

_log = logging.getLogger("serfd.services")


class Maintenance:
    """Begins and ends maintenance. The registry stores `reasons`, and publishes the instances.

    The node is in maintenance while it has the tag health=maint, which people can also set and
    delete by hand. A tag set by hand becomes one of `reasons`, and so outlasts a restart, only
    while a plugin checks the node. Without one, it is a tag like any other.

    Maintenance is *lasting*, or lasts *until the restart*, or is *ending*: it ends by itself as
    soon as the checks pass. A restart turns the second kind into the third.
    """

    def __init__(
        self,
        node: RunningNode,
        health: NodeHealth,
        record: Record,
        changed_by_hand: Callable[[], None],
    ) -> None:
        """`changed_by_hand` is called when `reasons` has followed the tag, and must be stored."""
        self._node = node
        self._health = health
        self._record = record
        self._changed_by_hand = changed_by_hand
        self.reasons: dict[str, str] = {}
        """By the id of the instance, or `NODE`; a reason may be empty."""
        self._until_restart: set[str] = set()
        self.ending: set[str] = set()
        self.is_drained = False
        """Whether the node holds no resources for as long as its maintenance lasts."""
        self.drained_changed: Callable[[], None] = lambda: None
        self._old_files: set[Path] = set()
        """The empty files by which the health plugin of 0.2.0 and 0.3.0 remembered the tag."""

    def current(self) -> Mapping[str, str]:
        """Return `reasons`, and the node also if its tag is not remembered."""
        by_hand = {NODE: ""} if self._health.is_in_maintenance else {}
        return {**by_hand, **self.reasons}

    def stored(self) -> StoredMaintenance:
        """Return what must outlast a restart."""
        temporary = self._until_restart | self.ending
        return StoredMaintenance(
            lasting={k: v for k, v in self.reasons.items() if k not in temporary},
            until_restart={k: v for k, v in self.reasons.items() if k in temporary},
            is_drained=self.is_drained,
        )

    def resume(self, stored: StoredMaintenance) -> None:
        """Continue the maintenance that was stored."""
        self.reasons = {**stored.until_restart, **stored.lasting}
        self.ending = stored.until_restart.keys() - stored.lasting.keys()
        if NODE in self.reasons:
            self._health.begin_maintenance(is_lasting=NODE not in self.ending)
            self.set_drained(is_drained=stored.is_drained)

    def begin(self, instance: str, reason: str, *, until_restart: bool = False) -> None:
        """Withdraw an instance or the node; if it is withdrawn already, replace the reason."""
        # An operator withdraws a broken host and reboots it. The shutdown drains it until the
        # restart, which must not bring it back.
        is_temporary = instance in self._until_restart or instance in self.ending
        if until_restart and instance in self.current() and not is_temporary:
            return
        self._forget_kind(instance)
        if until_restart:
            self._until_restart.add(instance)
        self.reasons[instance] = one_line(reason)
        begins = "begins, until the restart" if until_restart else "begins"
        self._log(instance, f"{begins}: {self.reasons[instance] or 'no reason given'}")
        if instance == NODE:
            self._health.begin_maintenance(is_lasting=not until_restart)

    def end(self, instance: str) -> None:
        """Let the checks decide again."""
        self.reasons.pop(instance, None)
        self._forget_kind(instance)
        self._log(instance, "ends")
        if instance == NODE:
            self.set_drained(is_drained=False)  # first: `follow_tag` gets the change of the tag
            self._health.end_maintenance()
            self._remove_old_files()

    def end_when_passing(self, instance: str) -> None:
        """Let maintenance, if there is any, end as soon as the checks pass."""
        if (reason := self.current().get(instance)) is not None:
            self.reasons[instance] = reason
            self._until_restart.discard(instance)
            self.ending.add(instance)

    def set_drained(self, *, is_drained: bool) -> None:
        """Let the node give up its resources, or take them again."""
        if is_drained != self.is_drained:
            self.is_drained = is_drained
            self.drained_changed()

    def keep_only(self, instances: Container[str]) -> None:
        """Forget the maintenance of instances that are gone."""
        for gone in [each for each in self.reasons if each != NODE and each not in instances]:
            del self.reasons[gone]
            self._forget_kind(gone)

    def follow_tag(self, *, remember: bool) -> None:
        """Notice that somebody has deleted health=maint or, with `remember`, has set it."""
        if (NODE in self.reasons or self.is_drained) and not self._health.is_in_maintenance:
            self.end(NODE)
            self._changed_by_hand()
        elif remember and NODE not in self.reasons and self._health.is_in_maintenance:
            self.begin(NODE, "")
            self._changed_by_hand()

    def take_over(self, old_file: Path) -> None:
        """Remove a file of an earlier release when the maintenance that it stands for has ended."""
        self._old_files.add(old_file)
        if not self._health.is_in_maintenance:
            self._remove_old_files()

    def _forget_kind(self, instance: str) -> None:
        self._until_restart.discard(instance)
        self.ending.discard(instance)

    def _log(self, instance: str, what: str) -> None:
        _log.info("maintenance of %s %s", repr(instance) if instance else "this node", what)
        self._record("maint", f"maintenance of {instance or 'the node'} {what}")

    def _remove_old_files(self) -> None:
        while self._old_files:
            removed = self._node.in_thread(self._old_files.pop().unlink, missing_ok=True)
            _ = removed.addErrback(_not_removed)


def _not_removed(failure: Failure) -> None:
    _log.error("A restart will begin maintenance again: %s", failure.getErrorMessage())

"""`Watch`: selected members, kept up to date at a cost that depends only on what changes.

The agent has one `Watches`, which passes each change of a member to every open `Watch`.
"""

import logging
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any, Protocol, TypeAlias

from msgspec import Struct, field
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from serfd.agent.listeners import Listeners
from serfd.agent.view.catalog import ServiceRule
from serfd.agent.view.failing_services import FailingServices
from serfd.base.bounded import BoundedMap
from serfd.events import Member

INDEXES_MAX = 8
"""Results of `grouped` that one watch keeps up to date."""

Changes: TypeAlias = dict[str, tuple[Member | None, Member | None]]
"""By name, a member before and after; None while it is not selected."""
Keys: TypeAlias = Callable[[Member], Iterable[Hashable]]
Groups: TypeAlias = dict[Any, dict[str, Member]]


class MemberSource(Protocol):
    """The node, or a copy of its members."""

    def members(self) -> list[Member]:
        """Return all members."""

    def member(self, name: str) -> Member | None:
        """Return one member."""

    def take_changed(self, notify: Callable[[], None]) -> Iterable[str]:
        """Return the names changed since the last call, and call `notify` when there are more."""


class Watches(Struct, eq=False):
    """Passes each change of a member to the open watches of one node.

    `trust` returns a `Trust` or a bool; `update` must be called when that has changed.
    """

    source: MemberSource
    trust: Callable[[], object]
    open: dict[Watch, None] = {}
    reload_listeners: Listeners[[]] = field(default_factory=Listeners)
    _trust: object = None
    """The trust at the last `update`; None makes the next `update` run in full."""
    _everybody: dict[str, Member] | None = None
    rules: tuple[ServiceRule, ...] = ()
    """The rules of all plugins by which tags imply services."""
    serves_when_all_fail: bool = False
    """The setting `serve_when_all_fail`: whether critical instances are served if their service
    has no healthy one. `reloaded` applies a change."""
    _failing: FailingServices | None = None
    failing: frozenset[str] = frozenset()
    """With that setting, the services without a healthy instance, in the last trusted view."""

    def everybody(self) -> Mapping[str, Member]:
        """Return all members as of the last `update`; the watches share these values."""
        if self._everybody is None:
            self._everybody = {member.name: member for member in self.source.members()}
        return self._everybody

    def reloaded(self, rules: tuple[ServiceRule, ...]) -> None:
        """The configuration was read again: wake all watches, and call `reload_listeners`."""
        self.reload_listeners.call()
        are_new = rules != self.rules
        self.rules = rules
        if are_new or not self.serves_when_all_fail:
            # `_update_failing` builds it anew if it is still needed.
            self._failing = None
        # `failing` without the setting means that it has just been switched off. One more update
        # then empties the set.
        needs_review = self.serves_when_all_fail or bool(self.failing)
        if are_new or needs_review:
            # Forces the `update` below to run, although no member has changed.
            self._trust = None
        is_switched_off = bool(self.failing) and not self.serves_when_all_fail
        for watch in self.open:
            watch.wake(select_again=are_new or is_switched_off)
        if self.open or needs_review:
            self.update()

    def update(self) -> None:
        """Bring all open watches up to date."""
        names = self.source.take_changed(self.update)
        trust = self.trust()
        if names or trust is not self._trust:
            self._trust = trust
            changed = {name: self.source.member(name) for name in names}
            if self._everybody is not None:
                for name, member in changed.items():
                    if self._failing is not None:
                        self._failing.replace(self._everybody.get(name), member)
                    if member is None:
                        self._everybody.pop(name, None)
                    else:
                        self._everybody[name] = member
            if self.serves_when_all_fail or self.failing:
                changed |= self._update_failing(is_trusted=bool(trust))
            for watch in tuple(self.open):
                try:
                    watch.apply(changed, trust)
                except Exception:  # in a plugin's own function, which must not affect the others
                    logging.getLogger("serfd.agent").exception("A selection failed, closing it")
                    watch.stop()

    def _update_failing(self, *, is_trusted: bool) -> dict[str, Member]:
        """Update `failing`, and return the members that watches must select again for that.

        This comes before the watches get a change, so that no plugin finds a service empty.
        """
        if self.serves_when_all_fail and self._failing is None:
            self._failing = FailingServices(self.rules, self.everybody().values())
        names = set() if self._failing is None else self._failing.names
        # A distrusted view must not change the set: a node that is cut off sees nearly all
        # instances gone. Switching the setting off takes effect in any case.
        if names == self.failing or (self.serves_when_all_fail and not is_trusted):
            return {}
        before, self.failing = self.failing, frozenset(names)
        for watch in self.open:
            watch.report_change()
        affected = [] if self._failing is None else self._failing.members_with(names ^ before)
        return {name: self.everybody()[name] for name in affected}


class Watch:
    """The members of a selection. Every read is current; see `ClusterView.watch`."""

    def __init__(
        self, watches: Watches, selection: Callable[[Member], bool], *, trusted: bool
    ) -> None:
        self._watches = watches
        self._selection = selection
        self._needs_trust = trusted
        self._trust: object = None
        self._was_trusted = False
        self._must_read_all = True
        self._held_until_trusted: dict[str, Member | None] = {}
        self._by_name: dict[str, Member] = {}
        self._sorted: tuple[Member, ...] | None = None
        self._changes: Changes | None = None
        """What `changes` will return next; None until its first call."""
        self._groups: BoundedMap[Keys, Groups] = BoundedMap(INDEXES_MAX)
        self._version = 0
        self._notify: Callable[[], Deferred[Any]] | None = None
        """Schedules the call of `on_change`, and fires when that call has ended."""
        self._is_notifying = self._is_due = False
        self.close: Callable[[], None] = self.stop
        """Ends the calls of `on_change`."""

    @property
    def by_name(self) -> Mapping[str, Member]:
        """The selected members, in no order. The mapping changes with them."""
        self._update()
        return self._by_name

    @property
    def members(self) -> tuple[Member, ...]:
        """The selected members, sorted by name."""
        by_name = self.by_name
        if self._sorted is None:
            self._sorted = tuple(map(by_name.__getitem__, sorted(by_name)))
        return self._sorted

    @property
    def version(self) -> int:
        """A number that grows whenever `members` changes."""
        self._update()
        return self._version

    @property
    def is_complete(self) -> bool:
        """Whether `members` is a trusted list: the current one, or the last."""
        self._update()
        return bool(self._trust) or (self._was_trusted and self._needs_trust)

    def changes(self) -> Changes:
        """Return what has changed since the last call; at the first call, all members."""
        by_name = self.by_name
        changes, self._changes = self._changes, {}
        return {name: (None, by_name[name]) for name in by_name} if changes is None else changes

    def grouped(self, keys_of: Keys) -> Mapping[Any, Mapping[str, Member]]:
        """Return the members under each of their keys. The index is kept for the same function."""
        by_name = self.by_name
        if keys_of not in self._groups:
            groups: Groups = {}
            for member in by_name.values():
                _regroup(groups, keys_of, None, member)
            self._groups[keys_of] = groups
        return self._groups[keys_of]

    # For the agent.

    def wake(self, *, select_again: bool) -> None:
        """The configuration was read again: call `on_change`, though no member has changed."""
        self._must_read_all |= select_again
        self.report_change()

    def report_change(self) -> None:
        """Call `on_change` soon."""
        self._is_due = True
        if self._notify is not None and not self._is_notifying:
            self._is_notifying = True
            _ = self._notify().addCallback(self._notified)

    def start(self, notify: Callable[[], Deferred[Any]] | None) -> Callable[[], None]:
        """Follow the members, and return `stop`. `notify` runs `on_change` a moment later."""
        self._update()
        self._watches.open[self] = None
        self._notify = notify
        self.report_change()
        return self.stop

    def start_calling(self, function: Callable[[], object], clock: Any) -> None:
        """Follow the members, and call `function` in the reactor's iteration after each change."""
        self.start(lambda: deferLater(clock, 0, lambda: function() if self.take_due() else None))

    def stop(self) -> None:
        """Stop following; from now on each read looks at all members."""
        self._watches.open.pop(self, None)
        self._notify = None

    def take_due(self) -> bool:
        """Return whether `on_change` is to be called now."""
        is_due, self._is_due = self._is_due, False
        return is_due and self._notify is not None

    def apply(self, changed: Mapping[str, Member | None], trust: object) -> None:
        """Take over changed members, unless the last trusted list must be kept."""
        # A change of the trust is news in itself, even if the selected members stay the same.
        if trust is not self._trust and self._needs_trust:
            self.report_change()
        self._trust = trust
        self._was_trusted |= bool(trust)
        # Before the first trust there is no good list to keep, so changes pass as they come.
        if self._needs_trust and self._was_trusted and not trust:
            for name, member in changed.items():
                self._held_until_trusted[name] = member
                # A member that is gone and was never selected needs no entry.
                if member is None and name not in self._by_name:
                    del self._held_until_trusted[name]
            return
        if self._held_until_trusted:
            changed, self._held_until_trusted = {**self._held_until_trusted, **changed}, {}
        if self._must_read_all:
            self._must_read_all = False
            selected = filter(self._selection, self._watches.everybody().values())
            # Each selected member counts as gone (None), unless it is selected again.
            changed = dict.fromkeys(self._by_name) | {member.name: member for member in selected}
        version = self._version
        for name, member in changed.items():
            new = member if member is not None and self._selection(member) else None
            old = self._by_name.get(name)
            if old != new:
                self._replace(name, old, new)
        if self._version != version:
            self.report_change()

    def _update(self) -> None:
        self._watches.update()
        # A watch that is not started, or is stopped, is told of no change.
        if self not in self._watches.open:
            self._must_read_all = True
            self.apply({}, self._watches.trust())

    def _replace(self, name: str, old: Member | None, new: Member | None) -> None:
        if new is None:
            del self._by_name[name]
        else:
            self._by_name[name] = new
        self._version += 1
        self._sorted = None
        for keys_of, groups in self._groups.items():
            _regroup(groups, keys_of, old, new)
        if self._changes is not None:
            # Several changes between two calls of `changes` merge into one, or cancel out.
            first, _ = self._changes.pop(name, (old, None))
            if first != new:
                self._changes[name] = first, new

    def _notified(self, _: object) -> None:
        self._is_notifying = False
        # A change that came during the call of `on_change` needs another call.
        if self._is_due:
            self.report_change()


def _regroup(groups: Groups, keys_of: Keys, old: Member | None, new: Member | None) -> None:
    """Move a member from the groups of its `old` state to those of its `new` state."""
    before = set() if old is None else set(keys_of(old))
    if new is not None:
        name = new.name
        for key in keys_of(new):
            before.discard(key)
            if key in groups:
                groups[key][name] = new
            else:
                groups[key] = {name: new}
    if old is not None:
        for key in before:
            del groups[key][old.name]
            if not groups[key]:
                del groups[key]

"""`DurableMailbox`: the mailbox of a plugin whose daemon has a `state_dir`.

It stores each user event from the moment at which the node accepts it. Before a hook or a script
begins, the event needs one of the `Permits`, and its `Fate` must say that it has begun. That write
is not synced: it survives a kill, and after a power cut the permit's mark tells enough.

After a restart, the stored events wait, for at most `MEMBERS_WAIT_MAX`, until the node has
rejoined and knows the members.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection
from itertools import islice

from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed

from serfd.agent.agent import Agent
from serfd.agent.fate import HOOK, IN_HOOK, UNTOUCHED, Fate
from serfd.agent.mailbox import MAILBOX_SIZE, Changes, Delivery, Mailbox, Pending
from serfd.agent.view.join_wait import JoinWait
from serfd.agent.view.may_act import is_completing
from serfd.events import Event, UserEvent
from serfd.plugin_host.delivery.keeping import Keeping
from serfd.plugin_host.durable.held_events import HeldEvents
from serfd.plugin_host.durable.journal import SqliteJournal
from serfd.plugin_host.durable.journal_file import Entries, FateOf
from serfd.plugin_host.durable.permits import Permits
from serfd.protocol.serf.user_events import event_digest

STORED_MAX = 16384
STORED_SIZE_MAX = 16 << 20
"""The most user events of a mailbox that stores them, and the most bytes of their names and
payloads. From half of either, this member refuses to send further events."""
HURRY = MAILBOX_SIZE // 8
"""With this many waiting events, several are marked as begun at once, and sent ahead to the
plugin's own process. That saves a commit for each, but a kill lists them all as interrupted."""
MEMBERS_WAIT_MAX = 5.0
"""Seconds for which the events that an earlier process has stored wait for the list of members."""
_HIDDEN_BOOT = "hidden"


class DurableMailbox(Mailbox):
    """A mailbox that also subscribes to the node, to store the events that `put` does not get.

    Those are the held events, and those that come while the daemon stops, after the plugin has.
    """

    def __init__(
        self,
        agent: Agent,
        journal: SqliteJournal,
        *,
        boot: str,
        size_changed: Callable[[int], None],
    ) -> None:
        """Load the journal. Call `keep` next. `boot` identifies the present boot, if anything."""
        super().__init__(journal, size_changed=size_changed)
        self.journal = journal
        self._intake = intake = agent.event_intake
        self._date = agent.wall_clock
        self._allowed_fate = Fate(allowed_in=boot or _HIDDEN_BOOT)
        self._keeping = Keeping(user_events=True, changes=True)  # as the loaded rows are
        self._rows: dict[int, Pending] = dict(self._pending)
        """The waiting events, and those that are being handled."""
        self._user_sizes = OrderedDict(
            (key, _size_of(event)) for key, event in self.items() if type(event) is UserEvent
        )
        self._user_size = sum(self._user_sizes.values())
        self._permits = Permits(
            agent.reactor, user_events=self._user_sizes, allow=self._allow, disallow=self._disallow
        )
        self._marked: set[int] = set()
        """The waiting events whose fate says that they have begun, because they are about to."""
        self.has_handler: Callable[[UserEvent], bool] = lambda _: True
        """Returns False if the plugin is sure to do nothing for an event."""
        self.outlasts_plugin = False
        """Whether the daemon stops. Then events are stored only for its next start, and `close`
        has no effect."""
        self._reconcile_with_snapshot()
        self._unfollow = intake.follow_held(self._event_held), agent.subscribe(self._event_emitted)
        self._after_wait: Callable[[], object] | None = None
        """The argument of `is_ready`, while the stored events wait for the list of members."""
        self._join_wait = JoinWait(
            agent.watches,
            agent.reactor,
            # They wait while the node is still completing its list, unless that causes a backlog.
            lambda: is_completing(agent.trust) and len(self) < MAILBOX_SIZE // 2,
        )
        if not self:
            self.end_wait()

    def _reconcile_with_snapshot(self) -> None:
        intake = self._intake
        marks = self.journal.marks
        # The node's Lamport clock is moved past all stored times, or a new event could get one of
        # them, and be taken for a replay.
        stored = [event for event in self if isinstance(event, UserEvent)]
        marked = [mark.ltime for mark in marks.values()]
        intake.resume_after([event.ltime for event in stored] + marked)
        # `resume_after` ignores times that are very far ahead. A mark with such a time could match
        # a new event, so it is removed.
        passed = {key: mark for key, mark in marks.items() if mark.ltime < intake.next_ltime}
        self.journal.change(dict.fromkeys(marks.keys() - passed.keys()))
        self.held = HeldEvents(self.next_key, passed)
        """Also knows the events that an earlier daemon has stored, and that the snapshot lacks."""
        # Only held events have marks so far. So this must come before `expect_replay` adds more.
        self._were_coalescing = set(filter(self.held.is_repeat, stored))
        # Peers may also replay the stored events that a kill has kept out of Serf's snapshot.
        if intake.outlasts_restart:
            earlier = (event for event in stored if event.ltime < intake.next_ltime)
            missing = (event for event in earlier if not intake.is_past(event_digest(event)))
            self.journal.change(self.held.expect_replay(missing))

    # For `DeliveryOptions`.

    def keep(self, keeping: Keeping) -> None:
        """Store from now on what the plugin's options ask for, which a reload may change."""
        before, self._keeping = self._keeping, keeping
        self.is_stored = keeping.user_events or keeping.changes
        self.held.may_repeat = keeping.is_durable
        entries: dict[int | FateOf, Pending | Fate | None] = {}
        for key, event in self._rows.items():
            if not keeping.stores(event):
                entries[key] = None
            elif not before.stores(event):
                entries[key] = event
                entries[FateOf(key)] = self._fates.get(key)
        self.journal.change(entries)
        if not keeping.any_user_events:
            self.journal.change(self.held.clear())

    def resume_without(self, keys: Collection[int]) -> None:
        """Remove the events that an earlier daemon has left and that do not run; free the rest."""
        for key in keys:
            del self._pending[key]
        self._recount()
        self._store(dict.fromkeys(keys))
        for key in list(self._fates):
            self._unmark(key)
        if not self:
            self.end_wait()

    @property
    def is_crowded(self) -> bool:
        """Whether the stored user events take half of their room."""
        return self._keeping.user_events and self._user_events_fill(0.5)

    # For `Deliveries`.

    @property
    def is_full(self) -> bool:
        """Whether a further user event would push the oldest one out."""
        return super().is_full and (not self._keeping.user_events or self._user_events_fill(1.0))

    @property
    def awaits_permit(self) -> bool:
        """Whether an event waits for a sync."""
        return self._permits.is_awaited

    @property
    def awaits_members(self) -> bool:
        """Whether the stored events are waiting for the list of members."""
        return self._after_wait is not None

    def put(self, pending: Pending) -> None:
        """Add an event, unless it is the replay of one that an earlier process has stored."""
        if type(pending) is not UserEvent or not self.held.is_repeat(pending):
            super().put(pending)

    def is_ready(self, ready: Callable[[], object]) -> bool:
        """Also wait for the list of members, and until the oldest event is marked as begun."""
        if self._join_wait.holds(self._wait_ended, MEMBERS_WAIT_MAX):
            self._after_wait = ready
            return False
        self._after_wait = None
        key = next(iter(self._pending))
        if key not in self._marked and self._hook_needs_permit(key):
            if not self._permits.ask(key, ready):
                return False
            self._mark_oldest()
        return super().is_ready(ready)

    def may_go_ahead(self) -> bool:
        """Return whether the oldest event is marked as begun already, or need not be."""
        key = next(iter(self._pending))
        return key in self._marked or not self._hook_needs_permit(key)

    def take(self) -> Delivery:
        """Take out the oldest event, for which `is_ready` or `may_go_ahead` has said so."""
        delivery = super().take()
        self._marked.discard(delivery.key)
        return delivery

    def end_wait(self) -> None:
        """Let the stored events run with the list of members as it is."""
        self._join_wait.end()

    def was_coalescing(self, event: UserEvent) -> bool:
        """Return whether a stop or a kill has kept this coalescing event from the mailbox."""
        return event in self._were_coalescing

    def leave_stored(self) -> None:
        """If the daemon stops, take out the stored events, which stay in the journal."""
        if self.outlasts_plugin:
            for key in [key for key, event in self.items() if self._keeping.stores(event)]:
                del self._pending[key]
            self._recount()

    def empty(self) -> list[Pending]:
        """Take out all events for good, and forget those that the node has yet to emit."""
        self.journal.change(self.held.clear())
        return super().empty()

    def close(self) -> Deferred[None]:
        """Close the journal, unless `outlasts_plugin` is set; fires when that is done."""
        while self._marked:
            self._unmark(self._marked.pop())
        self._permits.close()
        if self.outlasts_plugin:
            return succeed(None)
        self.end_wait()
        for unfollow in self._unfollow:
            unfollow()
        return super().close()

    # Before an event begins.

    def _needs_permit(self, key: int) -> bool:
        is_worth_a_sync = self._keeping.marks or self._intake.outlasts_restart
        return is_worth_a_sync and key in self._user_sizes

    def _hook_needs_permit(self, key: int) -> bool:
        event = self._pending[key]
        if not self._keeping.guards_hook or type(event) is not UserEvent:
            return False
        return self._needs_permit(key) and self.has_handler(event)

    def _mark_oldest(self) -> None:
        """Note that the oldest event begins, and in a backlog those that are sent along with it."""
        is_alone = self._keeping.marks and len(self) < HURRY
        first = islice(self._pending, 1 if is_alone else 1 + self.ahead_wanted)
        keys = [key for key in first if key in self._permits]
        for key in keys:
            self._permits.use(key)
        self._marked.update(keys)
        if self._keeping.marks:
            self._catching_up = None
            self._set_fates(dict.fromkeys(keys, IN_HOOK))

    def _permit(self, key: int) -> Deferred[None]:
        permitted: Deferred[None] = Deferred()

        def ask() -> None:
            if not self._needs_permit(key):
                permitted.callback(None)
            elif self._permits.ask(key, ask):
                self._permits.use(key)
                permitted.callback(None)

        ask()
        return permitted

    def _fate_written(self, key: int) -> Deferred[bool]:
        event = self._rows.get(key)
        if event is None or not self._keeping.stores(event):
            return succeed(result=False)
        # With `durable`, the event runs after a power cut too. Only a synced count of its runs
        # then ends the loop of a script that resets its host.
        written = self.journal.synced() if self._keeping.is_durable else self.journal.catching_up()
        return (written or succeed("")).addCallback(lambda _: not self.journal.problem.current)

    def _allow(self, keys: Collection[int]) -> Deferred[str]:
        if self._keeping.marks:
            boot = self._allowed_fate.allowed_in
            self._set_fates({key: replace(self.fate_of(key), allowed_in=boot) for key in keys})
        return self.journal.synced()

    def _disallow(self, keys: Collection[int]) -> None:
        allowed = (key for key in keys if self.fate_of(key).allowed_in)
        self._set_fates({key: Fate(self.fate_of(key).runs) for key in allowed})

    def _unmark(self, key: int) -> None:
        fate = self.fate_of(key)
        has_permit = key in self._permits
        if HOOK in fate.runs:
            self._set_fates({key: self._allowed_fate if has_permit else UNTOUCHED}, may_wait=True)
        elif fate.allowed_in and not has_permit:
            self._set_fates({key: Fate(fate.runs)}, may_wait=True)

    # The journal.

    def _store(self, changes: Changes, *, may_wait: bool = False) -> None:
        entries: dict[int | FateOf, Pending | Fate | None] = {}
        for key, event in changes.items():
            self._user_size -= self._user_sizes.pop(key, 0)
            if event is None:
                self._rows.pop(key, None)
                self._fates.pop(key, None)
                self._marked.discard(key)
                self._permits.forget(key)
            else:
                self._rows[key] = event
            if type(event) is UserEvent:
                self._user_sizes[key] = size = _size_of(event)
                self._user_size += size
            entries[key] = event if event is not None and self._keeping.stores(event) else None
            is_post = self._keeping.posted is not None and type(entries[key]) is UserEvent
            if is_post and key not in self._fates:
                entries[FateOf(key)] = self._fates[key] = Fate(arrived_at=self._date())
        # In a burst, the row of a handled event goes together with the mark of the next one.
        may_wait = may_wait and self._keeping.marks and bool(self._user_sizes)
        self.journal.change(entries, may_wait=may_wait)

    def _set_fates(self, fates: dict[int, Fate], *, may_wait: bool = False) -> None:
        entries: dict[FateOf, Fate | None] = {}
        for key, fate in fates.items():
            event = self._rows.get(key)
            if event is None:  # it was skipped
                continue
            arrived_at = self.fate_of(key).arrived_at
            self._fates[key] = dated = replace(fate, arrived_at=arrived_at) if arrived_at else fate
            if self._keeping.stores(event):
                entries[FateOf(key)] = None if dated == UNTOUCHED else dated
        self.journal.change(entries, may_wait=may_wait)

    def _user_events_fill(self, share: float) -> bool:
        is_many = len(self._user_sizes) >= share * STORED_MAX
        return is_many or self._user_size >= share * STORED_SIZE_MAX

    def _wait_ended(self) -> None:
        ready = self._after_wait
        self._after_wait = None
        if ready is not None:
            ready()

    def _event_held(self, event: UserEvent) -> None:
        if self._keeping.stores(event) and self._keeping.wants(event):
            self.journal.change(self.held.hold(event))

    def _event_emitted(self, event: Event) -> None:
        """Remove what was stored for a held event; during a stop, store the event for a restart.

        This runs after the host has called `put`, so the journal has the event at every moment.
        """
        if type(event) is not UserEvent:
            return
        changes: Entries = {}
        is_stored = self._keeping.stores(event) and self._keeping.wants(event)
        if self.outlasts_plugin and is_stored and not self.held.is_repeat(event):
            changes = self.held.keep(event)
        self.journal.change({**changes, **self.held.emitted(event)})


def _size_of(event: UserEvent) -> int:
    return len(event.name) + len(event.payload)

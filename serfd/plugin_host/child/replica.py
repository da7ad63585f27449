"""A copy of the member list in a child.

The daemon's `MemberFeed` tells the child that something has changed, and the child's `Replica`
fetches an `Update` at its next read. The node's trust comes in the same update, so the two always
agree.
"""

from collections.abc import Callable, Iterable, Mapping
from threading import RLock
from typing import NamedTuple

from twisted.internet.defer import Deferred

from serfd.agent.view.catalog import ServiceRule
from serfd.agent.view.watches import Watch, Watches
from serfd.events import Member, Trust
lazy from serfd.agent.agent import Agent


class Update(NamedTuple):
    """What has changed since the last update."""

    members: dict[str, Member | None]
    """The changed members by name; None for one that is no longer listed."""
    serf_agents: list[str]
    """The names of the changed members that run Serf."""
    trust: Trust
    version: int
    # The plugins' rules by which a member's tags imply services.
    rules: tuple[ServiceRule, ...]
    reloads: int
    """Grows with each reload of the daemon, after which `rules` and the next field may differ."""
    # The setting `serve_when_all_fail`: serve critical instances if a service has no healthy one.
    serves_when_all_fail: bool


class MemberFeed(Watch):
    """In the daemon: notifies the child of a change, and not again until it has fetched it."""

    def __init__(self, agent: "Agent", notify: Callable[[], None]) -> None:
        # This watch selects all members, and reports their changes even without trust.
        # `_trust_watch` selects none, and so reports only changes of trust.
        super().__init__(agent.watches, lambda _: True, trusted=False)
        self._agent = agent
        self._reloads = 0
        self._unfetched: list[Deferred[object]] = []
        self._trust_watch = Watch(agent.watches, lambda _: False, trusted=True)

        # A watch does not call this again until the result has fired, which `fetch` sees to.
        def changed() -> Deferred[object]:
            fetched = Deferred[object]()
            self._unfetched.append(fetched)
            notify()
            return fetched

        self.start(changed)
        self._trust_watch.start(changed)

    def apply(self, changed: Mapping[str, Member | None], trust: object) -> None:
        """Also pass on a member that looks the same, as when serfd has replaced Serf on it."""
        super().apply(changed, trust)
        for name, member in changed.items():
            if member is not None and self._changes is not None and name not in self._changes:
                self._changes[name] = member, member
                self.report_change()

    def fetch(self) -> Update:
        """Return what the child does not know yet."""
        members = {name: after for name, (_, after) in self.changes().items()}
        # Clear each watch's note of a pending change, or it would notify the child again at once.
        self.take_due()
        self._trust_watch.take_due()
        while self._unfetched:
            self._unfetched.pop().callback(None)
        agent = self._agent
        return Update(
            members,
            list(filter(agent.runs_serf, members)),
            agent.trust,
            agent.members_version,
            agent.watches.rules,
            self._reloads,
            agent.watches.serves_when_all_fail,
        )

    def wake(self, *, select_again: bool) -> None:
        # The watches are woken after each reload of the configuration.
        self._reloads += 1
        super().wake(select_again=select_again)

    def stop(self) -> None:
        super().stop()
        self._trust_watch.stop()


class Replica:
    """In the child: fetches changes when members are read. Threads may read them too."""

    def __init__(self, fetch: Callable[[Callable[[], None]], Update]) -> None:
        # This blocks on `MemberFeed.fetch` in the daemon. Its argument is the function that the
        # daemon calls after the next change.
        self._fetch = fetch
        # A function travels to the daemon as a reference by its `id`. Each `self._changed` would be
        # a new bound method, and so a new reference.
        self._notify = self._changed
        self._lock = RLock()
        self._members: dict[str, Member] = {}
        self._serf_agents: set[str] = set()
        self._untaken_changed_names: dict[str, None] = {}
        self._last: Update
        self._reloads = 0
        self._watches: Watches | None = None
        self.is_stale = True

    @property
    def watches(self) -> Watches:
        """The watches of this process."""
        if self._watches is None:
            self._watches = Watches(self, lambda: self.current().trust)
            update = self.current()
            self._watches.rules = update.rules
            self._reloads = update.reloads
            if update.serves_when_all_fail:
                self._watches.serves_when_all_fail = True
                self._watches.update()
        return self._watches

    def current(self) -> Update:
        """Bring the copy up to date, and return the last update."""
        with self._lock:
            if self.is_stale:
                self.is_stale = False
                self._last = update = self._fetch(self._notify)
                self._serf_agents.difference_update(update.members)
                self._serf_agents.update(update.serf_agents)
                for name, member in update.members.items():
                    if member is None:
                        del self._members[name]
                    else:
                        self._members[name] = member
                    if self._watches is not None:
                        self._untaken_changed_names[name] = None
            return self._last

    def members(self) -> list[Member]:
        """Return all members."""
        self.current()
        return list(self._members.values())

    def member(self, name: str) -> Member | None:
        """Return one member."""
        self.current()
        return self._members.get(name)

    def runs_serf(self, name: str) -> bool:
        """Whether a member runs Serf."""
        with self._lock:
            self.current()
            return name in self._serf_agents

    def take_changed(self, notify: Callable[[], None]) -> Iterable[str]:
        """Return the names changed since the last call, for `Watches`."""
        # `_changed` updates the watches itself, so nobody needs to be notified.
        with self._lock:
            self.current()
            names, self._untaken_changed_names = self._untaken_changed_names, {}
        return names

    def _changed(self) -> None:
        # Without watches, the fetch can wait for the next read.
        self.is_stale = True
        if self._watches is not None:
            update = self.current()
            if update.reloads != self._reloads:
                self._reloads = update.reloads
                self._watches.serves_when_all_fail = update.serves_when_all_fail
                self._watches.reloaded(update.rules)
            self._watches.update()

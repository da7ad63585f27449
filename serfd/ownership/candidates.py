"""`Candidates`: what membership says about who votes on a resource, and who should hold it."""

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from heapq import nlargest

from serfd.agent.view.selection import Selection
from serfd.events import STICKY, Event, Member, MemberEvent, MemberEventKind, Status, health_in
from serfd.host.api.plugin_agent import PluginAgent
from serfd.ownership.protocol.values import View
from serfd.ownership.rendezvous import Rank, hash_of, rank
from serfd.serf.patterns import matcher

UNFIT = "unfit-"
"""A member that cannot serve a resource now has a tag of this and the key."""
DRAINED = "drained"
"""The value of such a tag if the member is drained."""
HEALTH = "health"
"""The tag that shows failed checks and maintenance."""
AILING = ("critical", "maint")
"""The values of that tag on a member that does not serve."""
VOTERS = 5
"""The first so many members for a key vote on it; more if the quorum is a majority of more."""
MEETING = 2.0
"""Seconds for which a node gets to know the others after it has met the first one."""


def key_text(key: str | bytes) -> str:
    """Return a key as it appears in tags."""
    return key if isinstance(key, str) else key.decode("utf-8", "surrogateescape")


class Candidates:
    """Follows the members that have certain tags."""

    def __init__(
        self,
        agent: PluginAgent,
        changed: Callable[[], None],
        *,
        tags: Mapping[str, str],
        settle: float,
        quorum: int,
        members: int,
        prefer: Sequence[str],
        is_sticky: bool,
        witnesses: Collection[str] = (),
        own_tags_changed: Callable[[], None] = lambda: None,
    ) -> None:
        """`members`: the number of voters of which `quorum` is a majority. Raises ValueError."""
        self._agent = agent
        self._changed, self._own_tags_changed = changed, own_tags_changed
        self._settle, self._quorum, self._members = settle, quorum, members
        self._prefer, self._is_sticky = tuple(prefer), is_sticky
        self._matches = Selection(tags=tags)
        self._matches_but_health = Selection(
            statuses=[Status.ALIVE, Status.LEAVING, Status.FAILED],
            tags={tag: pattern for tag, pattern in tags.items() if tag != HEALTH},
        )
        self.minds_maintenance = HEALTH in tags and not matcher(tags[HEALTH], whole=True)("maint")
        """Whether the tags exclude a member that is in maintenance."""
        self._matches_witness = Selection(statuses=[Status.ALIVE, Status.LEAVING, Status.FAILED])
        self._witness_names = frozenset(witnesses)
        self._witnesses: dict[str, Status] = {}
        """Those of them that are members. They are in none of the other groups."""
        self.is_released = False
        """Whether this node has given up everything."""
        self._hashes: dict[str, int] = {}
        """All members that may vote, each with the hash of its name."""
        self._alive: set[str] = set()
        """Those of them that are candidates."""
        self._unwell: set[str] = set()
        self._failed: set[str] = set()
        self._ailing: set[str] = set()
        """Those whose health is `AILING`. A change matters for what the holder reports."""
        self._warning: set[str] = set()
        """Those whose health is a warning, which matters in the same way."""
        self._in_maintenance: set[str] = set()
        self._tagged: dict[str, frozenset[str]] = {}
        """The candidates that have tags about ownership, with the names of those tags."""
        self._joined: dict[str, float] = {}
        """When members joined, without those that were there from the start."""
        self._awaits_others = False
        self._met_at = -math.inf
        """When this node met the cluster, if it has had to wait for it."""
        self._electable: frozenset[str] = frozenset()
        self._valid_until = -math.inf
        """When `_electable` must be worked out again."""
        self._watch = agent.watch(self._may_vote, lambda _: self._catch_up(), trusted=False)
        self._ends = [
            agent.follow(self._happened),
            agent.on_trust_change(lambda _: self._trust_changed()),
            self._watch.close,
        ]

    def close(self) -> None:
        """Stop following the members."""
        for end in self._ends:
            end()

    def release(self) -> None:
        """This node is no candidate any more."""
        self.is_released = True
        self._valid_until = -math.inf

    @property
    def count(self) -> int:
        """The number of candidates and witnesses."""
        self._catch_up()
        return len(self._alive) + len(self._witnesses)

    def member(self, name: str) -> Member | None:
        """Return a candidate."""
        self._catch_up()
        return self._watch.by_name[name] if name in self._alive else None

    def next_settled(self) -> float:
        """Return when the next newcomer has been there for `settle`; infinity if there is none."""
        self.electable()
        own = self._settled_at()
        return min(self._valid_until, own if own > self._agent.reactor.seconds() else math.inf)

    # Without a lease, and in releases up to 0.3.0, membership alone elects the owner.

    def electable(self) -> frozenset[str]:
        """Return the candidates that have settled; none if they are no quorum."""
        agent, now = self._agent, self._agent.reactor.seconds()
        self._catch_up()
        if now < self._valid_until:
            return self._electable
        self._joined = {name: at for name, at in self._joined.items() if now < at + self._settle}
        newcomers = dict(self._joined)
        # Without a quorum, a node owns its part as soon as it is there: two owners are better than
        # none. With one, it waits until the others rely on it: none is better than two.
        if self._quorum and agent.uptime < self._settle:
            newcomers[agent.name] = now - agent.uptime
        settled = self._alive - newcomers.keys()
        if self.is_released:
            settled.discard(agent.name)
        witnesses = sum(status is Status.ALIVE for status in self._witnesses.values())
        self._electable = frozenset(settled if len(settled) + witnesses >= self._quorum else ())
        self._valid_until = min(newcomers.values(), default=math.inf) + self._settle
        return self._electable

    def elected(self, key: str | bytes, besides: Collection[str] = ()) -> str:
        """Return the name of the member that should own a key; empty if there is none."""
        able = self.electable().difference(besides)
        able = able - self._with_tag(UNFIT + key_text(key)) or able
        able = self._sticking(key_text(key), able) or able
        return max(able, key=rank(key, self._prefer, self._hashes), default="")

    def ownership_tags(self) -> dict[str, frozenset[str]]:
        """Return the tags that affect the election, by member."""
        electable = self.electable()
        return {name: tags for name, tags in self._tagged.items() if name in electable}

    # With a lease, it only says who votes and who goes first.

    def view(
        self, key: str, *, is_fit: bool, last_owner: str, chosen: str = "", is_held: bool = False
    ) -> View:
        """Return the voters and candidates for a key. The two flags are about this node."""
        me, elected = self._agent.name, self.elected(key)
        order = rank(key, self._prefer, self._hashes)
        voters = self._voters(order)
        if elected:
            voters.add(elected)
        # An owner that is no candidate any more may be the only one that knows its request.
        last = self._agent.member(last_owner) if self._quorum < 2 and last_owner else None
        if last is not None and last.status is Status.ALIVE:
            voters.add(last_owner)
        if self._quorum < 2 and chosen in self._alive:
            voters.add(chosen)
        candidates = voters & self._alive
        # A drained holder lets go when it has a successor, and not because of its tag `health`.
        if is_held and me in self._unwell and self._agent.resources.is_drained:
            voters.add(me)
            candidates.add(me)
        unfit = self._with_tag(UNFIT + key) - {me}
        if not is_fit:
            unfit.add(me)
        if self.is_released:
            candidates.discard(me)
        sticking = self._sticking(key, frozenset(candidates))
        worst_first = sorted(
            candidates, key=lambda name: (name not in unfit, name in sticking, order(name))
        )
        settled = candidates - self._joined.keys()
        if self._agent.reactor.seconds() < self._settled_at() or self._agent.awaits_others:
            settled.discard(me)
        failed = [name for name, status in self._witnesses.items() if status is Status.FAILED]
        return View(
            voters=tuple(sorted(voters)),
            order=tuple(reversed(worst_first)),
            settled=settled,
            unfit=unfit,
            unwell=self._unwell,
            failed=self._failed.union(failed) if failed else self._failed,
            elected=elected,
            minds_maintenance=self.minds_maintenance,
            is_taken_out=0 < len(self._in_maintenance) == len(self._hashes),
        )

    def why_excluded(self, voters: Collection[str]) -> str:
        """Return why this node is no candidate, to follow its name; empty if it could be one."""
        me = self._agent.name
        if self.is_released:
            return "is leaving, or its plugin is stopping"
        if me in self._witness_names:
            return "is a witness, which never holds"
        if me in self._unwell:
            return "is excluded by its health or maintenance"
        if me not in self._alive:
            return "does not have the tags"
        if me not in voters and self._quorum > 1:
            return "is not among the voters: there are more candidates than `quorum` allows for"
        return ""

    def _voters(self, order: Rank) -> set[str]:
        size = max(VOTERS, 2 * self._quorum - 1) - len(self._witness_names)
        voters = {*self._witnesses, *nlargest(size, self._alive, key=order)}
        if len(self._hashes) > len(self._alive):
            voters.update(nlargest(size, self._hashes.keys() - self._failed, key=order))
        # A failed member is asked too, unless others have replaced it: it may have been cut off,
        # and its vote can arrive long before gossip has brought it back.
        if self._quorum > 1:
            voters.update(nlargest(self._members - len(voters), self._failed, key=order))
        return voters

    def _sticking(self, key: str, able: frozenset[str]) -> frozenset[str]:
        """Return the members that have a key's sticky tag."""
        if not self._is_sticky:
            return frozenset()
        sticking = able & self._with_tag(STICKY + key)
        if self._agent.uptime < self._settle and len(sticking) > 1:
            sticking -= {self._agent.name}  # its tag is from the tags file, from before its restart
        return sticking

    def _with_tag(self, tag: str) -> set[str]:
        return {name for name, tags in self._tagged.items() if tag in tags}

    def _settled_at(self) -> float:
        started = self._agent.reactor.seconds() - self._agent.uptime
        return float(max(started, self._met_at)) + self._settle

    # Changes.

    def _may_vote(self, member: Member) -> bool:
        if member.name in self._witness_names:
            return self._matches_witness(member)
        return self._matches_but_health(member) and (HEALTH in member.tags or self._matches(member))

    def _trust_changed(self) -> None:
        if self._agent.awaits_others:
            self._awaits_others = True
        else:
            self._meet()
        self._outdated()

    def _meet(self) -> None:
        if self._awaits_others:
            self._awaits_others, self._met_at = False, self._agent.reactor.seconds()

    def _happened(self, event: Event) -> None:
        if not isinstance(event, MemberEvent):
            return
        if event.kind is MemberEventKind.UPDATE:
            if any(member.name == self._agent.name for member in event.members):
                self._own_tags_changed()
            return
        now = self._agent.reactor.seconds()
        for member in event.members:
            if event.kind is not MemberEventKind.JOIN:
                self._joined.pop(member.name, None)
            elif member.name != self._agent.name:
                self._meet()
                # Those whom this node meets at its start were there before it. With a quorum it
                # does not rely on them even so, because they may not rely on it.
                if self._quorum or now >= self._met_at + MEETING:
                    self._joined[member.name] = now
        self._outdated()

    def _catch_up(self) -> None:
        """Take over the changes of members; other tags than those about ownership are none."""
        for name, (_, member) in self._watch.changes().items():
            before = self._facts(name)
            self._forget(name)
            if member is not None:
                self._add(member)
            if self._facts(name) != before:
                self._outdated()

    def _groups(self) -> Iterable[set[str]]:
        by_health = self._ailing, self._warning, self._in_maintenance
        return self._alive, self._unwell, self._failed, *by_health

    def _facts(self, name: str) -> object:
        groups = [name in group for group in self._groups()]
        return name in self._hashes, groups, self._tagged.get(name), self._witnesses.get(name)

    def _forget(self, name: str) -> None:
        self._hashes.pop(name, None)
        self._tagged.pop(name, None)
        self._witnesses.pop(name, None)
        for group in self._groups():
            group.discard(name)

    def _add(self, member: Member) -> None:
        name, matches = member.name, self._matches(member)
        if name in self._witness_names:
            self._witnesses[name] = member.status
            return
        self._hashes[name] = hash_of(name)
        if not matches:
            self._unwell.add(name)
        if health_in(member.tags) in AILING:
            self._ailing.add(name)
        if health_in(member.tags) == "warning":
            self._warning.add(name)
        if health_in(member.tags) == "maint":
            self._in_maintenance.add(name)
        if member.status is Status.FAILED:
            self._failed.add(name)
        if matches and member.status is Status.ALIVE:
            self._alive.add(name)
            if tags := frozenset(tag for tag in member.tags if tag.startswith((STICKY, UNFIT))):
                self._tagged[name] = tags

    def _outdated(self) -> None:
        self._valid_until = -math.inf
        self._changed()

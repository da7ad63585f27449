"""`Candidates`: what membership says about who votes on a resource, and who should hold it.

`Owners` passes the result of `view` to each lease, and uses `elected` for keys without one.

Two quorums are sure to overlap only if the quorum is a majority of all members that may vote. Then
each of those members is a voter on every node, so what `view` adds from local state is among them
already, unless the quorum is below 2. If there are more, say twenty with a quorum of 3, each node
sorts them by the key and picks the first five. Nodes whose member lists differ may then pick
different voters, and each get a quorum.
"""

import math
from collections.abc import Callable, Collection
from dataclasses import dataclass
from heapq import nlargest

from serfd.events import STICKY, UNFIT, Event, Member, MemberEvent, MemberEventKind, Status
from serfd.features.failover.election.newcomers import Newcomers
from serfd.features.failover.election.rendezvous import Rank, rank
from serfd.features.failover.election.rules import ElectionRules
from serfd.features.failover.election.voter_index import VoterIndex
from serfd.features.failover.protocol.terms import VoterView
from serfd.plugin_host.api.plugin_agent import PluginAgent

VOTERS = 5
"""How many voters are picked for a key if there are enough; more if the quorum needs more."""


def key_text(key: str | bytes) -> str:
    """Return a key as it appears in tags."""
    return key if isinstance(key, str) else key.decode("utf-8", "surrogateescape")


@dataclass(eq=False, repr=False)
class Candidates:
    """Picks the voters for each key, and puts its candidates in order (leases.md §1)."""

    _agent: PluginAgent
    _rules: ElectionRules
    _changed: Callable[[], None]
    _own_tags_changed: Callable[[], None]

    def __post_init__(self) -> None:
        """`changed` is called when the voters or the order of any key may have changed."""
        self._terms = self._rules.terms
        self._minds_maintenance = self._rules.minds_maintenance
        self.is_released = False
        """Whether this node has given up everything."""
        self._electable: frozenset[str] = frozenset()
        self._electable_until = -math.inf
        self._newcomers = Newcomers(self._agent, self._rules.terms)
        self._index = VoterIndex(self._agent, self._rules, self._invalidate)
        self._unsubscribes = [
            self._agent.follow(self._happened),
            self._agent.on_trust_change(self._trust_changed),
            self._index.watch.close,
        ]

    def close(self) -> None:
        """Stop following the members."""
        for end in self._unsubscribes:
            end()

    def release(self) -> None:
        """This node is no candidate any more."""
        self.is_released = True
        self._electable_until = -math.inf

    @property
    def count(self) -> int:
        """The number of candidates and witnesses."""
        self._index.catch_up()
        return len(self._index.candidates) + len(self._index.witnesses)

    @property
    def has_several_others(self) -> bool:
        """Whether two or more other members may vote, the failed ones included."""
        self._index.catch_up()
        others = len(self._index.hashes) - int(self._agent.name in self._index.hashes)
        return others >= 2

    def member(self, name: str) -> Member | None:
        """Return the member of this name if it is a candidate."""
        return self._index.candidate(name)

    def next_settled(self) -> float:
        """Return when the next newcomer has been there for `settle`; infinity if there is none."""
        self.electable()  # brings `_electable_until` up to date
        own = self._newcomers.own_settled_at
        return min(self._electable_until, own if own > self._agent.reactor.seconds() else math.inf)

    # Without a lease, membership alone elects the owner.

    def electable(self) -> frozenset[str]:
        """Return the candidates that have settled; none if they are no quorum."""
        now = self._agent.reactor.seconds()
        self._index.catch_up()
        if now < self._electable_until:
            return self._electable
        newcomers = self._newcomers.refresh(now)
        settled = self._index.candidates - newcomers.keys()
        if self.is_released:
            settled.discard(self._agent.name)
        witnesses = sum(status is Status.ALIVE for status in self._index.witnesses.values())
        is_quorum = len(settled) + witnesses >= self._terms.quorum
        self._electable = frozenset(settled if is_quorum else ())
        self._electable_until = min(newcomers.values(), default=math.inf) + self._terms.settle
        return self._electable

    def elected(self, key: str | bytes, besides: Collection[str] = ()) -> str:
        """Return the name of the member that should own a key; empty if there is none."""
        able = self.electable().difference(besides)
        # Each filter applies only if it leaves somebody: an unfit owner is better than none, and if
        # nobody has the tag `own-KEY`, the order alone decides.
        able = able - self._index.with_tag(UNFIT + key_text(key)) or able
        able = self._sticky_owners(key_text(key), able) or able
        return max(able, key=rank(key, self._rules.prefer, self._index.hashes), default="")

    def has_newcomer(self) -> bool:
        """Whether another candidate has yet to settle, and so is not `electable` for now."""
        self._index.catch_up()
        newcomers = self._newcomers.refresh(self._agent.reactor.seconds()).keys()
        return bool((newcomers & self._index.candidates) - {self._agent.name})

    def ownership_tags(self) -> dict[str, frozenset[str]]:
        """Return the tags that affect the election, by member."""
        electable = self.electable()
        return {name: tags for name, tags in self._index.tagged.items() if name in electable}

    # With a lease, membership only says who votes and who goes first.

    def view(
        self, key: str, *, is_fit: bool, last_owner: str, chosen: str = "", is_held: bool = False
    ) -> VoterView:
        """Return the voters and candidates for a key.

        The arguments are what only this node knows.
        """
        index = self._index
        me = self._agent.name
        elected = self.elected(key)
        order = rank(key, self._rules.prefer, index.hashes)
        voters = self._voters(order)
        # If the first members in the order are all unfit or new, or a later one has `own-KEY`, the
        # elected one is not among them. It must be a voter to be able to hold.
        if elected:
            voters.add(elected)
        # A quorum of 0 or 1 does not rely on overlapping votes, so there this node may add
        # voters from its own knowledge. The first is the last owner, which may be the only one that
        # knows its request. n1 loses its tags and is still stopping when n2 gets them: unless n2
        # asks n1, it starts too early (leases.md §3, "Without a majority").
        may_add_voters = self._terms.quorum < 2
        last = self._agent.member(last_owner) if may_add_voters and last_owner else None
        if last is not None and last.status is Status.ALIVE:
            voters.add(last_owner)
        # The second is the target of a move, which may come too late in the order to be a voter.
        if may_add_voters and chosen in index.candidates:
            voters.add(chosen)
        # However many of the first are in maintenance, a holder needs a successor that votes.
        away = index.in_maintenance
        if may_add_voters and not voters.isdisjoint(away):
            voters.update(nlargest(2, index.candidates - away, key=order))
        candidates = voters & index.candidates
        # A drain sets `health=maint`, which can make the holder unwell. It stays a candidate in its
        # own view, so that it lets go only when it has a successor (`Overrides.apply`).
        if is_held and me in index.unwell and self._agent.resources.is_drained:
            voters.add(me)
            candidates.add(me)
        # This node knows its own fitness better than its tag, which may be late or lack room.
        unfit = index.with_tag(UNFIT + key) - {me}
        if not is_fit:
            unfit.add(me)
        if self.is_released:
            candidates.discard(me)
        sticking = self._sticky_owners(key, frozenset(candidates))
        worst_first = sorted(
            candidates, key=lambda name: (name not in unfit, name in sticking, order(name))
        )
        # Unless a witness has failed, the view gets the index's own set, which is updated in place.
        failed = [name for name, status in index.witnesses.items() if status is Status.FAILED]
        return VoterView(
            voters=tuple(sorted(voters)),
            order=tuple(reversed(worst_first)),
            settled=self._newcomers.settled_among(candidates),
            unfit=unfit,
            unwell=index.unwell,
            failed=index.failed.union(failed) if failed else index.failed,
            minds_maintenance=self._minds_maintenance,
            # Everybody who may vote, witnesses aside, is in maintenance: no holder is no outage.
            is_taken_out=0 < len(index.in_maintenance) == len(index.hashes),
        )

    def why_excluded(self, voters: Collection[str]) -> str:
        """Return why this node is no candidate, to follow its name; empty if it could be one."""
        me = self._agent.name
        if self.is_released:
            return "is leaving, or its plugin is stopping"
        if me in self._rules.witnesses:
            return "is a witness, which never holds"
        if me in self._index.unwell:
            return "is excluded by its health or maintenance"
        if me not in self._index.candidates:
            return "does not have the tags"
        if me not in voters and self._terms.quorum > 1:
            return "is not among the voters: there are more candidates than `quorum` allows for"
        return ""

    def _voters(self, order: Rank) -> set[str]:
        """Return the witnesses, and the first members in a key's order.

        The result depends only on the member list and the settings, so that members which agree on
        those ask the same voters (leases.md §1).
        """
        index = self._index
        # 2 * quorum - 1 is the most voters of which the quorum is a majority.
        size = max(VOTERS, 2 * self._terms.quorum - 1) - len(self._rules.witnesses)
        voters = {*index.witnesses, *nlargest(size, index.candidates, key=order)}
        # The unwell and leaving members go on voting, or a pair would lose its quorum when one
        # enters maintenance. They are picked separately, and so displace no candidate.
        if len(index.hashes) > len(index.candidates):
            voters.update(nlargest(size, index.hashes.keys() - index.failed, key=order))
        # Failed members fill the voters up to the N of "majority of N". One may only have been cut
        # off, and its vote can arrive long before gossip has brought it back.
        if self._terms.quorum > 1:
            voters.update(nlargest(self._terms.members - len(voters), index.failed, key=order))
        return voters

    def _sticky_owners(self, key: str, able: frozenset[str]) -> frozenset[str]:
        """Return those of `able` that keep a key under `sticky`: they have the tag `own-KEY`."""
        if not self._terms.is_sticky:
            return frozenset()
        sticking = able & self._index.with_tag(STICKY + key)
        # n1 restarts with its old `own-KEY` from the tags file. If n2 has the tag too, n2 has taken
        # over meanwhile, and keeps the key.
        if self._agent.uptime < self._terms.settle and len(sticking) > 1:
            sticking -= {self._agent.name}
        return sticking

    # Changes.

    def _trust_changed(self, _: object) -> None:
        self._newcomers.update_awaits_others()
        self._invalidate()

    def _happened(self, event: Event) -> None:
        if not isinstance(event, MemberEvent):
            return
        # An update of tags is left to `VoterIndex`, which calls `_invalidate` only if the change
        # concerns ownership. This node's own update may also have made room for a missing tag.
        if event.kind is not MemberEventKind.UPDATE:
            self._newcomers.update_join_times(event)
            self._invalidate()
        elif any(member.name == self._agent.name for member in event.members):
            self._own_tags_changed()

    def _invalidate(self) -> None:
        self._electable_until = -math.inf
        self._changed()

"""`Owners`: the members agree on an owner for each thing, without exchanging any messages.

Each member sorts all members in an order that depends on the thing, and the first one owns it
(rendezvous hashing: Thaler and Ravishankar, 1998). Things are spread evenly that way, and when a
member leaves, only its things move, to different members. Members that see the same cluster come
to the same result; docs/plugins.md describes what happens while they see different ones.
"""

import math
import re
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from hashlib import sha256

from twisted.internet.defer import Deferred, DeferredLock

from serfd.agent.selection import Selection
from serfd.errors import CommandError
from serfd.events import Event, Member, MemberEvent, MemberEventKind, Status
from serfd.host.plugin_agent import PluginAgent

CLAIM = "own-"
"""With `sticky`, the tag of a claim is this and the key."""
CLAIMS_MAX = 32
"""The most keys that are sticky on one node; a node's tags have room for about that many."""
BURST = 0.05
"""Seconds in which several changes of members count as one."""
MEETING = 2.0
"""Seconds for which a node gets to know the others after it has met the first one."""

_MIX = 0x9E3779B97F4A7C15
"""An odd multiplier that spreads hashes: 2**64 divided by the golden ratio."""


class Owners:
    """Knows which member currently owns something."""

    def __init__(
        self,
        agent: PluginAgent,
        *,
        tags: Mapping[str, str] = {},
        settle: float = 10.0,
        quorum: int | str = 0,
        prefer: Sequence[str] = (),
        sticky: bool = False,
    ) -> None:
        """Create it in the plugin's `__init__` or `start`. Raises ValueError for invalid arguments.

        Args:
            agent: the plugin's agent.
            tags: only members with matching tags own anything; the same patterns as in `members`.
            settle: seconds for which a member must have been there before others rely on it.
            quorum: a node that sees fewer such members owns nothing: a number, or
                `"majority of 5"`; 0: each part of a parted cluster has its own owners.
            prefer: the names of members that own everything while they are there, best one first.
            sticky: things do not move back to a member that returns. Their owner has a tag for
                each, `own-KEY`.
        """
        selection = Selection(statuses=[Status.ALIVE], tags=tags)
        if settle < 0:
            raise ValueError(f"settle is {settle:g}, expected 0 or more seconds")
        self._agent = agent
        self._settle = settle
        self._quorum = quorum_size(quorum)
        self._preferred = {name: -place for place, name in enumerate(prefer)}
        self._sticky = sticky
        self._keys: dict[str, None] = {}
        """The keys asked for so far, if they are sticky."""
        self._refused: set[str] = set()
        """The tags of claims that this node could not set."""
        self._joined: dict[str, float] = {}
        """When members joined, without those that were there from the start."""
        self._is_alone = False
        """Whether this node has just started and not met any other yet."""
        self._met_at = -math.inf
        """When this node met the others, if it was alone at the start."""
        self._is_released = False
        self._hashes: dict[str, int] = {}
        """The candidates, each with the hash of its name."""
        self._tagged: dict[str, frozenset[str]] = {}
        """The candidates that have tags about ownership, with the names of those tags."""
        self._settled: frozenset[str] = frozenset()
        self._settled_until = -math.inf
        """When `_settled` must be worked out again."""
        self._functions: list[Callable[[], object]] = []
        self._seen: object = None
        """The members and claims at the last report."""
        self._due = math.inf
        self._cancel: Callable[[], None] = lambda: None
        self._reports = DeferredLock()
        """Held while the functions are called."""
        self._unfollow = agent.follow(self._happened)
        self._candidates = agent.watch(selection, lambda _: self._catch_up(), trusted=False)

    def owner(self, key: str | bytes, *, besides: Collection[str] = ()) -> Member | None:
        """Return the member that owns something; None if this node sees no quorum.

        `besides`: the names of members that cannot own it.
        """
        able = self._look().difference(besides)
        if self._sticky:
            able = self._claimants(_string(key), able) or able
        return self._candidates.by_name[max(able, key=self._rank(key))] if able else None

    def mine(self, key: str | bytes) -> bool:
        """Whether this node owns something.

        A node that has not met any other yet would own everything; it waits for them, at most until
        `settle` has passed.
        """
        owner = None if self._is_waiting else self.owner(key)
        return owner is not None and owner.name == self._agent.name

    def on_change(self, function: Callable[[], object]) -> None:
        """Call a function whenever owners may have changed, and once after the plugin's start.

        It is called like a hook, at the same time as other hooks, but not again before it has
        ended.
        """
        self._functions.append(function)
        self._plan(0)

    async def release(self) -> None:
        """Give up everything, because this node is leaving; for the hook `leaving`.

        Returns when the functions passed to `on_change` have ended.
        """
        self._is_released = True
        self._settled_until = -math.inf
        await self._reports.run(lambda: Deferred.fromCoroutine(self._report()))

    def close(self) -> None:
        """Call no function any more, for a plugin that goes on without these owners."""
        self._unfollow()
        self._candidates.close()
        self._cancel()
        self._functions = []

    # The members.

    @property
    def _is_waiting(self) -> bool:
        return self._agent.awaits_others and self._agent.uptime < self._settle

    def _happened(self, event: Event) -> None:
        if not isinstance(event, MemberEvent) or event.kind is MemberEventKind.UPDATE:
            return
        now = self._agent.reactor.seconds()
        for member in event.members:
            if event.kind is MemberEventKind.JOIN:
                if self._is_alone and member.name != self._agent.name:
                    self._is_alone, self._met_at = False, now
                if now >= self._met_at + MEETING:
                    self._joined[member.name] = now
            else:
                self._joined.pop(member.name, None)
            if member.name in self._hashes or self._met_at == now:
                self._outdated()

    def _catch_up(self) -> None:
        """Take over the changes of candidates; other tags than those about ownership are none."""
        for name, (before, member) in self._candidates.changes().items():
            old = self._tagged.pop(name, None)
            if member is None:
                del self._hashes[name]
            elif before is None:
                self._hashes[name] = _hash(name)
            if member and (tags := frozenset(t for t in member.tags if t.startswith(CLAIM))):
                self._tagged[name] = tags
            if before is None or member is None or old != self._tagged.get(name):
                self._outdated()

    def _outdated(self) -> None:
        self._settled_until = -math.inf
        if self._functions or self._keys:
            self._plan(BURST)

    def _with_tag(self, tag: str) -> set[str]:
        return {name for name, tags in self._tagged.items() if tag in tags}

    def _rank(self, key: str | bytes) -> Callable[[str], tuple[float, int]]:
        """Return the order of the candidates for a key; all releases must agree on it."""
        number, hashes, places = _hash(key), self._hashes, self._preferred
        return lambda name: (places.get(name, -math.inf), (hashes[name] ^ number) * _MIX % 2**64)

    def _look(self) -> frozenset[str]:
        """Return the candidates that may own something now."""
        agent, now = self._agent, self._agent.reactor.seconds()
        self._catch_up()
        if now < self._settled_until:
            return self._settled
        there_since = {name: at for name, at in self._joined.items() if now < at + self._settle}
        self._joined = there_since
        me = agent.name
        # Without a quorum, a node owns its part as soon as it is there: two owners are better than
        # none. With one, it waits until the others rely on it: none is better than two.
        if self._quorum and agent.uptime < self._settle:
            there_since = {**there_since, me: now - agent.uptime}
        else:
            there_since = {name: at for name, at in there_since.items() if name != me}
        settled = frozenset(self._hashes).difference(there_since, [me] * self._is_released)
        self._settled = settled if len(settled) >= self._quorum else frozenset()
        self._settled_until = min(there_since.values(), default=math.inf) + self._settle
        return self._settled

    # Reports of changes.

    def _plan(self, delay: float) -> None:
        """Report changes after `delay` seconds, unless that is due earlier."""
        due = self._agent.reactor.seconds() + delay
        if due < self._due:
            self._cancel()
            self._due = due
            self._cancel = self._agent.later(delay, self._owners_changed)

    async def _owners_changed(self) -> None:
        self._due = math.inf
        if not self._reports.waiting:  # a report that waits already will include this change
            await self._reports.run(lambda: Deferred.fromCoroutine(self._report()))

    async def _report(self) -> None:
        settled = self._look()
        if self._settled_until < math.inf:
            self._plan(max(0.0, self._settled_until - self._agent.reactor.seconds()))
        if is_waiting := self._is_waiting:
            self._plan(self._settle - self._agent.uptime + BURST)
        # With a quorum, members that this node has just met are never relied on: they may not rely
        # on this one either.
        self._is_alone = is_waiting and not self._quorum
        claims = {
            name: tags for name, tags in self._tagged.items() if self._sticky and name in settled
        }
        if self._keys:
            self._agent.later(0, self._update_claims)
        seen = settled, claims, is_waiting
        if seen == self._seen:
            return
        self._seen = seen
        for function in self._functions:
            result = function()
            if isinstance(result, Awaitable):
                await result

    # Claims.

    def _claimants(self, key: str, able: frozenset[str]) -> frozenset[str]:
        """Return the members with a claim to something."""
        if key not in self._keys and len(self._keys) < CLAIMS_MAX:
            self._keys[key] = None
            self._plan(0)
        claimants = able & self._with_tag(CLAIM + key)
        me = self._agent.name
        if self._agent.uptime < self._settle and len(claimants) > 1:
            claimants -= {me}  # its claim comes from the tags file, from before its restart
        return claimants

    async def _update_claims(self) -> None:
        """Set the tags of the keys that this node owns, and delete those of all others."""
        tags = self._agent.tags
        mine = {CLAIM + key for key in self._keys if self.mine(key)} - self._refused
        new = {tag: "1" for tag in mine if tag not in tags}
        old = [
            tag for tag in (CLAIM + key for key in self._keys) if tag in tags and tag not in mine
        ]
        if not new and not old:
            return
        try:
            await self._agent.update_tags(new, delete=old)
        except CommandError as error:
            self._refused |= new.keys()
            names = ", ".join(new)
            self._agent.logger.error(
                "The tags %s cannot be set, so owners may change: %s", names, error
            )
            self._agent.failed(f"the tags {names} cannot be set: {error}")


def quorum_size(quorum: int | str) -> int:
    """Return the number that `3` or `"majority of 5"` means. Raises ValueError."""
    if isinstance(quorum, int):
        if quorum >= 0:
            return quorum
    elif (found := re.fullmatch(r"majority of ([1-9][0-9]{0,5})", quorum)) is not None:
        return int(found[1]) // 2 + 1
    raise ValueError(f"quorum is {quorum!r}, expected a number, or a string like 'majority of 5'")


def _hash(key: str | bytes) -> int:
    data = key if isinstance(key, bytes) else key.encode("utf-8", "surrogateescape")
    return int.from_bytes(sha256(data).digest()[:8])


def _string(key: str | bytes) -> str:
    return key if isinstance(key, str) else key.decode("utf-8", "surrogateescape")

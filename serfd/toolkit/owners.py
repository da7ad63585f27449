"""`Owners`: the members agree on an owner for each thing.

Each member sorts all members in an order that depends on the thing, and the first one owns it
(rendezvous hashing: Thaler and Ravishankar, 1998). Things are spread evenly that way, and when a
member leaves, only its things move, to different members. Members that see the same cluster come
to the same result; while they see different ones, a `Lease` lets only one of them act.
"""

import math
import re
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from hashlib import sha256
from heapq import nlargest

from twisted.internet.defer import DeferredLock

from serfd.agent.selection import Selection
from serfd.errors import CommandError, NotStored
from serfd.events import Event, Member, MemberEvent, MemberEventKind, Status, Trust
from serfd.host.plugin_agent import PluginAgent
from serfd.toolkit.lease import Lease
from serfd.toolkit.lease_state import MARGIN, Terms

CLAIM = "own-"
"""With `sticky`, the tag of a claim is this and the key."""
UNFIT = "unfit-"
"""A member that cannot serve a thing now has a tag of this and the key."""
LEASES_MAX = 64
"""The most keys for which `mine` takes a lease by itself."""
VOTERS = 5
"""The first so many candidates for a key vote on it; more if the quorum is a majority of more."""
TERM, TERM_MIN, TERM_MAX = 4.0, 0.5, 3600.0
"""Seconds for which a lease holds."""
ALLOWANCE = 3.0
"""Seconds in which a holder that has lost its lease must have stopped."""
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
        lease: float = TERM,
        allowance: float = ALLOWANCE,
    ) -> None:
        """Create it in the plugin's `__init__` or `start`. Raises ValueError for invalid arguments.

        Args:
            agent: the plugin's agent.
            tags: only members with matching tags own anything; the same patterns as in `members`.
            settle: seconds for which a member must have been there before others rely on it.
            quorum: a node that sees fewer such members owns nothing: a number, or
                `"majority of 5"`; 0: each side of a partition has its own owners.
            prefer: the names of members that own everything while they are there, best one first.
            sticky: things do not move back to a member that returns. Their owner has a tag for
                each, `own-KEY`.
            lease: seconds after which a holder lets go if no quorum has answered it.
            allowance: seconds that the others then wait for it to stop.
        """
        selection = Selection(statuses=[Status.ALIVE], tags=tags)
        if settle < 0:
            raise ValueError(f"settle is {settle:g}, expected 0 or more seconds")
        check_lease(lease, allowance)
        self._agent = agent
        self._term, self._allowance = lease, allowance
        self._scope = ascii((sorted(tags.items()), list(prefer)))
        """Keeps apart the keys of two `Owners` in one plugin."""
        self._leases: dict[str, Lease] = {}
        self._own_leases: list[Lease] = []
        """The leases that `mine` took, whose work the functions of `on_change` do."""
        self._last_owner: dict[str, str] = {}
        self._recorded: dict[str, str] = {}
        """For each leased key, the last owner other than this node."""
        self._is_fit: dict[str, bool] = {}
        self._is_stopped = False
        self._settle = settle
        self._quorum = quorum_size(quorum)
        self._preferred = {name: -place for place, name in enumerate(prefer)}
        self._sticky = sticky
        self._everybody = int(quorum.split()[-1]) if isinstance(quorum, str) else 2 * quorum - 1
        """The number of candidates of which the quorum is a majority."""
        self._candidates_max = 2 * self._quorum - 1 if isinstance(quorum, str) else math.inf
        """With more candidates, the quorum is not the majority that it is meant to be."""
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
        self._ends = [agent.on_trust_change(lambda _: self._outdated()), agent.at_stop(self._stop)]

    def owner(self, key: str | bytes, *, besides: Collection[str] = ()) -> Member | None:
        """Return the member that owns something; None if this node sees no quorum.

        `besides`: the names of members that cannot own it.
        """
        able = self._look().difference(besides)
        able = able - self._with_tag(UNFIT + _string(key)) or able
        if self._sticky:
            able = self._claimants(_string(key), able) or able
        return self._candidates.by_name[max(able, key=self._rank(key))] if able else None

    def mine(self, key: str | bytes) -> bool:
        """Whether this node owns something.

        A node that is still joining owns nothing. With a quorum, a key that a function of
        `on_change` asks for is owned only under a lease.
        """
        name = _string(key)
        is_new = name not in self._leases and len(self._leases) < LEASES_MAX
        if is_new and self._quorum and self._reports.locked and not self._is_stopped:
            changed = partial(self._own_lease_changed, name)
            lease = self._add_lease(name, self._scope, changed, self._agent.hook_timeout)
            self._own_leases.append(lease)
        if name in self._leases:
            return self._leases[name].is_held and self._is_elected(key)
        return self._is_elected(key) and (self._quorum < 2 or bool(self._agent.trust))

    def lease(self, key: str, changed: Callable[[], object], *, start_max: float = 0.0) -> Lease:
        """Own a key only under a lease; `changed()` is called when its `is_held` has changed.

        `start_max`: the seconds that starting the thing may take.
        """
        return self._add_lease(key, "", changed, start_max)

    def set_fit(self, key: str, *, is_fit: bool) -> None:
        """Announce whether this node can serve a key; if not, it owns it only if nobody can."""
        if self._is_fit.get(key) is not is_fit:
            self._is_fit[key] = is_fit
            self._plan(0)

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
        self._update_leases()
        await self._reports.run(lambda: self._agent.as_task(self._report()))

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called, or the plugin is stopping."""
        return self._is_stopped

    def close(self) -> None:
        """Call no function any more, for a plugin that goes on without these owners."""
        for end in (self._unfollow, *self._ends, self._candidates.close):
            end()
        self._cancel()
        self._functions = []
        self._end_own_leases()

    # Leases.

    def _add_lease(
        self, key: str, scope: str, changed: Callable[[], object], start_max: float
    ) -> Lease:
        memory = MARGIN * self._term + self._allowance
        terms = Terms(self._quorum, self._term, self._allowance, start_max, memory, self._everybody)

        def report() -> None:
            self._plan(0)
            changed()

        self._leases[key] = Lease(self._agent, key, scope, terms, report)
        self._plan(0)
        return self._leases[key]

    def _update_leases(self) -> None:
        me = self._agent.name
        for key, lease in list(self._leases.items()):
            if self._is_stopped:
                lease.give_back()
                continue
            owner = self.owner(key)
            self._record(key, "" if owner is None else owner.name)
            if owner is not None and owner.name != me:
                self._last_owner[key] = owner.name
            # The survivor of two members is isolated, and without a quorum it must take over.
            may_begin = self._agent.trust in (Trust.TRUSTED, Trust.ISOLATED)
            is_wanted = self._is_elected(key) and (may_begin or lease.is_held)
            lease.want(self._voters(key), is_wanted=is_wanted)

    def _record(self, key: str, owner: str) -> None:
        before = self._recorded.get(key, "")
        if owner != before and not self._agent.awaits_others:
            self._recorded[key] = owner
            text = (
                f"{self._agent.plugin} {key}: elected owner {before or 'none'} → {owner or 'none'}"
            )
            self._agent.record("owner", text, owner or before)

    def _voters(self, key: str) -> list[str]:
        voters = {*nlargest(max(VOTERS, 2 * self._quorum - 1), self._hashes, key=self._rank(key))}
        voters |= {self._agent.name} & self._hashes.keys()
        # An owner that is no candidate any more may be the only one that knows its claim.
        last = self._agent.member(self._last_owner.get(key, ""))
        if self._quorum < 2 and last is not None and last.status is Status.ALIVE:
            voters.add(last.name)
        return sorted(voters)

    def _own_lease_changed(self, key: str) -> None:
        if (lease := self._leases[key]).is_held:
            lease.use(self, is_running=True, is_starting=True)
            self._seen = None

    def _stop(self) -> None:
        self._is_stopped = True
        self._update_leases()
        if self._own_leases:  # the hook `stop` may still call `release`
            self._agent.reactor.callLater(self._agent.hook_timeout, self._end_own_leases)

    def _end_own_leases(self) -> None:
        for lease in self._own_leases:
            lease.use(self, is_running=False)

    # The members.

    def _is_elected(self, key: str | bytes) -> bool:
        owner = None if self._agent.awaits_others else self.owner(key)
        return owner is not None and owner.name == self._agent.name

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
            if member.name in self._hashes or member.name in self._last_owner.values():
                self._outdated()

    def _catch_up(self) -> None:
        """Take over the changes of candidates; other tags than those about ownership are none."""
        for name, (before, member) in self._candidates.changes().items():
            old = self._tagged.pop(name, None)
            if member is None:
                del self._hashes[name]
            elif before is None:
                self._hashes[name] = _hash(name)
            if member and (tags := frozenset(filter(_is_about_owners, member.tags))):
                self._tagged[name] = tags
            if before is None or member is None or old != self._tagged.get(name):
                self._outdated()

    def _outdated(self) -> None:
        self._settled_until = -math.inf
        if self._functions or self._keys or self._leases:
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
        if due < self._due and not self._is_stopped:
            self._cancel()
            self._due = due
            self._cancel = self._agent.later(delay, self._owners_changed)

    async def _owners_changed(self) -> None:
        self._due = math.inf
        self._look()
        if self._settled_until < math.inf:
            self._plan(max(0.0, self._settled_until - self._agent.reactor.seconds()))
        if (size := len(self._hashes)) > self._candidates_max:
            self._candidates_max = math.inf
            self._agent.logger.warning(
                "quorum: %d is no majority of %d candidates, so a partition can have two owners",
                self._quorum, size,
            )  # fmt: skip
        self._update_leases()
        if not self._reports.waiting:  # a report that waits already will include this change
            await self._reports.run(lambda: self._agent.as_task(self._report()))

    async def _report(self) -> None:
        settled, is_waiting = self._look(), self._agent.awaits_others
        # With a quorum, members that this node has just met are never relied on: they may not rely
        # on this one either.
        self._is_alone = is_waiting and not self._quorum
        if self._keys or self._is_fit:
            self._agent.later(0, self._update_tags)
        tagged = {name: tags for name, tags in self._tagged.items() if name in settled}
        held = {lease for lease in self._leases.values() if lease.is_held}
        seen = settled, tagged, is_waiting, held, self._quorum > 1 and bool(self._agent.trust)
        if seen == self._seen:
            return
        self._seen = seen
        try:
            for function in self._functions:
                result = function()
                if isinstance(result, Awaitable):
                    await result
        finally:
            for lease in self._own_leases:
                # A lease that was granted meanwhile waits for the next report.
                if self._seen is not None:
                    lease.use(self, is_running=lease in held)

    # Tags.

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

    def _keeps_claim(self, key: str) -> bool:
        lease = self._leases.get(key)
        if lease is not None and lease.is_undecided and CLAIM + key in self._agent.tags:
            return self._is_elected(key)
        return self._is_elected(key) and (lease is None or lease.is_held)

    async def _update_tags(self) -> None:
        """Set the tags that are due for this node's keys, and delete the others."""
        tags = self._agent.tags
        due = {CLAIM + key: self._keeps_claim(key) for key in list(self._keys)}
        due |= {UNFIT + key: not (fit or self._is_released) for key, fit in self._is_fit.items()}
        new = {tag: "1" for tag in due if due[tag] and tag not in tags and tag not in self._refused}
        old = [tag for tag in due if tag in tags and not due[tag]]
        if not new and not old:
            return
        try:
            await self._agent.update_tags(new, delete=old)
        except NotStored:
            pass  # the tags are announced, and the tags file reports its own problem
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


def check_lease(lease: float, allowance: float) -> None:
    """Raise ValueError if these seconds are out of range."""
    for name, value, least in (("lease", lease, TERM_MIN), ("allowance", allowance, 0)):
        if not least <= value <= TERM_MAX:
            raise ValueError(f"{name} is {value:g} s, expected {least:g} to {TERM_MAX:g} seconds")


def _is_about_owners(tag: str) -> bool:
    return tag.startswith((CLAIM, UNFIT))


def _hash(key: str | bytes) -> int:
    data = key if isinstance(key, bytes) else key.encode("utf-8", "surrogateescape")
    return int.from_bytes(sha256(data).digest()[:8])


def _string(key: str | bytes) -> str:
    return key if isinstance(key, str) else key.decode("utf-8", "surrogateescape")

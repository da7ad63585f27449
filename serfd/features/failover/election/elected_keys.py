"""`ElectedKeys`: keeps the daemon informed about keys without a lease, which membership assigns.

Without a lease, each member computes a key's owner from the member list. The daemon needs these
keys for `serfctl owner` and for drains.

Say n1 owns a key without a lease, and is drained. It sets the tag `unfit-KEY`, so all members elect
n2 instead. No votes could tell them that n1 wants to give the key up. If the tag has no room, or
there is no other candidate, n1 reports why it keeps the key.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import InitVar, dataclass
from typing import NamedTuple

from serfd.events import UNFIT
from serfd.features.failover.election.rendezvous import hash_of
from serfd.features.failover.election.rules import ElectionRules
from serfd.features.failover.election.voter_index import DRAINED
from serfd.features.failover.operations.reports import HELD, RELEASED, ResourceReport
from serfd.features.failover.operations.resources import Order
from serfd.plugin_host.api.plugin_agent import PluginAgent

TAGS_SPARED = 64
"""Bytes of this node's tags that the tags `unfit-KEY` leave for other uses, where they can."""

_WHY_UNMOVABLE = "it has no lease, because its `Owners` have no quorum"


class _Key(NamedTuple):
    """What is known about one key."""

    session: int
    """The random number under which the key is reported to the daemon."""
    unfollow: Callable[[], None]
    """Withdraws the report, and ends the daemon's calls of `_apply_order` for this key."""
    owner: str
    since: float | None
    """When `owner` got the key, on the reactor's clock; None if this node did not see that."""


@dataclass(eq=False, repr=False)
class ElectedKeys:
    """Reports the keys of one `Owners`, which no operator can move, and follows drains."""

    _agent: PluginAgent
    rules: InitVar[ElectionRules]
    _changed: Callable[[], None]
    _has_newcomer: Callable[[], bool]

    def __post_init__(self, rules: ElectionRules) -> None:
        """`changed` is called when a drain has begun or ended. A drain waits for newcomers."""
        # Reports carry this in place of a lease's key. It tells apart two resources with the same
        # name whose `Owners` have different `tags` or `prefer`.
        self._scope = hash_of(rules.scope).to_bytes(8)
        self._keys: dict[str, _Key] = {}
        self._is_drained = False
        self._minds_maintenance = rules.minds_maintenance

    def update(self, owners: Mapping[str, str] | None = None) -> None:
        """Report these keys with their owners, and withdraw others; None repeats the last ones."""
        agent = self._agent
        if owners is None:
            owners = {name: key.owner for name, key in self._keys.items()}
        for name in self._keys.keys() - owners.keys():
            self._keys.pop(name).unfollow()
        for name, owner in owners.items():
            if (key := self._keys.get(name)) is None:
                session = agent.random.getrandbits(48)
                key = _Key(session, agent.resources.follow(session, self._apply_order), "", None)
                if agent.resources.is_drained:
                    self._apply_order(Order(is_drained=True))
            if owner != key.owner:
                # Another member that already owns a key when it is first listed may have done so
                # for long, so the time is unknown.
                is_seen = name in self._keys or owner == agent.name
                key = key._replace(owner=owner, since=agent.reactor.seconds() if is_seen else None)
            self._keys[name] = key
        tags = self.unfit_tags()
        for name, key in self._keys.items():
            is_mine = key.owner == agent.name
            report = ResourceReport(
                agent.plugin,
                name,
                self._scope,
                HELD if is_mine else RELEASED,
                key.owner,
                key.since,
                why_unmovable=_WHY_UNMOVABLE,
                minds_maintenance=self._minds_maintenance,
                kept_because=self._why_kept(name, tags) if is_mine and self._is_drained else "",
            )
            agent.resources.report(key.session, report)

    @property
    def names(self) -> Iterable[str]:
        """The keys."""
        return self._keys.keys()

    def unfit_tags(self, *, is_booting: bool = False) -> dict[str, str]:
        """Return the tags of a drained or booting node, as far as there is room; own keys first."""
        agent = self._agent
        tags: dict[str, str] = {}
        names = sorted(self._keys, key=lambda name: self._keys[name].owner != agent.name)
        for tag in (UNFIT + name for name in names if self._is_drained or is_booting):
            if tag in agent.tags or agent.tags_room({**tags, tag: DRAINED}) >= TAGS_SPARED:
                tags[tag] = DRAINED
        return tags

    def _apply_order(self, order: Order) -> None:
        """Note what the operator wants. Only a drain matters, since a move needs a lease."""
        if order.is_drained is not self._is_drained:
            self._is_drained = order.is_drained
            self._changed()

    def _why_kept(self, name: str, tags: Mapping[str, str]) -> str:
        """Return why this drained node keeps a key; empty while it may still be taken over."""
        if UNFIT + name not in tags:
            return f"its tags have no room for {UNFIT}{name}"
        # With the tag set, any fit candidate that has settled would have been elected instead.
        is_settled = UNFIT + name in self._agent.tags and not self._has_newcomer()
        return "it has no other candidate" if is_settled else ""

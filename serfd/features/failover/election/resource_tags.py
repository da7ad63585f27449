"""`ResourceTags`: sets this node's tags `own-KEY` and `unfit-KEY`, as far as there is room.

A member's tags are limited to 512 bytes.

Say n1 comes first for a key without a lease, but cannot serve it. n1 sets `unfit-KEY`, so all
members elect n2. Without the tag, they would go on electing n1. With `sticky`, n2 then sets
`own-KEY`, so that the key does not move back when n1 has recovered.

A node also sets `unfit-KEY` while it is booting, and while it is drained unless a lease's votes
suffice. The value is then `DRAINED` instead of "1". Elections read only a tag's name; the value
tells this node which tags to delete afterwards.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass

from serfd.base.errors import CommandError
from serfd.base.problems import NodeProblem, ProblemSlot
from serfd.events import STICKY, UNFIT
from serfd.features.failover.election.elected_keys import TAGS_SPARED, ElectedKeys
from serfd.features.failover.election.voter_index import DRAINED
from serfd.features.failover.leases.lease import Lease
from serfd.plugin_host.api.plugin_agent import PluginAgent

STICKY_MAX = 32
"""The most keys that one `Owners` keeps with their owner under `sticky`. Each needs a tag, and a
node's tags have room for about that many."""


@dataclass(eq=False, repr=False)
class ResourceTags:
    """Keeps the tags of one `Owners` up to date, and knows which of them are missing.

    A lease works without its tags, because its votes say the same. A key without a lease has only
    the tags, so the operator is told if one of those is missing.

    `changed` is called when a key's fitness, `sticky_keys` or `missing` has changed.

    `leases` and `elected` are the keys with and without a lease; `Owners` keeps adding to them.
    """

    _agent: PluginAgent
    _leases: Mapping[str, Lease]
    _elected: ElectedKeys
    _changed: Callable[[], None]

    def __post_init__(self) -> None:
        # The order of the keys in each table decides which tags get the remaining room.
        self._is_fit: dict[str, bool] = {}
        self.sticky_keys: dict[str, None] = {}
        """With `sticky`, the keys that the plugin has asked about so far; otherwise empty."""
        self._wanted: Mapping[str, str] = {}
        self.missing: frozenset[str] = frozenset()
        """The tags that this node should have, and has no room for."""
        self._problem = ProblemSlot(self._agent.report_problem)

    @property
    def is_incomplete(self) -> bool:
        """Whether this node lacks a tag that it should have, perhaps one that was displaced."""
        return any(tag not in self._agent.tags for tag in self._wanted)

    def is_fit(self, key: str) -> bool:
        """Whether this node can serve `key`; true unless `set_fit` has said otherwise."""
        return self._is_fit.get(key, True)

    def set_fit(self, key: str, *, is_fit: bool) -> None:
        """Record whether this node can serve `key`; if not, it needs the tag `unfit-KEY`."""
        if self._is_fit.get(key) is not is_fit:
            self._is_fit[key] = is_fit
            self._changed()

    def add_sticky(self, key: str) -> None:
        """Maintain the tag `own-KEY` for this key too, up to `STICKY_MAX` keys."""
        if key not in self.sticky_keys and len(self.sticky_keys) < STICKY_MAX:
            self.sticky_keys[key] = None
            self._changed()

    def first_tags(self, besides: Mapping[str, str]) -> dict[str, str]:
        """Return `unfit-KEY` for each unfit key, to be set before this node first gossips.

        The result is empty unless all of them and the tags `besides` leave `TAGS_SPARED` bytes.
        """
        tags = {UNFIT + key: "1" for key, is_fit in self._is_fit.items() if not is_fit}
        return tags if self._agent.tags_room({**besides, **tags}) >= TAGS_SPARED else {}

    def may_need_update(self, *, is_booting: bool) -> bool:
        """Whether there is any tag that `update` might set or delete."""
        has_tags = self.sticky_keys or self._is_fit or self._drain_tags(is_booting=is_booting)
        return bool(has_tags) or self.is_incomplete

    async def update(
        self, sticks: Callable[[str], bool], *, is_released: bool, is_booting: bool
    ) -> None:
        """Set the tags `own-KEY` and `unfit-KEY` that this node needs, and delete the others.

        Args:
            sticks: tells whether this node should have the tag `own-KEY` for a key.
            is_released: whether this node has given up all its keys.
            is_booting: whether it is unfit for all keys until its checks pass after a shutdown.
        """
        is_needed = {STICKY + key: sticks(key) for key in list(self.sticky_keys)}
        is_needed |= {
            UNFIT + key: not (is_fit or is_released) for key, is_fit in self._is_fit.items()
        }
        drain = self._drain_tags(is_booting=is_booting)
        # If `set_fit` needs a tag too, that decides: the end of a drain must not delete it.
        drain = {tag: is_due for tag, is_due in drain.items() if not is_needed.get(tag)}
        is_needed |= drain
        wanted = {tag: DRAINED if tag in drain else "1" for tag in is_needed if is_needed[tag]}
        await self._apply(wanted, unwanted=[tag for tag in is_needed if not is_needed[tag]])

    def close(self) -> None:
        """End the problem about missing tags, and want none of them any more."""
        self._wanted = {}
        self._problem.set(None)

    def _drain_tags(self, *, is_booting: bool) -> dict[str, bool]:
        """Return whether this node needs each `unfit-KEY` tag because it is drained or booting.

        Tags that are neither needed nor set are left out.
        """
        tags = self._agent.tags
        # A lease tells of a drain in its votes. A booting node's tag may take the last room.
        due = {UNFIT + key: is_booting for key in self._leases}
        # A key without a lease has only the tag, and gets it if that leaves `TAGS_SPARED` bytes.
        with_room = self._elected.unfit_tags(is_booting=is_booting)
        due |= {UNFIT + key: UNFIT + key in with_room for key in self._elected.names}
        # A lease without a majority wants the tag if a candidate does not answer, and so may not
        # hear its votes. One silent member can cause that for all leases at once, so these tags
        # must leave `TAGS_SPARED` bytes. One that is set already stays.
        for tag in (UNFIT + key for key, lease in self._leases.items() if lease.wants_unfit_tag):
            new = {name: DRAINED for name in due if (due[name] or name == tag) and name not in tags}
            due[tag] |= tag in tags or self._agent.tags_room(new) >= TAGS_SPARED
        # False makes the caller delete a tag, so it is returned only for the value DRAINED. A "1"
        # comes from `set_fit`, perhaps that of another plugin with the same key.
        return {tag: is_due for tag, is_due in due.items() if is_due or tags.get(tag) == DRAINED}

    async def _apply(self, wanted: Mapping[str, str], *, unwanted: Collection[str]) -> None:
        """Delete the `unwanted` tags, and set, in order, each `wanted` one that has room."""
        leased = [prefix + key for key in self._leases for prefix in (STICKY, UNFIT)]
        agent = self._agent
        self._wanted = wanted
        tags = agent.tags
        old = [tag for tag in unwanted if tag in tags]
        new = dict[str, str]()
        for tag, value in wanted.items():
            # A lease's votes can replace its `unfit-KEY`, so that tag leaves room for the one which
            # shows that this node has problems. For a DRAINED tag, `_drain_tags` has already
            # decided whether it must leave room.
            is_dispensable = tag in leased and tag.startswith(UNFIT) and value != DRAINED
            spared = TAGS_SPARED if is_dispensable else 0
            if tag not in tags and agent.tags_room({**new, tag: value}, delete=old) >= spared:
                new[tag] = value
        missing = frozenset(wanted.keys() - tags.keys() - new.keys())
        if missing != self.missing:
            self.missing = missing
            self._changed()
        # Only a key without a lease depends on its tags, so only that is worth a problem.
        self._report(sorted(missing.difference(leased)))
        if new or old:
            # The tags file reports its own problem. If other tags have just taken the room, their
            # change brings the next attempt.
            with suppress(CommandError):
                # The others should hear of the change at once, even if the disk is slow or full.
                await agent.update_tags(new, delete=old, store_first=False)

    def _report(self, missing: Collection[str]) -> None:
        """List the `missing` tags as a problem, or end that problem if there are none."""
        if not missing:
            self._problem.set(None)
            return
        agent = self._agent
        cause = (
            f"tags {', '.join(missing)} cannot be set, so owners may change: "
            "Encoded length of tags exceeds the limit"
        )
        if self._problem.current is None:
            agent.logger.error("The %s", cause)
            agent.failed(f"the {cause}")
        remedy = "shorten this member's other tags, or give the plugin's `Owners` a quorum"
        self._problem.set(
            NodeProblem("tags", f"{agent.plugin}: the {cause}", remedy, subject=agent.plugin)
        )

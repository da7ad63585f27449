"""`ResourceTags`: sets this node's tags `own-KEY` and `unfit-KEY`, as far as there is room."""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress

from serfd.errors import CommandError
from serfd.host.api.plugin_agent import PluginAgent
from serfd.ownership.elected_keys import TAGS_SPARED
from serfd.ownership.voter_index import DRAINED, UNFIT
from serfd.problems import NodeProblem, ProblemSlot


class ResourceTags:
    """Keeps the tags of one `Owners` up to date, and knows which of them are missing.

    A lease works without its tags, because its votes say the same. A key without a lease has only
    the tags, so the operator is told if one of those is missing.
    """

    def __init__(self, agent: PluginAgent, changed: Callable[[], None]) -> None:
        """`changed` is called when `missing` has changed."""
        self._agent, self._changed = agent, changed
        self._wanted: Mapping[str, str] = {}
        self.missing: frozenset[str] = frozenset()
        """The tags that this node should have, and has no room for."""
        self._problem = ProblemSlot(agent.report_problem)

    @property
    def is_incomplete(self) -> bool:
        """Whether this node lacks a tag that it should have, perhaps one that was displaced."""
        return any(tag not in self._agent.tags for tag in self._wanted)

    async def update(
        self, wanted: Mapping[str, str], *, unwanted: Collection[str], leased: Collection[str]
    ) -> None:
        """Delete the `unwanted` tags, and set as many `wanted` ones as fit, in their order.

        `leased` are the tags whose keys have a lease.
        """
        agent, self._wanted = self._agent, wanted
        tags = agent.tags
        old, new = [tag for tag in unwanted if tag in tags], dict[str, str]()
        for tag, value in wanted.items():
            # Votes stand in for these, but nothing does for the sign that this node has problems.
            is_dispensable = tag in leased and tag.startswith(UNFIT) and value != DRAINED
            spared = TAGS_SPARED if is_dispensable else 0
            if tag not in tags and agent.tags_room({**new, tag: value}, delete=old) >= spared:
                new[tag] = value
        missing = frozenset(wanted.keys() - tags.keys() - new.keys())
        if missing != self.missing:
            self.missing = missing
            self._changed()
        self._report(sorted(missing.difference(leased)))
        if new or old:
            # The tags file reports its own problem. If other tags have just taken the room, their
            # change brings the next attempt.
            with suppress(CommandError):
                await agent.update_tags(new, delete=old, store_first=False)

    def close(self) -> None:
        """End the problem about missing tags, and want none of them any more."""
        self._wanted = {}
        self._problem.set(None)

    def _report(self, missing: Collection[str]) -> None:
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

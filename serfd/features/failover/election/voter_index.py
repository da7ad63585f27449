"""`VoterIndex`: the members that may vote on the keys of one `Owners`, grouped by their state."""

from collections.abc import Callable

from serfd.agent.view.selection import Selection
from serfd.events import STICKY, UNFIT, Member, Status, health_in
from serfd.features.failover.election.rendezvous import hash_of
from serfd.features.failover.election.rules import HEALTH, ElectionRules
from serfd.plugin_host.api.plugin_agent import PluginAgent

DRAINED = "drained"
"""The value of a tag `unfit-KEY` that a member sets because it is drained or booting."""
AILING = ("critical", "maint")
"""The values of the tag `health` on a member that does not serve."""

_VOTING = (Status.ALIVE, Status.LEAVING, Status.FAILED)
"""The statuses in which a member may vote."""


class VoterIndex:
    """Follows the member list. Call `catch_up` before reading the groups, and never change them.

    The groups are updated in place: a `VoterView` shares `unwell` and `failed`, so that a lease
    sees a change before it gets its next view.
    """

    def __init__(
        self, agent: PluginAgent, rules: ElectionRules, changed: Callable[[], None]
    ) -> None:
        """`changed` is called for each member that has changed in a way that concerns ownership."""
        self._rules = rules
        self._changed = changed
        self._runs_serf = agent._agent.runs_serf
        other_tags = {tag: pattern for tag, pattern in rules.tags.items() if tag != HEALTH}
        self._matches_but_health = Selection(statuses=_VOTING, tags=other_tags)
        self._matches_witness = Selection(statuses=_VOTING)
        self.witnesses: dict[str, Status] = {}
        """The witnesses that are members. They are in none of the other groups."""
        self.hashes: dict[str, int] = {}
        """All other members that may vote, each with the hash of its name."""
        self.candidates: set[str] = set()
        """The members that are alive and match all tags."""
        self.unwell: set[str] = set()
        """The members that match all tags except `health`."""
        self.failed: set[str] = set()
        self.in_maintenance: set[str] = set()
        self.tagged: dict[str, frozenset[str]] = {}
        """The candidates that have tags about ownership, with the names of those tags."""
        self._health: dict[str, str] = {}
        """The health of each ailing member. A change affects what a holder reports."""
        # With `trusted=False`, changes also arrive while this node does not trust its member list.
        self.watch = agent.watch(self._may_vote, lambda _: self.catch_up(), trusted=False)
        """Follows the members that may vote, until it is closed."""

    def catch_up(self) -> None:
        """Apply the changes of members since the last call."""
        for name, (_, member) in self.watch.changes().items():
            before = self._facts(name)
            for table in self.hashes, self.tagged, self.witnesses, self._health:
                table.pop(name, None)
            for group in self.candidates, self.unwell, self.failed, self.in_maintenance:
                group.discard(name)
            if member is not None:
                self._add(member)
            if self._facts(name) != before:
                self._changed()

    def candidate(self, name: str) -> Member | None:
        """Return the member of this name if it is a candidate."""
        self.catch_up()
        return self.watch.by_name[name] if name in self.candidates else None

    def with_tag(self, tag: str) -> set[str]:
        """Return the candidates that have a tag `own-KEY` or `unfit-KEY`."""
        return {name for name, tags in self.tagged.items() if tag in tags}

    def _may_vote(self, member: Member) -> bool:
        if member.name in self._rules.witnesses:
            return self._matches_witness(member)
        has_tags = self._rules.has_tags
        # A member with the wrong `health` still votes, so that failed checks and maintenance do not
        # cost the quorum. One without that tag votes only if it matches `tags` all the same.
        matches = self._matches_but_health(member) and (HEALTH in member.tags or has_tags(member))
        # Serf's agents would be elected, or take the voters' places, and then do nothing.
        return matches and not self._runs_serf(member.name)

    def _facts(self, name: str) -> object:
        """Return what the index knows about a member, to compare before and after a change."""
        groups = [
            name in group for group in (self.hashes, self.candidates, self.unwell, self.failed)
        ]
        return groups, self._health.get(name), self.tagged.get(name), self.witnesses.get(name)

    def _add(self, member: Member) -> None:
        name = member.name
        if name in self._rules.witnesses:
            self.witnesses[name] = member.status
            return
        self.hashes[name] = hash_of(name)
        health = health_in(member.tags)
        if health in AILING:
            self._health[name] = health
        if health == "maint":
            self.in_maintenance.add(name)
        if member.status is Status.FAILED:
            self.failed.add(name)
        # `_may_vote` has checked the other tags, so only `health` can be the mismatch. A leaving or
        # failed member that matches is neither unwell nor a candidate.
        if not self._rules.has_tags(member):
            self.unwell.add(name)
        elif member.status is Status.ALIVE:
            self.candidates.add(name)
            if tags := frozenset(tag for tag in member.tags if tag.startswith((STICKY, UNFIT))):
                self.tagged[name] = tags

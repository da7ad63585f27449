"""`Remembered`: the failed members that the member list lacks since a restart of serfd.

A restarted node does not list the members that had failed before, but serfd remembers them
elsewhere. `FileMembers` adds them to a generated file whose `statuses` include `failed`.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from serfd.events import Member
from serfd.plugin_host.api.plugin_agent import PluginAgent


@dataclass(eq=False, repr=False)
class Remembered:
    """Completes a list that has failed members, so that a restart does not drop a dead host.

    A member that has just returned may still be here for a moment, so the member list comes first.
    """

    _agent: PluginAgent
    _changed: Callable[[], object]

    def __post_init__(self) -> None:
        """`changed` is called soon after each change, until `close` or the plugin's stop."""
        self._by_name: Mapping[str, Member] | None = None
        self.close = self._agent._while_running(
            lambda: self._agent._agent.outages.follow_remembered(self._outdate)
        )

    @property
    def by_name(self) -> Mapping[str, Member]:
        """The members, all with the status failed. Each change replaces the mapping."""
        if self._by_name is None:
            self._by_name = {
                member.name: member for member in self._agent._agent.outages.remembered()
            }
        return self._by_name

    def added_to(
        self, listed: Sequence[Member], selection: Callable[[Member], object]
    ) -> Sequence[Member]:
        """Return `listed`, which is sorted by name, with the remembered members of a selection."""
        found = filter(selection, self.by_name.values())
        more = [member for member in found if self._agent.member(member.name) is None]
        if not more:
            return listed
        by_name = {member.name: member for member in (*more, *listed)}
        return [by_name[name] for name in sorted(by_name)]

    def _outdate(self) -> None:
        self._by_name = None
        self._changed()

"""`MissedReaps`: finds the members for which a plugin is owed a `member_reap` that will not come.

n3 fails, and the plugin on n1 hears of that. Then n1 restarts. Its list of members begins anew, so
n3 is never reaped from it, and an inventory would keep n3 for ever.
"""

from collections.abc import Callable
from dataclasses import dataclass

from serfd.agent.agent import Agent
from serfd.events import MemberEvent, MemberEventKind
from serfd.plugin_host.resync.record import ResyncRecord


@dataclass(eq=False, repr=False)
class MissedReaps:
    """Makes up the reaps that a plugin has missed.

    A reap is due when this node neither lists nor remembers the member.
    """

    _agent: Agent
    _record: ResyncRecord
    _look_again: Callable[[], None]
    _unfollow: Callable[[], None] | None = None
    may_be_due: bool = False
    """Whether `next_event` may have an event, now or when this node's doubts end."""

    def follow(self, *, has_hook: bool) -> None:
        """Note whether the plugin has `member_reap`."""
        self._record.follow_reaps(has_hook=has_hook)
        if has_hook and self._unfollow is None:
            self._unfollow = self._agent.outages.follow_remembered(self.check_again)
        elif not has_hook:
            self.stop()

    def stop(self) -> None:
        """Stop following the members that this node remembers."""
        if self._unfollow is not None:
            self._unfollow()
            self._unfollow = None

    def check_again(self) -> None:
        """A member may have been forgotten."""
        if self._record.unreaped:
            self.may_be_due = True
            self._look_again()

    def next_event(self) -> MemberEvent | None:
        """Return the reap that the idle plugin needs now, or None."""
        if not self.may_be_due:
            return None
        outages = self._agent.outages
        forgotten = tuple(
            member
            for name, member in self._record.unreaped.items()
            # `member` builds its result, and this runs after each reap for all who are gone.
            if not outages.remembers(name) and self._agent.member(name) is None
        )
        if forgotten and (outages.doubt or outages.holds_events_back):
            return None
        self.may_be_due = False
        return MemberEvent(MemberEventKind.REAP, forgotten) if forgotten else None

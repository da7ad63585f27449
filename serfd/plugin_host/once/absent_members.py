"""`AbsentMembers`: reports the members that stay away after all have lost their power together.

Nobody has seen those fail, so no event says so. The members get `MEETING_TIME` to return. Those
that are still absent then are reported in a made-up `member-failed` event.

The `Coordinator` begins this if this node's last daemon has ended abruptly. But perhaps only this
node has crashed, and the others have handled those failures meanwhile. So it asks a few members
about that. It does so as soon as it has met them, since they too may be gone when `MEETING_TIME` is
over.
"""

from collections.abc import Callable
from dataclasses import dataclass

from serfd.agent.agent import Agent
from serfd.agent.outages.rules import MEETING_TIME
from serfd.events import Member, MemberEvent, MemberEventKind
from serfd.plugin_host.once.ledger import PAUSE
from serfd.plugin_host.once.poller import Poller
from serfd.system.tasks import Tasks
from serfd.system.timer import Timer


@dataclass(eq=False, repr=False)
class AbsentMembers:
    """Reports the members that stay away after a power cut of all.

    It does nothing until `begin` is called.
    """

    _agent: Agent
    _poller: Poller
    _report: Callable[[MemberEvent], None]
    """Takes the failure of the absent members."""
    _has_asked: bool = False

    def __post_init__(self) -> None:
        self._timer = Timer(self._agent.reactor, self._look)
        self._asking = Tasks()
        self._due_at = self._agent.reactor.seconds() + MEETING_TIME
        self._reported_elsewhere: set[str] = set()

    def begin(self) -> None:
        """Report the absent members after `MEETING_TIME`, or when this node can tell after that."""
        self._timer.set(PAUSE)

    def cancel(self) -> bool:
        """Report nobody; return whether some member was still to be reported."""
        was_due = self._timer.is_set and bool(self._absent())
        self._timer.cancel()
        self._asking.cancel()
        return was_due

    def _absent(self) -> tuple[Member, ...]:
        absentees = self._agent.outages.absentees()
        return tuple(member for member in absentees if member.name not in self._reported_elsewhere)

    def _look(self) -> None:
        """Report the absent members if that is due; until then, look again after `PAUSE`."""
        absent = self._absent()
        if not absent:
            return
        event = MemberEvent(MemberEventKind.FAILED, absent)
        can_tell = not self._agent.outages.doubt
        if can_tell and self._agent.reactor.seconds() > self._due_at:
            self._report(event)
            return
        self._timer.set(PAUSE)
        if can_tell and not self._has_asked:
            self._has_asked = True
            _ = self._asking.start(self._ask(event), "Asking about absent members")

    async def _ask(self, event: MemberEvent) -> None:
        poll = await self._poller.check_briefly(event)
        self._reported_elsewhere = {
            item.member.name for item in poll.items if item.member and item.call
        }

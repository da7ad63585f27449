"""`RollCall`: reports the members that stay away after all have lost their power together.

Nobody has seen those fail, so no event says so. This node cannot tell a power cut of all from its
own crash, during which others may have reported a failure. It therefore asks a few members as soon
as it has met them, since they too may be gone when the time to return is over.

The `Gate` of a plugin with `once` begins a roll call if the last daemon has ended abruptly. The
report is a made-up `member-failed` event, which one member then handles like any other.
"""

from collections.abc import Callable

from twisted.internet.defer import Deferred

from serfd.agent.agent import Agent
from serfd.agent.outages.rules import MEETING_TIME
from serfd.events import Member, MemberEvent, MemberEventKind
from serfd.host.once.ledger import PAUSE, Poll
from serfd.host.once.poller import Poller
from serfd.net.timer import Timer


class RollCall:
    """Does nothing until `begin` is called."""

    def __init__(self, agent: Agent, poller: Poller, report: Callable[[MemberEvent], None]) -> None:
        """`report` takes the failure of the absent members."""
        self._agent = agent
        self._poller = poller
        self._report = report
        self._timer = Timer(agent.reactor, self._look)
        self._due_at = agent.reactor.seconds() + MEETING_TIME
        self._has_asked = False
        self._reported: set[str] = set()
        """The absent members whose failures another member has handled."""

    def begin(self) -> None:
        """Report the absent members after `MEETING_TIME`, or when this node can tell after that."""
        self._timer.set(PAUSE)

    def cancel(self) -> bool:
        """Report nobody; return whether some member was still to be reported."""
        was_due = self._timer.is_set and bool(self._absent())
        self._timer.cancel()
        return was_due

    def _absent(self) -> tuple[Member, ...]:
        absentees = self._agent.outages.absentees()
        return tuple(member for member in absentees if member.name not in self._reported)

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
            _ = Deferred.fromCoroutine(self._poller.check_briefly(event)).addCallback(self._asked)

    def _asked(self, poll: Poll) -> None:
        self._reported = {item.member.name for item in poll.items if item.member and item.call}

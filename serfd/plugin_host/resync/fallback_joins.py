"""`FallbackJoins`: puts a member back on a plugin's list although its updates keep failing.

n2 loses its role and gets it back. A hook that reads the role in `before` refuses the second update
for ever, so only a join can put n2 back. But that join must never bring news. If it did, a plugin
that remembers the tags itself would overwrite them, find nothing to do when the update is repeated,
and keep n2 in its old pool. So a fallback has two calls:

1. An update from the member's present state to itself, which has no former tags to refuse.
2. If that has succeeded, a join with the same state, for a hook that skips unchanged members.

Step 2 also follows if step 1 ends in a `REFUSAL`, or every attempt at the real update has. Then no
repeat can succeed, and only the join can make the member known to the plugin. If n2 changes again
before that join, the next real update starts from a state that the plugin has never taken. Its
error says nothing, so the repeat from the older state decides.

A pure class; all times are monotonic seconds.
"""

from collections.abc import Hashable, Iterable, Mapping
from math import inf

from serfd.events import Member, MemberEvent, MemberEventKind
from serfd.plugin_host.resync.call import Call
from serfd.plugin_host.resync.repeats import FailedCalls


class FallbackJoins:
    """Plans the calls that get round an update which keeps failing.

    It has its own pauses, so that it neither delays nor ends the repeats of the failed updates.
    """

    def __init__(self) -> None:
        self._owed: dict[Hashable, Member | None] = {}
        """By name, the members that may need a fallback, each in the state for which step 2 is
        due; None before that."""
        self._refused: set[str] = set()
        """Those of them whose real update and all its repeats have ended in a `REFUSAL`."""
        self._unheld_before: set[str] = set()
        """Those of them whose real update has started from a state that the plugin has refused."""
        self._repeats = FailedCalls()
        self.latest: MemberEvent | None = None
        """What `next_event` has returned last."""

    def __contains__(self, name: str) -> bool:
        return name in self._owed

    def owe(self, name: str, *, is_refused: bool) -> None:
        """Note that a real update of this member has failed."""
        follows_refusal = name in self._refused and name not in self._unheld_before
        self.end(name)
        self._owed[name] = None
        if is_refused:
            self._refused.add(name)
        elif follows_refusal:
            self._unheld_before.add(name)

    def repeat_refused(self, name: str) -> None:
        """Note that a made-up update of this member alone has ended in a `REFUSAL`."""
        if name in self._unheld_before:
            self._refused.add(name)

    def may_succeed(self, names: Iterable[str]) -> None:
        """Note that an update of these members has failed as in an outage, which may pass."""
        self._refused.difference_update(names)

    def doubt(self, name: str) -> None:
        """Note that another call about this member begins, so that step 1 no longer counts."""
        if name in self._owed:
            self._owed[name] = None

    def end(self, name: str) -> None:
        """Note that the plugin has handled a join of this member, or that the member has gone."""
        self._owed.pop(name, None)
        self._refused.discard(name)
        self._unheld_before.discard(name)
        self._repeats.end(name)

    def next_event(self, stuck: Mapping[Hashable, Member], now: float) -> MemberEvent | None:
        """Return the next call for the `stuck` members, which are owed a fallback, by name."""
        # Step 2 is due only if the member is still in the state for which step 1 was made.
        if held := tuple(member for name, member in stuck.items() if self._owed[name] == member):
            self.latest = MemberEvent(MemberEventKind.JOIN, held)
        elif chosen := tuple(self._repeats.next_call(stuck, now)):
            self.latest = MemberEvent(MemberEventKind.UPDATE, chosen, chosen)
        else:
            return None
        return self.latest

    def due_at(self, stuck: Mapping[Hashable, Member]) -> float:
        """Return when to call `next_event` again, after it has returned None."""
        return self._repeats.due_at if stuck else inf

    def ended(self, call: Call, now: float) -> None:
        """Note the outcome of a call. After a failed join, the fallback begins again."""
        members = [member for member in call.event.members if member.name in self._owed]
        # A refusal can be pinned on a member only if the call was about no other.
        is_refused = call.is_refused and len(call.event.members) == 1
        for member in members:
            name = member.name
            if call.event.kind is MemberEventKind.JOIN and not call.failed:
                self.end(name)
            elif call.event.kind is MemberEventKind.UPDATE and name in self._refused:
                # No repeat of the real update can succeed, so step 2 follows whatever the outcome.
                self._owed[name] = member
            else:
                # An outage leads back to step 1. After a success or a refusal, step 2 is due.
                self._owed[name] = None if call.failed and not is_refused else member
        if members and call.failed:
            self._repeats.failed([member.name for member in members], now, call.retry_in)

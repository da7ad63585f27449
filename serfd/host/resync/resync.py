"""`Resync`: follows what one plugin has handled, and makes up the events that it still needs."""

import logging
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from math import inf
from pathlib import Path

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from serfd.agent.agent import Agent
from serfd.agent.mailbox import Mailbox, Pending
from serfd.events import Member, MemberEvent, MemberEventKind, Status
from serfd.host.hook_calls import hook_of
from serfd.host.resync.record import Record
from serfd.host.resync.repeats import Repeats
from serfd.net.timer import Timer

JOIN, LEAVE, FAILED = MemberEventKind.JOIN, MemberEventKind.LEAVE, MemberEventKind.FAILED
KINDS = {Status.ALIVE: JOIN, Status.LEAVING: JOIN, Status.LEFT: LEAVE, Status.FAILED: FAILED}
"""The event after which a plugin is right about a member with this status."""
LOOK_INTERVAL = 1.0
"""Seconds between two looks at the members of which this node cannot tell yet what has happened."""
REPEATED_ENDS_MAX = 8192
"""The most members for which `member_leave` is being repeated, and likewise `member_failed`."""

log = logging.getLogger("serfd.hooks.runner")


class Call:
    """One call of a hook for a join or an end. It lasts until the scripts for it have ended too."""

    def __init__(self, event: MemberEvent, ended: "Callable[[Call], None]") -> None:
        self.event = event
        self._ended = ended
        self._open = 1
        """The hook, and each script that has not ended."""
        self.failed: set[str] = set()
        """The names of the members for which the hook or a script has failed."""
        self.retry_in: float | None = None

    def extend(self) -> None:
        """Let the call last until one more `end`."""
        self._open += 1

    def end(self, failed: Iterable[str]) -> None:
        """Note that the hook or a script has ended, and for which members it has failed."""
        self.failed.update(failed)
        self._open -= 1
        if not self._open:
            self._ended(self)


class Resync:
    """Belongs to a plugin's name, and so outlasts the instances of the plugin.

    Only the members that are in question are compared, so an event costs the same in any cluster.
    """

    def __init__(self, agent: Agent, plugin: str, state_dir: Path | None) -> None:
        self._agent = agent
        self._plugin = plugin
        self._record = Record(agent, plugin, state_dir)
        self._joined: set[str] = set()
        """The members whose joins the running instance of the plugin has handled."""
        self._in_question: dict[str, None] = {}
        """The members about which the plugin may be wrong."""
        self._repeats = {kind: Repeats() for kind in (JOIN, LEAVE, FAILED)}
        self._under_way: dict[str, Call] = {}
        """The latest call about each member, until it has ended."""
        self._made_up: dict[MemberEventKind, Call] = {}
        """The calls under way that `next_event` has caused, at most one of each hook."""
        self._current: Call | None = None
        """The call whose hook is running."""
        self._succeeded: dict[str, tuple[MemberEventKind, tuple[str, ...]]] = {}
        """By member, its latest change and the scripts that have succeeded for that."""
        self._writing: Deferred[str] | None = None
        self._wake: Callable[[], None] | None = None
        self._timer = Timer(agent.reactor, self._look_again)
        self._may_have_event = self._had_own_process = False

    @property
    def is_due(self) -> bool:
        """Whether `next_event` should be called as soon as the plugin is idle."""
        return self._may_have_event and bool(self._in_question)

    @property
    def failing_hooks(self) -> list[str]:
        """The hooks that keep failing for some member."""
        failing = (kind for kind, repeats in self._repeats.items() if repeats.keeps_failing)
        return [hook_of(MemberEvent(kind, ())) for kind in failing]

    # For the plugin's runner.

    def attach(self, wake: Callable[[], None], *, has_own_process: bool) -> None:
        """An instance of the plugin has started, and may know nothing.

        `wake` is called when `is_due` or `is_ready` may have become true by something other than
        a call of the runner.
        """
        if self._had_own_process:  # which has ended, and will not report on its scripts
            self._under_way.clear()
            self._made_up.clear()
        self._wake, self._had_own_process = wake, has_own_process
        self._succeeded.clear()
        self._in_question |= dict.fromkeys(self._record.names)
        self.repeat_joins()

    def detach(self) -> None:
        """The instance has stopped."""
        self._wake = None
        self._timer.cancel()

    def happened(self, event: MemberEvent) -> bool:
        """Take an event before it waits in the mailbox, where it may be merged or dropped.

        Returns whether the event must wait there even if the plugin has no hook for it.
        """
        if event.kind is MemberEventKind.UPDATE:
            self._record.add(each for each in event.members if each.name in self._record)
        else:
            self._in_question |= dict.fromkeys(each.name for each in event.members)
        self._may_have_event = True
        return event.kind in self._repeats

    def is_ready(self, mailbox: Mailbox) -> bool:
        """Whether the oldest event may be delivered. A join must wait until it is recorded."""
        events = iter(mailbox)
        if not (members := _joining(next(events))):
            return True
        return self._is_recorded(members, chain.from_iterable(map(_joining, events)))

    def next_event(self) -> MemberEvent | None:
        """Return an event that the idle plugin needs now, or None."""
        now = self._agent.reactor.seconds()
        needed, look_at = self._needed(now)
        for kind, members in needed.items():
            if members and kind not in self._made_up:
                if not (chosen := self._repeats[kind].next_call(members, now)):
                    look_at = min(look_at, self._repeats[kind].due_at)
                elif kind is not JOIN or self._is_recorded(chosen, members):
                    return MemberEvent(kind, tuple(chosen))
        self._may_have_event = False
        self._timer.set_at(look_at)
        return None

    def hook_begins(self, event: Pending, *, is_made_up: bool) -> None:
        """Note that the hook for an event is called; `is_made_up` if `next_event` has made it."""
        if not isinstance(event, MemberEvent) or event.kind not in self._repeats:
            return
        self._current = call = Call(event, self._ended)
        if is_made_up:
            self._made_up[event.kind] = call
        others = [repeats for kind, repeats in self._repeats.items() if kind is not event.kind]
        for name in (each.name for each in event.members):
            self._under_way[name], self._in_question[name] = call, None
            self._joined.discard(name)
            for repeats in others:
                repeats.end(name)
            if not is_made_up or self._succeeded.get(name, (None,))[0] is not event.kind:
                self._succeeded.pop(name, None)

    def hook_ended(self, *, has_succeeded: bool, retry_in: float | None) -> None:
        """Note the outcome of the hook for an event; `retry_in` is that of a `RetryLater`."""
        call, self._current = self._current, None
        if call is not None:
            call.retry_in = retry_in
            call.end(() if has_succeeded else (each.name for each in call.event.members))

    def stop(self) -> Deferred[str]:
        """Write the record for the last time; fires when that is done."""
        return self._record.stop()

    # For the plugin `script`, whose hooks only queue the work.

    def done_by(self, script: str) -> list[str]:
        """In a hook: return the members for whose change `script` has succeeded already."""
        members = () if self._current is None else self._current.event.members
        return [each.name for each in members if script in self._scripts_of(each.name)]

    def begin_script(self, script: str, names: Sequence[str]) -> Callable[..., None] | None:
        """In a hook: let its call last until `script` has ended for these members.

        Returns the function that takes the outcome as `has_succeeded`; None if the event is not
        followed.
        """
        if (call := self._current) is None:
            return None

        def ended(*, has_succeeded: bool) -> None:
            for name in names if has_succeeded else ():
                if self._under_way.get(name) is call:
                    self._succeeded[name] = call.event.kind, (*self._scripts_of(name), script)
            call.end(() if has_succeeded else names)
            self._look_again()

        call.extend()
        return ended

    def repeat_joins(self) -> None:
        """Deliver the joins of all live members again, for a new instance or a new script."""
        self._joined.clear()
        self._in_question |= dict.fromkeys(each.name for each in self._agent.members())
        self._look_again()

    # Steps.

    def _scripts_of(self, name: str) -> tuple[str, ...]:
        return self._succeeded[name][1] if name in self._succeeded else ()

    def _look_again(self) -> None:
        self._may_have_event = True
        if self._wake is not None:
            self._wake()

    def _is_recorded(self, members: Sequence[Member], coming: Iterable[Member]) -> bool:
        """Record members, and return whether that is done. One write covers the `coming` ones too.

        A disk that fails or hangs is listed as a problem, and does not hold up the plugin.
        """
        if self._record.needs_write(members):
            self._record.add(chain(members, coming))
            self._writing = self._record.write()
            if not self._writing.called:
                _ = self._writing.addCallback(lambda _: self._look_again())
        else:
            self._record.add(members)
        return self._writing is None or self._writing.called

    def _needed(self, now: float) -> tuple[dict[MemberEventKind, list[Member]], float]:
        """Return the members that each hook has yet to handle, and when to look again."""
        needed: dict[MemberEventKind, list[Member]] = {kind: [] for kind in self._repeats}
        outages = self._agent.outages
        if outages.holds_events_back:
            return needed, now + LOOK_INTERVAL
        look_at, may_judge = inf, not outages.doubt
        for name in [name for name in self._in_question if name not in self._under_way]:
            member = self._agent.member(name)
            if member is not None and KINDS[member.status] is JOIN:
                if name in self._joined:
                    del self._in_question[name]
                else:
                    needed[JOIN].append(member)
            elif name not in self._record:
                self._settle(name)
            elif member is not None and (may_judge or member.status is Status.LEFT):
                needed[KINDS[member.status]].append(member)
            elif may_judge and (end := outages.end_of(name)) is not None:
                member = replace(end.member or self._record.member(name), status=end.status)
                needed[KINDS[end.status]].append(member)
            else:
                look_at = now + LOOK_INTERVAL
        return needed, look_at

    def _ended(self, call: Call) -> None:
        kind = call.event.kind
        if self._made_up.get(kind) is call:
            del self._made_up[kind]
        failed, repeats = [], self._repeats[kind]
        for member in call.event.members:
            # A later call decides about the member, even if it has ended first.
            if self._under_way.get(name := member.name) is not call:
                continue
            del self._under_way[name]
            if name in call.failed:
                failed.append(member)
            elif kind is JOIN:
                self._joined.add(name)
                repeats.end(name)
            else:
                self._record.forget(name)
        if failed:
            self._failed(call, failed)
        self._may_have_event = True

    def _failed(self, call: Call, members: Sequence[Member]) -> None:
        names, repeats = [each.name for each in members], self._repeats[call.event.kind]
        self._record.add(members)  # a leave that follows a failure is about a forgotten member
        repeats.failed(names, self._agent.reactor.seconds(), call.retry_in)
        if call.event.kind is not JOIN and len(repeats) > REPEATED_ENDS_MAX:
            log.error(
                "plugin %s: %s keeps failing for %d members, and is not repeated for %d more",
                self._plugin,
                hook_of(call.event),
                REPEATED_ENDS_MAX,
                len(names),
            )
            for name in names:
                self._record.forget(name)

    def _settle(self, name: str) -> None:
        """Drop all about a member that has gone, and of which the plugin knows that."""
        del self._in_question[name]
        self._succeeded.pop(name, None)
        for repeats in self._repeats.values():
            repeats.end(name)


def _joining(event: Pending) -> Sequence[Member]:
    return event.members if isinstance(event, MemberEvent) and event.kind is JOIN else ()

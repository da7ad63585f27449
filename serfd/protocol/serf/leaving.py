"""This node's leave: the intent, the farewell, and the time that others need (spec/serf 6.3).

A real agent considers this node failed if it receives the farewell without the intent before it.
"""

import math
from enum import Enum, auto

from serfd.base.errors import CommandError
from serfd.protocol.context import Context
from serfd.protocol.effects import Command, Finish
from serfd.protocol.gossip.memberlist import Memberlist
from serfd.protocol.serf.members import Members
from serfd.protocol.serf.membership import Membership

LEAVE_PROPAGATE_DELAY = 0.4
"""Seconds that a node which has left still answers, while others pass on that it left: two rounds
of a real agent's gossip."""


class Stage(Enum):
    """This node's own life in the cluster."""

    ALIVE = auto()
    LEAVING = auto()
    LEFT = auto()


class LeaveStep(Enum):
    """The two messages of a leave; handles of their broadcasts."""

    INTENT = auto()
    FAREWELL = auto()


class Leaving:
    """Carries out this node's leave, once."""

    def __init__(
        self,
        context: Context,
        own_name: str,
        members: Members,
        membership: Membership,
        memberlist: Memberlist,
        *,
        gossip_interval: float,
    ) -> None:
        self._context = context
        self._own_name = own_name
        self._members = members
        self._membership = membership
        self._memberlist = memberlist
        self._gossip_interval = gossip_interval
        self.stage = Stage.ALIVE
        self._command: Command[None] | None = None

    def refusal(self) -> CommandError | None:
        """Why a leave cannot start now; None if it can."""
        if self.stage is Stage.LEAVING:
            return CommandError("Leave already in progress")
        return None

    def start(self, command: Command[None]) -> None:
        """Leave; `command` finishes when other members had time to pass on that this node left."""
        self.stage = Stage.LEAVING
        self._command = command
        self._memberlist.outbox.hurry()
        has_others = self._memberlist.table.anyone_else
        if has_others and not self._memberlist.outbox.reaches_all:
            # A real agent passes the intent on only in its next round of gossip, so the farewell
            # could overtake it. In a larger cluster, the intent needs more rounds. In a small one,
            # this node itself sends it to each member before `step_over` lets the farewell follow.
            rounds = max(1.0, math.log10(len(self._members)))
            self._context.call_later(rounds * self._gossip_interval, self._send_farewell)
        self._membership.send_leave_intent(
            self._own_name, prune=False, handle=LeaveStep.INTENT, is_sent=has_others
        )

    def step_over(self, step: LeaveStep, *, in_time: bool) -> None:
        """Take the next step after a broadcast; if not `in_time`, it timed out or was dropped."""
        if step is LeaveStep.INTENT:
            if not in_time and self._memberlist.table.anyone_else:
                self._context.log.warning("timeout while waiting for graceful leave")
            if not self._context.timers.is_set(self._send_farewell):
                self._send_farewell()
        else:
            delay = LEAVE_PROPAGATE_DELAY if self._memberlist.table.anyone_else else 0.0
            self._context.call_later(delay, self._done)

    def _send_farewell(self) -> None:
        if self.stage is Stage.LEAVING and not self._memberlist.table.leaving:
            self._memberlist.leave(LeaveStep.FAREWELL)

    def _done(self) -> None:
        """Other members had time to pass on that this node left."""
        self.stage = Stage.LEFT
        assert self._command is not None
        self._context.effects.append(Finish(self._command, None))

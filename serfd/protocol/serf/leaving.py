"""This node's leave: the intent, the farewell, and the time that others need (spec/serf 6.3).

A real agent considers this node failed if it receives the farewell without the intent before it.
"""

import math
from dataclasses import KW_ONLY, dataclass
from enum import Enum, auto

from serfd.protocol.context import Context
from serfd.protocol.effects import Command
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


@dataclass(eq=False, repr=False)
class Leaving:
    """Carries out this node's leave, once."""

    context: Context
    own_name: str
    members: Members
    membership: Membership
    memberlist: Memberlist
    _: KW_ONLY
    gossip_interval: float

    def __post_init__(self) -> None:
        self.stage = Stage.ALIVE
        self._command: Command[None]
        """Set by `start`."""

    def start(self, command: Command[None]) -> None:
        """Leave; `command` finishes when other members had time to pass on that this node left."""
        self.stage = Stage.LEAVING
        self._command = command
        self.memberlist.outbox.hurry()
        has_others = self.memberlist.table.anyone_else
        if has_others and not self.memberlist.outbox.reaches_all:
            # A real agent passes the intent on only in its next round of gossip, so the farewell
            # could overtake it. In a larger cluster, the intent needs more rounds. In a small one,
            # this node itself sends it to each member before `step_over` lets the farewell follow.
            rounds = max(1.0, math.log10(len(self.members)))
            self.context.call_later(rounds * self.gossip_interval, self._send_farewell)
        self.membership.send_leave_intent(
            self.own_name, prune=False, handle=LeaveStep.INTENT, is_sent=has_others
        )

    def step_over(self, step: LeaveStep, *, in_time: bool) -> None:
        """Take the next step after a broadcast; if not `in_time`, it timed out or was dropped."""
        if step is LeaveStep.INTENT:
            if not in_time and self.memberlist.table.anyone_else:
                self.context.log.warning("timeout while waiting for graceful leave")
            if not self.context.timers.is_set(self._send_farewell):
                self._send_farewell()
        else:
            delay = LEAVE_PROPAGATE_DELAY if self.memberlist.table.anyone_else else 0.0
            self.context.call_later(delay, self._done)

    def _send_farewell(self) -> None:
        if self.stage is Stage.LEAVING and not self.memberlist.table.leaving:
            self.memberlist.leave(LeaveStep.FAREWELL)

    def _done(self) -> None:
        """Other members had time to pass on that this node left."""
        self.stage = Stage.LEFT
        self.context.finish(self._command, None)

"""The evidence that a member with `fail_after` has gone silent, and when it is declared failed.

Times are shares of the member's `fail_after`, counted from its last heartbeat:

    0.28   the next heartbeat is due
    0.32   pings begin, one every 0.04
    0.36   the third watcher, which gets no heartbeats, is asked to ping too
    0.60   each ping comes with an inquiry to the other watchers
    0.68   if one of them has not answered: a headcount, and inquiries to those who answer it
    0.88   the verdict

So a member survives a pause of 0.5. Prompt answers to the inquiries show that two nodes were
running, heard and hearing while their pings went unanswered (spec/heartbeats 1).
"""

import math
from collections import deque
from dataclasses import dataclass
from enum import Enum, auto

from serfd.protocol.gossip.peer import Peer, State
from serfd.protocol.wire.watch_messages import Heartbeat, Silence

WATCHERS_MIN = 2
"""The fewest watchers that can declare a member failed. Only so many get its heartbeats."""
VOLUNTEERS_MAX = 14
"""The most nodes that monitor one member, as its watchers or in reserve. If half the cluster dies,
one member in 16,000 loses all of them."""
INTERVAL = 0.28
"""The time between two heartbeats of a member, as a fraction of its `fail_after`."""
REMINDER_BEATS = 12
"""How many heartbeats a member sends between two reminders. A reminder goes to the next of its
reserves, or to a random member."""
REMINDER_INTERVAL = (VOLUNTEERS_MAX - WATCHERS_MIN + 1) * REMINDER_BEATS * INTERVAL
"""The longest time between two reminders to one reserve, in multiples of `fail_after`."""
PING_INTERVAL = 0.04
"""The time between two pings to a silent member, as a fraction of its `fail_after`."""
OVERDUE = INTERVAL + PING_INTERVAL
"""The time from a member's last heartbeat to the first ping, as a fraction of its `fail_after`."""
INQUIRY_AFTER = 0.27
HEADCOUNT_AFTER = 0.35
VERDICT_AFTER = 0.55
"""Fractions of the member's `fail_after`, counted from the first unanswered ping."""
STALL = 0.2
"""How late this node's timer may fire, as a fraction of a member's `fail_after`. If it is later,
this node itself has stalled, and discards its evidence that the member is silent."""
GIVE_UP = 3.0
"""How long a silent member is pinged, in multiples of its `fail_after`. After that, only gossip's
ordinary probes can find that it has failed."""
INQUIRIES_OPEN = 4
"""How many of the latest inquiries about a silent member may still be answered. An answer to an
older inquiry is too slow to count as evidence."""
ANSWERS_MIN = 3
"""How many inquiries about a silent member other nodes must answer before it is declared failed. A
single answer could mean that this node's own network has come back only this moment."""


class MonitorRole(Enum):
    """Why a node monitors a member."""

    WATCHER = auto()
    """The node gets the member's heartbeats, and pings the member when they stop."""
    RESERVE = auto()
    """The node pings the member only when many members fail at once, or another node asks."""
    DEPUTY = auto()
    """The node pings the member only because another node asked, and never declares it failed."""


class Evidence:
    """The pings, inquiries and answers since a monitored member stopped answering pings."""

    def __init__(self, now: float) -> None:
        self.since = now
        self.pings = 0
        self.inquiry_seqs: deque[int] = deque(maxlen=INQUIRIES_OPEN)
        self.respondents: dict[Peer, None] = {}
        """The nodes that have answered an inquiry, other watchers included."""
        self._answered: set[int] = set()
        self._others_since = now
        """The time since which all respondents, except those that abstain, have pinged the silent
        member without an answer."""

    def add(self, respondent: Peer, seq: int, silence: Silence, now: float) -> float:
        """Record another node's answer to an inquiry about the silent member.

        Returns for how many seconds both that node and this one have pinged the member in vain.

        The result is 0 until `ANSWERS_MIN` inquiries have been answered.
        """
        self.respondents[respondent] = None
        self._answered.add(seq)
        since = now - silence.silent_ms / 1000
        # A node that has heard the member lately reports a short silence. That is an objection: it
        # moves the start of the common silence forward, for all later answers too.
        if not silence.abstains:
            self._others_since = max(self._others_since, since)
        return now - max(since, self._others_since) if len(self._answered) >= ANSWERS_MIN else 0.0


@dataclass(eq=False, repr=False)
class Monitor:
    """This node's state for one member whose liveness it monitors, in one `MonitorRole`."""

    peer: Peer
    role: MonitorRole
    fail_after: float
    timer_due: float = math.inf
    beat: Heartbeat | None = None
    """The member's heartbeat that made this node its watcher, kept to recognize repeats."""
    heard_at: float = -math.inf
    """When the member's last heartbeat, or its last answer to a ping, arrived."""
    pings_until: float = -math.inf
    kept_until: float = -math.inf
    """For a reserve or deputy: until when it keeps this record."""
    ping_seq: int | None = None
    """The sequence number of all pings since the last heartbeat; None before the first."""
    evidence: Evidence | None = None

    def __post_init__(self) -> None:
        self.other_watchers: list[Peer] = []
        """The member's other watchers; empty unless this node is a watcher too."""
        self.may_accuse = self.role is MonitorRole.WATCHER
        """Whether this node sends inquiries about the member, and so may declare it failed."""

    def is_repeated(self, peer: Peer, beat: Heartbeat) -> bool:
        """Whether a heartbeat equals the member's last one and came in time, as nearly all do."""
        is_same = beat == self.beat and peer is self.peer
        # Once pings have begun, the heartbeat is late and must end them.
        return is_same and self.ping_seq is None and peer.state is State.ALIVE

    def current_evidence(self, now: float) -> Evidence | None:
        """Return the evidence of the member's silence, or None if there is none.

        The evidence is dropped if this node has stalled, because an ack may be waiting unread.
        """
        if self._has_stalled(now):
            self.evidence = None
        return self.evidence

    def silence(self, now: float) -> Silence:
        """Return the answer to an inquiry: how long the member has ignored this node's pings."""
        evidence = self.current_evidence(now)
        silent = 0.0 if evidence is None else now - evidence.since
        # A reserve or deputy that has not heard the member lately may only just have begun to ping.
        # Its short silence is no sign of life, so it abstains, as does a node that stalled.
        is_new = self.role is not MonitorRole.WATCHER and now - self.heard_at > self.fail_after
        abstains = is_new or self._has_stalled(now)
        return Silence(self.peer.name, int(1000 * silent), abstains)

    def hears_all_watchers(self, evidence: Evidence) -> bool:
        """Whether this node is a watcher, and all of the member's other watchers answer it."""
        return bool(self.other_watchers) and all(
            colleague in evidence.respondents for colleague in self.other_watchers
        )

    def _has_stalled(self, now: float) -> bool:
        """Whether a ping is long overdue: this node did not run, or put it off for lack of CPU."""
        return now > self.timer_due + STALL * self.fail_after

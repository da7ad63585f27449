"""What one node knows about the silence of a member with `fail_after`, and when that is enough.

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
from enum import Enum, auto

from serfd.gossip.deadlines import MonitorDue
from serfd.gossip.peer import Peer, State
from serfd.wire.watch_messages import Heartbeat, Silence

WATCHERS_MIN = 2
"""A verdict needs this many watchers, and only so many get heartbeats."""
VOLUNTEERS_MAX = 14
"""Watchers and reserves of one member. If half the cluster dies, one member in 16,000 loses all."""
INTERVAL = 0.28
"""Share of `fail_after` between two heartbeats."""
REMINDER_BEATS = 12
"""Heartbeats between two reminders, each to the next reserve or to a random member."""
REMINDER_INTERVAL = (VOLUNTEERS_MAX - WATCHERS_MIN + 1) * REMINDER_BEATS * INTERVAL
"""Multiples of `fail_after` between two reminders to the same reserve, at most."""
PING_INTERVAL = 0.04
"""Share of `fail_after` between two pings to a silent member."""
OVERDUE = INTERVAL + PING_INTERVAL
"""Share of `fail_after` from the last heartbeat to the first ping."""
INQUIRY_AFTER = 0.27
HEADCOUNT_AFTER = 0.35
VERDICT_AFTER = 0.55
"""`INQUIRY_AFTER`, `HEADCOUNT_AFTER` and `VERDICT_AFTER` count from the first unanswered ping."""
STALL = 0.2
"""A node whose timer is late by this share of `fail_after` has stalled, and drops its evidence."""
GIVE_UP = 3.0
"""After this multiple of `fail_after` the pings end, and the member is left to ordinary probes."""
INQUIRIES_OPEN = 4
"""An answer counts only if it belongs to one of this many latest inquiries, and so is prompt."""
ANSWERS_MIN = 3
"""How many inquiries must be answered before a verdict. A single answer could mean that this node's
own network has come back only this moment."""


class Role(Enum):
    """Why a node monitors a member."""

    WATCHER = auto()
    """The node gets the member's heartbeats, and pings the member when they stop."""
    RESERVE = auto()
    """The node pings the member when many members die at once, or when another node inquires."""
    DEPUTY = auto()
    """The node pings the member only because another node has inquired, and gives no verdict."""


class Evidence:
    """What has happened since the first of the pings that a member has not answered."""

    def __init__(self, now: float) -> None:
        self.since = now
        self.pings = 0
        self.inquiries: deque[int] = deque(maxlen=INQUIRIES_OPEN)
        self.respondents: dict[Peer, None] = {}
        """The nodes that have answered an inquiry, including the other watchers."""
        self._answered: set[int] = set()
        self._others_since = now
        """The time since which every respondent that does not abstain has pinged in vain."""

    def add(self, respondent: Peer, seq: int, silence: Silence, now: float) -> float:
        """Record an answer, and return for how many seconds both nodes have pinged in vain.

        The result is 0 until `ANSWERS_MIN` inquiries have been answered.
        """
        self.respondents[respondent] = None
        self._answered.add(seq)
        since = now - silence.silent_ms / 1000
        if not silence.abstains:
            self._others_since = max(self._others_since, since)
        return now - max(since, self._others_since) if len(self._answered) >= ANSWERS_MIN else 0.0


class Monitor:
    """One member, as one of its watchers, reserves or deputies sees it."""

    def __init__(self, peer: Peer, role: Role, fail_after: float) -> None:
        self.peer = peer
        self.role = role
        self.fail_after = fail_after
        self.timer = MonitorDue(peer.name)
        self.due = math.inf
        self.beat: Heartbeat | None = None
        """The heartbeat that has made this node a watcher."""
        self.colleagues: list[Peer] = []
        """The other watchers; only a watcher knows them."""
        self.heard_at = -math.inf
        """When the last heartbeat or ack came."""
        self.pings_until = -math.inf
        self.kept_until = -math.inf
        """Until when a reserve remembers the member."""
        self.may_accuse = role is Role.WATCHER
        self.seq: int | None = None
        """The sequence number of all pings since the last heartbeat; None before the first."""
        self.evidence: Evidence | None = None

    def is_repeated(self, peer: Peer, beat: Heartbeat) -> bool:
        """Whether a heartbeat is like the last one and in time, as nearly all are."""
        is_same = beat == self.beat and peer is self.peer
        return is_same and self.seq is None and peer.state is State.ALIVE

    def current_evidence(self, now: float) -> Evidence | None:
        """Return the evidence of the member's silence, or None if there is none.

        The evidence is dropped if this node has stalled, because an ack may be waiting unread.
        """
        if now > self.due + STALL * self.fail_after:
            self.evidence = None
        return self.evidence

    def silence(self, now: float) -> Silence:
        """Return the answer to an inquiry."""
        evidence = self.current_evidence(now)
        silent = 0.0 if evidence is None else now - evidence.since
        abstains = self.role is not Role.WATCHER and now - self.heard_at > self.fail_after
        return Silence(self.peer.name, int(1000 * silent), abstains)

    def has_all_colleagues(self, evidence: Evidence) -> bool:
        """Whether this node is a watcher, and all others that the member has named answer it."""
        return bool(self.colleagues) and all(
            each in evidence.respondents for each in self.colleagues
        )

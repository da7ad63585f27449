"""Keeps a slow node from declaring healthy members dead.

The idea is from Lifeguard (Dadgar, Phillips, Currey 2017): a slow node should first suspect itself.
`Awareness` scores this node's own health, `Lag` notices when it is short of CPU time, and
`Suspicion` decides how long a suspected member has to refute, that is, to say that it is alive.
"""

import math

from serfd.protocol.context import Context

LATE_MIN = 0.2
"""A timer is late if it fires at least this many seconds after its deadline."""
HOLD_FACTOR = 4
"""Each late timer extends the watch period of `Lag` by this many times its delay."""
HOLD_MAX = 5.0
"""The watch period ends at most this many seconds after the last late timer."""
_TIMEOUT_STEPS = 1000
"""Timeouts are rounded down to thousandths, as in HashiCorp's memberlist."""


class Awareness:
    """This node's health; 0 is healthy, higher is worse (Lifeguard IV.A; spec/gossip 7.1)."""

    __slots__ = ("_max", "score")

    def __init__(self, multiplier_max: int) -> None:
        self._max = multiplier_max - 1
        self.score = 0

    def apply(self, change: int) -> None:
        """Get worse (positive) or better, within 0 and the maximum."""
        self.score = min(max(self.score + change, 0), self._max)

    def scale(self, interval: float) -> float:
        """Return the interval, longer in bad health."""
        return interval * (self.score + 1)


class Lag:
    """Tells from late timers whether this node is short of CPU time and should send less.

    Nodes that share a CPU answer each other late, and each takes that as a reason to ping more. If
    those pings alone fill the CPU, the overload outlasts its cause (spec/heartbeats 6).

    One late timer may be just a stall that is already over, so it only starts a watch period. If a
    timer that was due in that period is late too, it extends the period, and the node holds back
    until the period ends.
    """

    __slots__ = (
        "_context",
        "_hold_back_until",
        "_late_timer_fired_at",
        "_timers",
        "_watch_until",
    )

    def __init__(self, context: Context) -> None:
        self._context = context
        self._timers = context.timers
        self._late_timer_fired_at = -math.inf
        self._watch_until = -math.inf
        self._hold_back_until = -math.inf

    def note(self, due: float | None) -> None:
        """Note that a timer which was `due` at that time fires now."""
        now = self._context.now
        if due is None:
            return
        delay = now - due
        if delay < LATE_MIN:
            return
        self._late_timer_fired_at = now
        is_repeated = due < self._watch_until
        self._watch_until = min(max(self._watch_until, now) + HOLD_FACTOR * delay, now + HOLD_MAX)
        if is_repeated:
            self._hold_back_until = self._watch_until

    @property
    def is_late(self) -> bool:
        """Whether this node is holding back.

        After a stall, the node handles waiting packets before it fires its timers. So a pending
        timer that was due in the watch period counts as soon as it is late, before `note` sees it.
        """
        now = self._context.now
        due = self._timers.earliest
        if due is not None and self._late_timer_fired_at <= due < min(
            self._watch_until, now - LATE_MIN
        ):
            return True
        return now < self._hold_back_until

    def stretch(self, pause: float) -> float:
        """Return the seconds until a message is repeated: `pause`, or more while holding back."""
        return max(pause, self._hold_back_until - self._context.now)


def suspicion_timeout_min(members: int, interval: float, multiplier: int) -> float:
    """Seconds that a suspect has to refute once enough members agree that it is silent.

    multiplier · max(1, log10(members)) · interval. SWIM section 4.2; spec/gossip 7.2.
    """
    scale = _rounded_down(max(1.0, math.log10(max(1, members))))
    return multiplier * scale * interval


def _rounded_down(number: float) -> float:
    return math.floor(_TIMEOUT_STEPS * number) / _TIMEOUT_STEPS


class Suspicion:
    """A suspected member: its timeout shrinks as other members confirm (Lifeguard IV.B)."""

    __slots__ = (
        "_answer_by",
        "_confirmations_needed",
        "_timeout_max",
        "_timeout_min",
        "accusers",
        "confirmations",
        "connectivity_checked_at",
        "last_ping_seq",
        "started",
    )

    def __init__(
        self, accuser: str, now: float, *, needed: int, timeout_min: float, timeout_max: float
    ) -> None:
        """`needed`: confirmations after which the timeout is `timeout_min`."""
        self.accusers = [accuser]
        self.confirmations = 0
        """The number of other accusers, at most as many as are needed."""
        self._confirmations_needed = max(0, needed)
        self._timeout_min = timeout_min
        self._timeout_max = timeout_max
        self.started = now
        self.last_ping_seq: int | None = None
        """The ping that gives the suspect a last chance; None until it is sent."""
        self.connectivity_checked_at = -math.inf
        self._answer_by = now

    def needs_last_ping(self, acked_at: float) -> bool:
        """Whether to ping the suspect a last time; `acked_at`: when a probe was last answered.

        If no other member accuses it, or no probe was answered since, this node may be the one that
        is not heard: its accusation was lost, and the suspect has had no chance to refute.
        """
        return self.last_ping_seq is None and (not self.confirmations or acked_at <= self.started)

    def ask(self, seq: int, now: float, *, patience: float) -> None:
        """Note that the suspect was pinged; its answer may take `patience` seconds."""
        self.last_ping_seq = seq
        self._answer_by = now + patience

    @property
    def verdict_at(self) -> float:
        """When the suspect is declared dead, but not before the last ping could be answered."""
        return max(self.deadline, self._answer_by)

    def restart(self, now: float) -> None:
        """Start again, because the suspect has answered although no refutation arrived."""
        self.started = now
        self.last_ping_seq = None

    @property
    def is_confirmed(self) -> bool:
        """Whether there are as many other accusers as are needed."""
        return self.confirmations >= self._confirmations_needed

    @property
    def deadline(self) -> float:
        """When the suspect is declared dead unless it refutes."""
        if self._confirmations_needed == 0:
            return self.started + self._timeout_min
        spread = self._timeout_max - self._timeout_min
        share = math.log(self.confirmations + 1) / math.log(self._confirmations_needed + 1)
        timeout = _rounded_down(self._timeout_max - spread * share)
        return self.started + max(self._timeout_min, timeout)

    def confirm(self, accuser: str) -> bool:
        """Note an accuser. Return whether it is new and still needed (spec/gossip 7.3)."""
        if self.is_confirmed or accuser in self.accusers:
            return False
        self.accusers.append(accuser)
        self.confirmations += 1
        return True

"""`RetryPacing`: how long a member that serves nothing waits before it runs a job by itself.

Suppose that catching up has failed on n1, and then n2's instance turns critical for a moment. n2
gives the instance the job's `healthy_timeout` to recover before it runs the job too. Otherwise each
such blip would take one more member out of use, with a job that is known to fail.
"""

from typing import Final

from serfd.hooks import Agent, Backoff

from ..timing import RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX

_PAUSES: Final = Backoff(RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX)


class RetryPacing:
    """Times the pauses between one member's failed attempts, and its chance to recover."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._critical_since: float | None = None
        self._has_failed = False
        self._failed_attempts = 0
        self._attempt_ended_at = agent.reactor.seconds()
        self._attempt_ended_date = agent.wall_clock()

    @property
    def is_critical(self) -> bool:
        """Whether the member serves nothing, but may recover by itself."""
        return self._critical_since is not None

    @property
    def pause_left(self) -> float:
        """Seconds until a failed attempt may be repeated."""
        pause = _PAUSES.pause(max(1, self._failed_attempts)) if self._has_failed else 0.0
        return self._seconds_until(self._attempt_ended_at + pause)

    @property
    def ticket(self) -> float:
        """The member's rank in the queue for repairs, in which the lowest goes first.

        A member that is out of use anyway risks nothing, so it goes before a critical one. Repeated
        attempts come last, in the order of their failures, so that none starves.
        """
        # Members compare their tickets, so a failure's time is a date, which is far above 0 and 1.
        if self._has_failed:
            return self._attempt_ended_date
        return 1.0 if self.is_critical else 0.0

    def observe(self, *, is_critical: bool, has_failed: bool) -> None:
        """Note the member's state; `has_failed` if it has begun to catch up without success yet."""
        if is_critical != self.is_critical:
            self._critical_since = self._agent.reactor.seconds() if is_critical else None
        self._has_failed = has_failed
        if not has_failed:
            self._failed_attempts = 0

    def attempt_ended(self) -> None:
        """Begin the pause that follows if the attempt has failed."""
        self._failed_attempts += 1
        self._attempt_ended_at = self._agent.reactor.seconds()
        self._attempt_ended_date = self._agent.wall_clock()

    def recovery_left(self, failure_at: float, seconds: float) -> float:
        """Return what is left of the `seconds` in which a critical member may recover by itself.

        They begin at the reactor time `failure_at`, when another member's attempt has failed, or
        later when this one turns critical: otherwise each further blip would take out a member.
        """
        if self._critical_since is None:
            return 0.0
        since = max(self._critical_since, failure_at)
        return self._seconds_until(since + seconds)

    def _seconds_until(self, moment: float) -> float:
        now: float = self._agent.reactor.seconds()
        return max(0.0, moment - now)

"""`OldHolder`: accounts for the time in which a member with serfd 0.2.0 had a job with `once`.

A member with 0.2.0 knows no leases, and leaves no watermark.

n3 runs 0.2.0, is elected at 10:00:00, and answers for the last time at 10:05:00. It makes up
nothing, so what was due before 10:00:00 is missed. What was due in between has run. For a moment
after 10:05:00 nobody knows, and whatever is due later is made up.
"""

from collections.abc import Callable
from math import inf

from serfd.hooks import Agent, Lease

from ..timing import PUNCTUAL


class OldHolder:
    """Raises the watermark of a job's lease on behalf of a holder that cannot."""

    def __init__(
        self,
        agent: Agent,
        name: str,
        lease: Lease,
        *,
        date_of: Callable[[float, float], float],
        raise_mark: Callable[[float, int], None],
        skip_up_to: Callable[[float, str], None],
    ) -> None:
        """Take three methods of `OnceJob`.

        `date_of(at, now)` converts a reactor time to seconds since 1970. `raise_mark(mark, since)`
        raises the watermark. `skip_up_to(until, why)` reports the runs up to `until` as missed.
        """
        self._agent = agent
        self._name = name
        self._lease = lease
        self._date_of = date_of
        self._raise_mark = raise_mark
        self._skip_up_to = skip_up_to
        self._period_began_at = -inf
        """When the job was last left to such a member, on the reactor's clock."""

    def review(self, now: float) -> None:
        """Mark as dealt with the runs that were due meanwhile; `now` is in seconds since 1970."""
        lease = self._lease
        unleased = self._lease.unleased
        if unleased is None:
            return
        member = unleased.member
        since, until = (self._date_of(at, now) for at in (unleased.since, unleased.until))
        # The first review of a period reports the runs that were missed before it.
        if unleased.since != self._period_began_at:
            self._period_began_at = unleased.since
            self._agent.logger.info(
                "Job %r is left to %s, which knows no leases", self._name, member
            )
            self._skip_up_to(since, f"{member} runs an older release, which makes up nothing")
        # If this is the job's first watermark, it says nothing about the time before `since`.
        self._raise_mark(until, int(since))
        # The period is over. The member may have started runs just after its last answer, so those
        # are skipped and not made up.
        if lease.holder != member:
            self._skip_up_to(min(now, until + PUNCTUAL), f"{member} may have run it")
            lease.unleased = None

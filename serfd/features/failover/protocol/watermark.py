"""`Watermark`: how far the holders of a job have got (docs/spec/leases.md, "The watermark").

Say n1 holds a job, and runs the occurrence of 12:00. It raises the watermark to 12:00, and its
ballots tell the voters. n1 fails. n2 takes over, reads the watermark in the votes, and goes on with
the next occurrence. Without it, n2 could not tell whether the one of 12:00 has run.

The holder announces an occurrence to the voters before it raises the watermark and runs it. A later
holder that finds the announcement does not run that occurrence.

A mistake here loses or repeats an occurrence.
"""

from dataclasses import dataclass

from msgspec.structs import replace

from serfd.protocol.wire.ballots import Ballot, Vote


@dataclass(eq=False, repr=False)
class Watermark:
    """What one member knows of the watermark, and what its ballots say about it."""

    mark: int = 0
    """All work up to here is dealt with; 0 if nobody knows."""
    since: int = 0
    """Where a holder that knew no watermark began; `mark` says nothing about earlier work."""
    limit: int = 0
    """The highest watermark that can be right now; a higher one comes from a wrong clock."""
    announced: int = 0
    """The watermark of work that this member is about to begin, or has begun."""
    _rejected: tuple[int, int] | None = None
    """A `mark` above the limit with its `since`, until this node's voter has been told."""

    def adopt_if_higher(self, vote: Vote) -> None:
        """Take over a voter's watermark if it is higher, and can be right."""
        if self.mark < vote.mark <= self.limit:
            self.mark = vote.mark
            self.since = min(vote.mark_since, vote.mark)

    def raise_to(self, mark: int, *, limit: int, since: int) -> None:
        """Raise the watermark, discarding any above `limit`. The first one begins at `since`."""
        if mark > limit:
            self._rejected = mark, since
        # There is no watermark yet, or it comes from a wrong clock: begin anew.
        if not 0 < self.mark <= limit:
            self.mark = 0
            self.since = since if mark <= limit else 0
            self.withdraw_announcement()
        self.mark = max(self.mark, mark if mark <= limit else 0)
        self.limit = limit

    def for_own_voter(self, ballot: Ballot) -> Ballot:
        """Return the ballot for this node's voter, adding a watermark that `raise_to` has rejected.

        Say n1 saves a watermark while its clock is ahead, and restarts with the right time. That
        watermark is too high, and has overwritten the right one. It is sent to n1's voter once,
        which discards it and then says in its votes that it has lost the watermark. So the next
        holder knows that it cannot tell which earlier occurrences have run.
        """
        rejected, self._rejected = self._rejected, None
        return replace(ballot, mark=rejected[0], mark_since=rejected[1]) if rejected else ballot

    def announce(self, mark: int) -> None:
        """Let the next ballot say that the work up to `mark` is about to begin."""
        self.announced = mark

    def withdraw_announcement(self) -> None:
        """Take the announcement out of the next ballots, unless the announced work has begun."""
        # The watermark is raised just before the work begins, so a higher announcement has not.
        if self.announced > self.mark:
            self.announced = 0

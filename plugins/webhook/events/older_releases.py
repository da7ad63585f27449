"""`OlderReleases`: guesses the answers of members that cannot be asked about an event.

With the setting `once`, this node asks an event's reporter whether it has posted the event. A
member with serfd 0.3.0 can only say whether its plugin is idle, and for how long it has lost no
event. One with 0.2.0 says nothing at all.
"""

import math

from serfd.hooks import Agent, MemberEvent

from ..questions import PostAnswer, PostState
from .ledger import Entry

SPREAD = 5.0
"""Seconds after which an event has reached every member."""
SETTLED = 30.0
"""A member is not relied on for an event that came up to this many seconds after its start."""
TAKEOVER = 120.0
"""Like `SETTLED`, for failures and leaves. It is longer, because a member that starts never learns
of another that is already suspected."""


class OlderReleases:
    """Remembers when each member joined, to tell whether it can have seen an event."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._joined_at: dict[str, float] = {}
        """When this node saw each living member join; without those that it met at its start."""
        agent.follow(self._happened)

    def guess(self, entry: Entry, reporter: str, *, intact_for: float, is_idle: bool) -> PostAnswer:
        """Return the likely answer of a reporter that has lost no event for `intact_for` seconds.

        `intact_for` is infinite for a member with 0.2.0. With `is_idle`, it has nothing to post.
        """
        now = self._agent.reactor.seconds()
        age = now - entry.arrived
        # Of 0.2.0, one only knows that it has posted or given up after `hook_timeout`.
        busy_for = SPREAD if math.isfinite(intact_for) else min(self._agent.hook_timeout, TAKEOVER)
        # The reporter cannot have seen the events from before its join either.
        intact_for = min(intact_for, now - self._joined_at.get(reporter, -math.inf))
        is_end = entry.event in ("member-failed", "member-leave")
        if intact_for < age + (TAKEOVER if is_end else SETTLED):
            return PostAnswer(PostState.UNKNOWN)
        if not is_idle or age < busy_for:
            return PostAnswer(PostState.POSTING)
        # Both values are milliseconds ago: the guess is that it posted the event on arrival.
        return PostAnswer(PostState.DONE, arrived=round(age * 1000), posted=round(age * 1000))

    def _happened(self, event: object) -> None:
        if isinstance(event, MemberEvent) and event.name != "member-update":
            for member in event.members:
                self._joined_at.pop(member.name, None)
                was_there_first = member.since is None
                if event.name == "member-join" and not was_there_first:
                    self._joined_at[member.name] = self._agent.reactor.seconds()

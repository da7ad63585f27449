"""`Duty`: whether this node is the one that posts in a round.

`Reporters` decides that as it does for an event. A round is an event that every member has, and
that is never done: a member answers *waiting* as long as it is able to report.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from types import NoneType

from serfd.hooks import Agent, Topic

from ..events.ledger import Entry, Stage
from ..events.reporters import QUESTIONS_RATE, UNAWARE_MAX, Reporters
from ..posting import Poster
from ..reports import ROUND, Round
from ..yielding import Yielding

_OF_0_5_0 = Topic("alerts", NoneType, bool)
"""Members of 0.5.0 ask with this whether a member can raise the alerts of `service-changed`."""


class Duty:
    """The duty of a table without `once`: every member reports."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self.delay = 0.0
        """Seconds by which this node looks at a change later than the first in the order."""
        self.is_standby = False
        """Whether this node is near enough to the front to keep a copy of what was told."""

    @property
    def spacing(self) -> float:
        """Seconds to add to the interval of rounds, so that many members do not flood one."""
        return len(self._agent.members()) / 10

    def on_offer(self, function: Callable[[], object]) -> None:
        """Call the function when the reporter may be about to yield to this node."""

    async def reporter(self) -> str:
        """Return the name of the member that reports now; empty if this node cannot tell."""
        return self._agent.name

    def standbys(self) -> list[str]:
        """Return the other members that are first in line to report."""
        return []

    @asynccontextmanager
    async def claim(self) -> AsyncIterator[bool]:
        """Yield whether this node may post; within the block, no other member then does."""
        yield True

    async def yield_if_cut_off(self) -> None:
        """After a failed post, leave the duty to another member if only that one can connect."""


class SharedDuty(Duty):
    """The duty of a table with `once`. Create it in the plugin's `start`."""

    def __init__(
        self, agent: Agent, poster: Poster, reporters: Reporters, yielding: Yielding,
        *, follows_problems: bool,
    ) -> None:  # fmt: skip
        """With `follows_problems`, only the members whose table has `problems` take part."""
        super().__init__(agent)
        self._poster = poster
        self._reporters = reporters
        self._yielding = yielding
        self._follows_problems = follows_problems
        self._order: list[str] = []
        self._has_yielded = False
        self._claimed: Entry | None = None
        reporters.answer_rounds(self._stage)
        agent.answer(_OF_0_5_0, lambda *_: self._stage() is not Stage.IGNORED)

    @property
    def spacing(self) -> float:
        """Seconds to add to the interval of rounds: a tenth for each member before this one."""
        return self.delay * QUESTIONS_RATE / 10

    def on_offer(self, function: Callable[[], object]) -> None:
        """Call the function when this node has told a reporter that it reaches the receiver."""
        self._yielding.on_offer = function

    async def reporter(self) -> str:
        """Ask the members before this node; it reports if none of them is able to."""
        me, reporters = self._agent.name, self._reporters
        among = {me, *self._agent.problem_followers()} if self._follows_problems else None
        self._order = reporters.order(Round(among))
        place = self._order.index(me) if me in self._order else len(self._order)
        self.delay, self.is_standby = place / QUESTIONS_RATE, place <= UNAWARE_MAX
        if me not in self._order:
            return ""
        if self._has_yielded:
            await self.yield_if_cut_off()
        if self._has_yielded:
            return ""
        reporter, silent = await reporters.search(self._entry(is_claim=False))
        self._order = [name for name in self._order if name not in silent]  # for this round
        if reporter != me:
            await self._poster.review_problem(is_standing_by=True)
        return reporter

    def standbys(self) -> list[str]:
        """Return the first few other members in the order of the last search."""
        return [name for name in self._order if name != self._agent.name][:UNAWARE_MAX]

    @asynccontextmanager
    async def claim(self) -> AsyncIterator[bool]:
        """Also ask the next members in the order whether one of them is posting."""
        self._claimed = entry = self._entry(is_claim=True)
        try:
            reporter, _ = await self._reporters.search(entry)
            yield reporter == self._agent.name
        finally:
            self._claimed = None

    async def yield_if_cut_off(self) -> None:
        """Yield if only another member gets through. Each later round then checks that again."""
        was_yielding = self._has_yielded
        self._has_yielded = bool(await self._yielding.successor(self.standbys()))
        if was_yielding and not self._has_yielded:
            await self._poster.review_problem(is_standing_by=False)

    def _entry(self, *, is_claim: bool) -> Entry:
        agent = self._agent
        return Entry(
            event=ROUND, subject=Round(set(self._order), is_claim=is_claim),
            date=agent.wall_clock(), arrived=agent.reactor.seconds(), place=(0, 0),
            is_replayed=True,
        )  # fmt: skip

    def _stage(self) -> Stage:
        """Return what this node tells a member that searches for the reporter of a round."""
        if self._claimed is not None and self._claimed.stage in (Stage.CLAIMING, Stage.OWN):
            return self._claimed.stage
        is_able = not self._has_yielded and self._agent.outages() is not None
        return Stage.WAITING if is_able and self._reporters.ranking.includes_me else Stage.IGNORED

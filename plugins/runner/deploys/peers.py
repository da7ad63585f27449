"""`Peers`: asks the other members of a service where they stand with its wanted version.

Nobody watches members that catch up by themselves, so they need brakes of their own: at most
`at_once` of them stop serving at a time, and none does after the job has failed on another.

Before it stops serving, a member *claims* a place, and then asks all others. Of two that do so at
the same time, at least one sees the other's claim. While it has to wait, a member asks only those
that are in its way.
"""

from collections.abc import Callable, Collection, Mapping
from enum import StrEnum
from typing import Final

from serfd.hooks import Agent, NoAnswer, Status, Topic

from .exchange import Exchange
from .older_releases import PENDING
from .records import Record
from .steps import Step


class Standing(StrEnum):
    """Where a member stands with the wanted deploy. Members send these values to each other."""

    CURRENT = "current"
    """It has that deploy, or needs none."""
    DIFFERS = "differs"
    """It has another, and cannot catch up now."""
    WAITING = "waiting"
    """It serves, and waits for a place."""
    CLAIMING = "claiming"
    WORKING = "working"
    """It has stopped serving in order to catch up."""
    REPAIRING = "repairing"
    """It catches up, and takes no place because it served nothing before."""
    FAILED = "failed"
    """Its one attempt has failed, and no deploy has run there since."""


STANDING: Final = Topic("standing", tuple[str, str], Standing)
"""The question has a service's name, and the id of the deploy that the asker wants."""

Standings = Mapping[str, Standing | None]
"""The standings of members by their names; None for one that has not answered."""


def in_the_way(me: str, standings: Standings) -> list[str]:
    """Return the members that have a place or go before `me`; the nearest before it first."""
    placed = [k for k, it in standings.items() if it in (Standing.CLAIMING, Standing.WORKING, None)]
    waiting = [k for k, it in standings.items() if it is Standing.WAITING and k < me]
    return sorted(sorted(placed + waiting, reverse=True), key=lambda name: name > me)


class Peers:
    """What this member has learned from the others about one wanted deploy."""

    def __init__(self, agent: Agent, exchange: Exchange, wanted: Record) -> None:
        self._agent, self._exchange, self._service = agent, exchange, wanted.service
        self.deploy = wanted.id
        self._known: dict[str, Standing] = {}
        """The last answer of each member."""
        self.awaited: list[str] = []
        """The members that kept this one waiting when it last asked."""
        self.is_claiming = False

    def failed_on(self, wanted: Record) -> list[str]:
        """Return the other members on which catching up has failed.

        One that is gone cannot say so, but its entry in the record can. A member that has failed in
        the middle of its attempt counts too, because the job may have taken its machine down.
        """
        names = {name for name, it in self._known.items() if it is Standing.FAILED}
        for name, entry in wanted.catch_ups.items():
            status = member.status if (member := self._agent.member(name)) else None
            has_died = entry.is_under_way and status is Status.FAILED
            if has_died or (entry.step is Step.FAILED and status is not Status.ALIVE):
                names.add(name)
        return sorted(names)

    async def has_place(self, members: Callable[[], Collection[str]], places: int) -> bool:
        """Whether fewer than `places` of the `members` are in this one's way."""
        me = self._agent.name
        found = in_the_way(me, await self.ask(self.awaited))
        if len(found) < places:
            self.is_claiming = True
            try:
                found = in_the_way(me, await self.ask(members()))
            finally:
                self.is_claiming = False
        self.awaited = found[:places] if len(found) >= places else []
        return not self.awaited

    async def are_current(self, members: Callable[[], Collection[str]]) -> bool:
        """Whether all `members` have the deploy. One that lacked it last time is asked first."""
        lacking = sorted(name for name, it in self._known.items() if it is not Standing.CURRENT)
        if any(it is not Standing.CURRENT for it in (await self.ask(lacking[-1:])).values()):
            return False
        return all(it is Standing.CURRENT for it in (await self.ask(members())).values())

    async def ask(self, members: Collection[str]) -> Standings:
        """Return the standing of each of these members that is alive, except this one."""
        agent = self._agent
        asked = {
            name: agent.as_task(self._ask(name))
            for name in sorted(members)
            if name != agent.name and (it := agent.member(name)) and it.status is Status.ALIVE
        }
        return {name: await answer for name, answer in asked.items()}

    async def _ask(self, member: str) -> Standing | None:
        agent, before = self._agent, self._known.get(member)
        answer = await agent.ask(member, STANDING, (self._service, self.deploy))
        if answer is NoAnswer.SILENT:
            return None
        if isinstance(answer, NoAnswer):  # it runs 0.6.0, or lacks the job, or is starting
            is_pending = await agent.ask(member, PENDING, self._service) is True
            standing = Standing.WAITING if is_pending else Standing.CURRENT
        else:
            standing = self._known[member] = answer
        # Its records have the entries that `failed_on` needs if a member dies at work.
        has_given_way = standing is Standing.DIFFERS and member in self.awaited
        has_news = has_given_way or standing in (Standing.WORKING, Standing.FAILED)
        if has_news and standing is not before:
            await self._exchange.fetch(member, self._service)
        return standing

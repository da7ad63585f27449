"""`ReporterPeers`: with `once`, the members that run this webhook and agree on who posts what.

All of them compute the same order for an event, and one order for all problems. The first that is
able to post is called the reporter.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import islice

from serfd.hooks import Agent, Rendezvous, Status
from serfd.hooks._bundled import LIVING, may_act

from .posting import Poster
from .questions import Questions
from .yielding import Yielding

QUESTIONS_RATE = 100
"""The most members per second that begin to ask one member whether it posts. The further back a
member is ranked, the longer it waits."""
NEXT_MAX = 3
"""Before a node posts, it asks this many members ranked after it whether they already do."""
UNAWARE_MAX = 8
"""When this many members have turned out not to post, a node stops asking those ranked before it,
and prepares to post itself."""


def place_in(order: Sequence[str], name: str) -> int:
    """Return how many members rank before this one; all of them if it is not in the order."""
    return order.index(name) if name in order else len(order)


class ReporterPeers:
    """Ranks the members that may post, and asks them. Create it in the plugin's `start`."""

    def __init__(self, agent: Agent, poster: Poster, tags: Mapping[str, str]) -> None:
        self._agent = agent
        self.ranking = Rendezvous(agent, tags)
        self.questions = Questions(agent)
        self.yielding = Yielding(agent, poster)

    def may_answer(self, name: str) -> bool:
        """Whether a member is still running, as far as this node knows."""
        member = self._agent.member(name)
        return member is not None and member.status in LIVING

    def rivals(self, likely: Iterable[str], *, besides: str = "") -> list[str]:
        """Return the members to ask before a post, since one of them may be posting already.

        These are the living ones among `likely`. If this node may have been cut off, a few failed
        members are added, except `besides`, the member that the event is about.

        Say n4 returns from a partition. A state exchange brings it events that n1 has posted
        meanwhile, but n4 still lists n1 as failed. Unless it asks n1, it posts them again.
        """
        rivals = list(filter(self.may_answer, likely))
        if may_act.may_be_cut_off(self._agent.trust):
            failed = (member.name for member in self._agent.members(status=Status.FAILED))
            rivals += islice((name for name in failed if name != besides), NEXT_MAX)
        return rivals

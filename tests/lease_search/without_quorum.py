"""What a lease without a quorum promises, with a membership that tells the truth a little late.

Exclusion holds while the network is healthy. Progress: each side of a partition gets a holder.
Reunion: of the holders on a side whose links all work, all but one stop.
Rest: after the last fault, no member starts the resource again and again.
"""

from functools import cache

from tests.lease_search.bounds import FAIL_AFTER, NAMES, PROGRESS, START_MAX, TICK
from tests.lease_search.node import Deed
from tests.lease_search.world import LINKS, Violation, World

STARTS_EACH = 2
"""After a fault: the start that was under way, and one more when the fault is known."""
HARMLESS = ("overtake", "crash", "die", "restart", "maintenance", "drain", "move")
"""The faults after which the network is still healthy."""


class WithoutQuorum(World):
    quorum = 0

    def __init__(self, source, *, spreads_drains=True, **options):
        self.spreads_drains = spreads_drains
        """Whether a drained member can set the tag `unfit-KEY`."""
        self.is_healthy = True
        self.has_stuck = False
        """Whether a stop has failed, for which the others wait."""
        self.starts = ()
        """The members that have started the resource since the last fault, once for each start."""
        self.behind = (0,) * len(NAMES)
        """For each node, the ticks for which it has listed a member that it cannot reach."""
        super().__init__(source, **options)

    def _history(self):
        return self.is_healthy, self.has_stuck, self.behind, self.starts

    def inflict(self, fault, *arguments):
        self.is_healthy &= fault in HARMLESS
        self.starts = ()
        super().inflict(fault, *arguments)

    def tick(self):
        super().tick()
        sides = self._sides()
        self.behind = tuple(
            self._gossip(name, sides.get(name), behind)
            for name, behind in zip(NAMES, self.behind, strict=True)
        )
        self._check_holders(set(sides.values()))

    def _sides(self):
        """Return for each node that is awake those that it reaches, directly or through another."""
        awake = tuple(name for name, node in self.nodes.items() if node.is_awake)
        return _sides(awake, self._working())

    def _is_whole(self, side):
        return not any(side.issuperset(link) for link in self.cuts)

    def _gossip(self, name, side, behind):
        """Tell a node of returns and of tags at once, and of failures after `FAIL_AFTER`."""
        if side is None:
            return 0
        node, gone = self.nodes[name], _ALL - side
        behind = 0 if gone <= node.failed else behind + 1
        failed = gone if behind == FAIL_AFTER else gone & node.failed
        unwell = (node.unwell & gone) | {it for it in side - {name} if self.nodes[it].is_unwell}
        tagging = side - {name} if self.spreads_drains else ()
        unfit = (node.unfit & gone) | {it for it in tagging if self.nodes[it].has_unfit_tag}
        if (failed, unwell, unfit) != (node.failed, node.unwell, node.unfit):
            self._give(name, ("gossip", failed, unwell, unfit))
        return behind % FAIL_AFTER

    def _judge(self, name, deeds):
        super()._judge(name, deeds)
        if Deed.STARTED in deeds:
            self.starts = tuple(sorted((*self.starts, name)))
            if self.starts.count(name) > STARTS_EACH:
                raise Violation(f"Rest: {name} starts the resource again and again")
        self.has_stuck |= Deed.FAILED_TO_STOP in deeds
        if self.is_healthy:
            self._check_exclusion()

    def _check_holders(self, sides):
        wrong = "" if self._has_late_packets() else max(map(self._wrong_with, sides), default="")
        self.waiting = self.waiting + 1 if wrong else 0
        if self.waiting * TICK > (PROGRESS + START_MAX if self.has_stuck else PROGRESS):
            raise Violation(f"{wrong} after {self.waiting * TICK} s")

    def _wrong_with(self, side):
        nodes = [self.nodes[name] for name in sorted(side)]
        holders = [node.name for node in nodes if node.is_holding]
        if not holders and any(node.is_candidate for node in nodes):
            return f"Progress: none of {', '.join(sorted(side))} holds"
        if len(holders) > 1 and self._is_whole(side):
            return f"Reunion: {' and '.join(holders)} hold"
        return ""


_ALL = frozenset(NAMES)


@cache
def _sides(awake, working):
    sides = {name: frozenset([name]) for name in awake}
    for (one, other), works in zip(LINKS, working, strict=True):
        if works:
            joined = sides[one] | sides[other]
            sides |= dict.fromkeys(joined, joined)
    return sides

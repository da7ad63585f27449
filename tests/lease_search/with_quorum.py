"""What a lease with a majority promises: Exclusion, Progress, Stability and Handover.

Membership says nothing here: no node ever hears that another has failed or is in maintenance.
"""

from functools import cache
from math import inf

from tests.lease_search.bounds import PROGRESS, START_MAX, TERM, TICK
from tests.lease_search.node import Deed
from tests.lease_search.world import LINKS, Violation, World

DISTURBED = round(TERM / TICK) + 1
"""Ticks for which a fault of a link may cost a holder its lease."""


class WithQuorum(World):
    quorum = 2

    def __init__(self, source, *, memory=inf, **options):
        self.disturbed = (0,) * len(LINKS)
        """For each link, the ticks for which it may still cost a holder its lease."""
        self.has_forgotten = memory < inf
        """Whether a voter has crashed; it cannot know what a member that it misses is doing."""
        self.may_be_starting = False
        """Whether a fault has hidden from the voters that nobody is starting the resource."""
        self.is_orderly = False
        """Whether Handover is promised: somebody has held, and there was one operator at most."""
        self.target = ""
        """The node to which that operator moves the resource, unless a program is in the way."""
        super().__init__(source, memory=memory, **options)

    def _history(self):
        return (
            self.disturbed, self.may_be_starting, self.has_forgotten, self.is_orderly, self.target,
            self.faults > 0,
        )  # fmt: skip

    def inflict(self, fault, *arguments):
        is_operator = fault in ("restart", "maintenance", "drain", "move")
        self.is_orderly &= fault == "overtake" or (is_operator and not self.faults)
        if fault != "overtake":
            is_prompt = self.is_orderly and all(not it.work_left for it in self.nodes.values())
            self.target = arguments[0] if fault == "move" and is_prompt else ""
            self.may_be_starting |= any(node.since_start <= 1 for node in self.nodes.values())
            self.has_forgotten |= fault == "crash"
        if fault in ("lose", "delay"):
            packet = self.flight[arguments[0]]
            self._disturb(packet.source, packet.to)
        super().inflict(fault, *arguments)

    def tick(self):
        if self.is_orderly:
            self._check_handover()
        self.disturbed = _disturbed_after_tick(self.disturbed, self._working())
        super().tick()
        self._check_progress()

    def _disturb(self, *ends):
        self.disturbed = tuple(
            DISTURBED if {*link} == {*ends} else left
            for link, left in zip(LINKS, self.disturbed, strict=True)
        )

    def _judge(self, name, deeds):
        node = self.nodes[name]
        if Deed.LET_GO in deeds or Deed.LET_GO_OF_CHOICE in deeds:
            self._check_stability(node, was_chosen=Deed.LET_GO_OF_CHOICE in deeds)
        if Deed.STARTED in deeds:
            if self.is_orderly and self.target not in ("", name):
                raise Violation(f"Handover: {name} starts instead of {self.target}")
            self.is_orderly |= not self.faults and all(self._working())
        if Deed.FAILED_TO_STOP in deeds:
            self.may_be_starting, self.is_orderly = True, False
        if Deed.GAVE_UP_MOVE in deeds:
            if self.target:
                raise Violation(f"Handover: the resource is not moved to {self.target}")
            self.is_orderly = False  # the operator has changed course, so two members may bid
        super()._judge(name, deeds)
        self._check_exclusion()

    def _check_stability(self, node, *, was_chosen):
        if node.is_unwell or node.is_ending:
            return
        better = () if was_chosen else node.order[: node.order.index(node.name)]
        for name in node.order:
            other = self.nodes[name]
            if other is node or other.out_for * TICK > TERM:
                continue
            if node.is_drained:
                return
            is_better = name in better or other.since_chosen * TICK <= 2 * TERM
            if is_better and other.answered * TICK <= TERM:
                return  # it has reached a quorum
        for link, works, disturbed in zip(LINKS, self._working(), self.disturbed, strict=True):
            if node.name in link and works and not disturbed:
                raise Violation(f"Stability: {node.name} lets go although a quorum answers it")

    def _check_progress(self):
        is_held = is_starting = has_just_started = False
        for node in self.nodes.values():
            is_held |= node.is_awake and node.is_holding
            is_starting |= node.work == "starting"
            has_just_started |= node.since_start <= 2
        is_faulty = self._has_late_packets()
        if is_starting:
            self.may_be_starting = True
        elif is_held and not (any(self.disturbed) or is_faulty):
            self.may_be_starting &= has_just_started
            self.has_forgotten = False
        if is_held or is_faulty or not self._has_able_candidate():
            self.waiting = 0
            return
        self.waiting += 1
        is_unknown = self.has_forgotten and not all(self._working())
        bound = PROGRESS + START_MAX if self.may_be_starting or is_unknown else PROGRESS
        if self.waiting * TICK > bound:
            raise Violation(f"Progress: nobody holds after {self.waiting * TICK} s")

    def _has_able_candidate(self):
        for link, works in zip(LINKS, self._working(), strict=True):
            for name in link if works else ():
                if self.nodes[name].is_candidate:
                    return True
        return False

    def _check_handover(self):
        if not any(node.work for node in self.nodes.values()):
            raise Violation("Handover: the holder has stopped, and nobody has started")
        if any(node.is_holding and node.out_for > 1 for node in self.nodes.values()):
            raise Violation("Handover: a node that is drained goes on holding")


@cache
def _disturbed_after_tick(disturbed, working):
    return tuple(
        max(0, left - 1) if works else DISTURBED
        for left, works in zip(disturbed, working, strict=True)
    )

"""This node's standing: how it relates to its cluster. All its changes are in this file.

A node that starts goes through JOINING and MEETING to IN_TOUCH, and the first node of a cluster
through FOUNDING. Losing the network leads to CUT_OFF, and a suspend to BEHIND. From both, the node
returns to IN_TOUCH when it merges a state that it has asked for. `protocol/serf/trust.py` derives
from the standing whether the list of members is trusted (spec/membership 3).
"""

from enum import Enum, auto


class Standing(Enum):
    """What this node knows about the cluster. Each method returns the standing after an event."""

    FOUNDING = auto()
    """It has merged no other node's state, and has no reason to expect one."""
    JOINING = auto()
    """It belongs to a cluster, but has merged no other node's state since it started."""
    MEETING = auto()
    """It has its first state, but other addresses of a join may still answer. The first may be
    from a node that has just restarted too."""
    IN_TOUCH = auto()
    """It has merged a state, and gossip has kept it up to date since."""
    CUT_OFF = auto()
    """It has declared a member failed while nobody answered, and has merged no state since."""
    BEHIND = auto()
    """It has slept or was cut off, and no member that it chose has sent its state since. So it may
    list members that have ended meanwhile."""

    @property
    def has_met(self) -> bool:
        """Whether another node's state was ever merged."""
        return self not in (Standing.FOUNDING, Standing.JOINING)

    @property
    def wants_state(self) -> bool:
        """Whether it keeps asking members for their state."""
        return self in (Standing.JOINING, Standing.CUT_OFF, Standing.BEHIND)

    @property
    def was_away(self) -> bool:
        """Whether other nodes know better than this one which members have ended."""
        return self in (Standing.CUT_OFF, Standing.BEHIND)

    def cluster_expected(self) -> Standing:
        """It has a join list, or members in its snapshot."""
        return Standing.JOINING if self is Standing.FOUNDING else self

    def state_merged(self, *, asked: bool, is_join_running: bool) -> Standing:
        """Another node's state was merged; if it was not `asked` for, a join may follow."""
        match self:
            case Standing.JOINING:
                return Standing.MEETING if is_join_running or not asked else Standing.IN_TOUCH
            case Standing.CUT_OFF | Standing.BEHIND:
                return Standing.IN_TOUCH if asked else Standing.BEHIND
            case Standing.FOUNDING | Standing.IN_TOUCH:
                return Standing.IN_TOUCH
            case Standing.MEETING:
                return self

    def meeting_over(self) -> Standing:
        """All joins have ended, or their addresses have had time to answer."""
        return Standing.IN_TOUCH if self is Standing.MEETING else self

    def failure_doubted(self) -> Standing:
        """A member was declared failed although nobody answers."""
        return Standing.CUT_OFF if self.has_met else Standing.JOINING

    def woke_up(self) -> Standing:
        """The process was suspended."""
        return Standing.BEHIND if self in (Standing.MEETING, Standing.IN_TOUCH) else self

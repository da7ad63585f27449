"""Completes the `VoterView` that a lease gets with what only this node knows about itself.

`Candidates` builds a view from the member list, so it is much the same on all members. But that
list does not say whether this node can trust it, is booting, or has given up starting the resource.
`lease_view` adds these facts. They decide whether and when this node asks for the lease, and never
change the voters (leases.md §1).

Say n1 comes first in the order, but has given up starting the resource, and n2 runs it. When n1 is
fit again, the member list alone would let it ask for a handover, and it would keep taking a working
resource away. So n1 counts itself as unsettled, and does not ask.
"""

from typing import NamedTuple

from serfd.agent.view.may_act import may_take_lease
from serfd.events import Trust
from serfd.features.failover.protocol.terms import VoterView


class NodePosition(NamedTuple):
    """The facts about this node that hold for all keys of one `Owners`."""

    name: str
    trust: Trust
    """How far this node can rely on its list of members."""
    quorum: int
    """The votes that a holder needs; 0 if there is no quorum."""
    acts_alone: bool = False
    """Whether this node has met nobody since its start, and `alone_after` has passed."""
    is_booting: bool = False
    is_cut_off: bool = False
    """Whether this node has lost several voters at once, and so leaves the key to them."""
    is_unplugged: bool = False
    """Whether this node has lost the others together with its own link, and can serve nobody."""
    population: int = 0
    """The number of candidates and witnesses if the quorum is meant to be a majority; otherwise 0.
    The lease reports a problem if they are too many for that."""

    @property
    def has_joined(self) -> bool:
        """Whether the node has met the cluster, or no longer waits for it."""
        return self.acts_alone or self.trust is not Trust.JOINING


def lease_view(
    view: VoterView, own: NodePosition, *, has_given_up: bool, lacks_unfit_tag: bool
) -> VoterView:
    """Return the candidates' view of one key, completed by what only this node knows.

    Args:
        view: what the member list says about the key.
        own: the facts about this node.
        has_given_up: this node then leaves the key to a working holder, even one that comes later
            in the order, and lets the others try first when the key is free. That outlasts the
            minute for which a node that gives up is also unfit.
        lacks_unfit_tag: whether this node must say in its votes that it cannot serve the key,
            because it does not set the tag `unfit-KEY`, or has no room for it.
    """
    order = view.order
    settled = view.settled
    if own.is_booting:
        # This node goes last, even among the unfit. n1 returns from a shutdown, and should not go
        # before n2, which has kept running with one failed check (leases.md §10).
        order = tuple(sorted(order, key=lambda name: name == own.name))
    if has_given_up:
        # Only a settled candidate replaces a holder by its place, so this node counts as unsettled.
        # n1 comes first but cannot start the resource: it must not keep taking it away from n2.
        settled = {name for name in order if name != own.name and name in settled}
    may_begin = may_take_lease(own.trust, quorum=own.quorum, acts_alone=own.acts_alone)
    return view._replace(
        order=order,
        settled=settled,
        has_joined=own.has_joined,
        may_begin=may_begin and not (own.is_cut_off or own.is_unplugged),
        is_cut_off=own.is_cut_off,
        population=own.population,
        lacks_unfit_tag=lacks_unfit_tag,
        has_given_up=has_given_up,
    )

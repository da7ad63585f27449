"""What a lease is told about the members: the candidates' view, and this node's own position."""

from typing import NamedTuple

from serfd.agent.view.may_act import may_take_lease
from serfd.events import Trust
from serfd.ownership.protocol.values import View


class Position(NamedTuple):
    """The facts about this node that hold for all keys of one `Owners`."""

    name: str
    trust: Trust
    quorum: int
    acts_alone: bool = False
    """Whether it has met nobody since its start, and `alone_after` has passed."""
    is_booting: bool = False
    """Whether it has started after a shutdown, and not all its checks have passed yet."""
    population: int = 0
    """The candidates and witnesses, if the quorum is meant to be a majority; otherwise 0."""

    @property
    def has_joined(self) -> bool:
        """Whether the node has met the cluster, or no longer waits for it."""
        return self.acts_alone or self.trust is not Trust.JOINING


def lease_view(view: View, own: Position, *, is_held_back: bool, lacks_unfit_tag: bool) -> View:
    """Return the candidates' view of one key, completed by what only this node knows.

    `is_held_back`: this node has given up. It leaves the key to a working holder, even if that
    ranks lower, and waits for its turn when the key is free.
    """
    order, settled = view.order, view.settled
    if own.is_booting:  # it comes last among the unfit too
        order = tuple(sorted(order, key=lambda name: name == own.name))
    if is_held_back:
        settled = {name for name in order if name != own.name and name in settled}
    return view._replace(
        order=order,
        settled=settled,
        has_joined=own.has_joined,
        may_begin=may_take_lease(own.trust, quorum=own.quorum, acts_alone=own.acts_alone),
        population=own.population,
        lacks_unfit_tag=lacks_unfit_tag,
        has_given_up=is_held_back,
    )

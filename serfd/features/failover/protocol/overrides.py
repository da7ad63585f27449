"""`Overrides`: how a move and a drain change the order that membership gives the candidates.

Suppose that the order is n1, n2, n3, and that n1 holds.

- If a move chooses n3, its ballots say so, and the order becomes n3, n1, n2 on every voter. n3 asks
  n1 to hand over, and stays first for as long as it holds, unless it becomes unfit.
- If n1 is drained, it waits until n2 or n3 answers that it could take over. Then n1 takes itself
  out of its own order, and so lets go. Its votes tell the others not to wait for it.
- If the drained n1 holds for lack of a successor, its heir may take the resource again, so that a
  reload causes no outage.

None of these can make two members hold, because the next holder still needs the voters' grants
(leases.md §10). All times are in seconds on the lease's clock.
"""

import math
from dataclasses import dataclass

from serfd.features.failover.protocol.state import LeaseState
from serfd.features.failover.protocol.terms import Phase, VoterView
from serfd.protocol.wire.ballots import Role

_WILLING = (Role.CANDIDATE, Role.ASKING)


@dataclass(eq=False, repr=False)
class Overrides:
    """Puts the target of a move first, and takes a drained node out of its own order."""

    _state: LeaseState
    drained_at: float = math.inf
    """When this node's drain began; infinite if it is not drained."""
    _drain_may_be_unheard: bool = False
    """Whether another candidate has failed to answer at some time in this drain."""
    has_leader: bool = False
    """Whether the resource follows another one, to which moves and drains apply instead."""
    move_expires_at: float = -math.inf
    """Until then this node is the target of a move, which ends unless it holds by then."""
    _holds_by_choice: bool = False
    heir_until: float = -math.inf
    """Until then this lease is an heir, which a drain treats as the holder."""
    _chosen_member: str = ""
    """According to this node's own voter."""
    _chosen_until: float = -math.inf

    @property
    def is_drained(self) -> bool:
        """Whether this node takes nothing, and gives up what another candidate can take."""
        return self.drained_at < math.inf

    def wants_unfit_tag(self) -> bool:
        """Whether this node is drained, and should say so with the tag `unfit-KEY` too.

        n1 is drained while its link to n2 is down, so n2 never gets a vote that says so. If the
        resource has no `quorum`, or one that is no majority of the voters, n2 cannot rule out that
        the silent n1 holds, and would wait for ever (leases.md §3, "Without a majority"). Gossip
        brings it the tag through n3.
        """
        return self.is_drained and self._drain_may_be_unheard

    def is_this_node_chosen(self, now: float) -> bool:
        """Whether this node tries to get the resource, or holds it, because it was chosen."""
        return self._holds_by_choice or now < self.move_expires_at

    def is_heir(self, now: float) -> bool:
        """Whether this node held until a recent reload, and has not taken the lease again yet."""
        return now < self.heir_until

    def update_for_phase(self, now: float) -> None:
        """Update what depends on the phase; call it after each step of the state."""
        # The tag stays for the whole drain. If n1 removed it as soon as n2 bids, n2 would go back
        # to waiting for n1.
        if not self.is_drained or self.has_leader:
            self._drain_may_be_unheard = False
        elif self._state.may_be_in_the_way:
            self._drain_may_be_unheard = True
        # A choice ends with the holding that it led to.
        if self._state.phase is not Phase.HOLDING:
            self._holds_by_choice = False
            return
        self.heir_until = -math.inf
        if now < self.move_expires_at:
            # The move is used up. From now on only the holding keeps this node chosen.
            self._holds_by_choice = True
            self.move_expires_at = -math.inf

    def set_chosen_member(self, now: float, chosen: str) -> None:
        """Record which member is chosen according to this node's own voter, if any."""
        self._chosen_member = chosen
        self._chosen_until = now + self._state.known.terms.term

    def chosen_member(self, now: float) -> str:
        """Return the member that a move puts first; empty if there is none."""
        return self._chosen_member if now < self._chosen_until else ""

    def apply(self, now: float, view: VoterView) -> VoterView:
        """Return `view`, which membership has given, with the order after a move and a drain.

        A drained node leaves its own order, unless it holds and has no successor. The chosen member
        goes first, but fitness counts for more: if n3 is chosen and then becomes unfit, it goes
        first only among the unfit, so the fit n1 takes over. Choosing a member that is not in the
        order has no effect.
        """
        if self.has_leader:
            return view
        state = self._state
        order = view.order
        chosen = self.chosen_member(now)
        is_holder = state.phase is Phase.HOLDING or self.is_heir(now)
        if self.is_drained and (not is_holder or self._has_successor(view)):
            order = tuple(name for name in order if name != state.known.name)
        if chosen not in order:
            return view if order is view.order else view._replace(order=order)
        order = tuple(sorted(order, key=lambda name: (name in view.unfit, name != chosen)))
        return view._replace(order=order, chosen=chosen)

    def _has_successor(self, view: VoterView) -> bool:
        """Whether another candidate has answered since the drain began, and would take over.

        An earlier vote proves nothing: n2 may have been drained itself since. An unfit candidate
        counts only if this node is unfit too.
        """
        known = self._state.known
        return any(
            vote.role in _WILLING and known.heard[vote.voter].asked_at >= self.drained_at
            for vote in known.answering
            if vote.voter != known.name and vote.voter in view.order
            if vote.voter not in view.unfit or known.name in view.unfit
        )

"""`Ranking`: how a move and a drain change the order that membership gives the candidates.

Neither can make two members hold: they only say who asks for the lease, and who gives it back.
"""

import math

from serfd.ownership.lease_state import LeaseState, Phase, View
from serfd.wire.ballots import Role

_WILLING = (Role.CANDIDATE, Role.ASKING)


class Ranking:
    """Has no clock and sends nothing."""

    def __init__(self, state: LeaseState) -> None:
        self._state = state
        self.drained_at = math.inf
        """Since when this node is drained."""
        self.has_leader = False
        """Whether the resource follows another one, which has been ranked already."""
        self._wanted_until = -math.inf
        """Until when this node tries to get the resource because it was chosen."""
        self._holds_by_choice = False
        self._chosen, self._chosen_until = "", -math.inf
        """The chosen member, according to this node's own voter."""

    @property
    def is_drained(self) -> bool:
        """Whether this node takes nothing, and gives up what another candidate can take."""
        return self.drained_at < math.inf

    def needs_unfit_tag(self, view: View) -> bool:
        """Whether this node is drained, and must tell candidates of 0.3.0 not to elect it.

        Not if n2 runs 0.2.0, which ignores the tag. It would go on electing this node, while this
        node left the resource to n2.
        """
        if not self.is_drained:
            return False
        heard = self._state.heard
        votes = [heard[name].vote for name in view.ranking if name in heard]
        older = [vote for vote in votes if vote.role is None]
        return bool(older) and all(vote.uptime is not None for vote in older)

    def choose(self, until: float) -> None:
        """This node is to get the resource, if it can by that time."""
        self._wanted_until = until

    def is_chosen(self, now: float) -> bool:
        """Whether this node tries to get the resource, or holds it, because it was chosen."""
        return self._holds_by_choice or now < self._wanted_until

    def note_phase(self, now: float) -> None:
        """Call it after each step of the state: a choice ends with the holding that it led to."""
        if self._state.phase is not Phase.HOLDING:
            self._holds_by_choice = False
        elif now < self._wanted_until:
            self._holds_by_choice, self._wanted_until = True, -math.inf

    def heard_of(self, now: float, chosen: str) -> None:
        """This node's own voter has said which member is chosen, if any."""
        self._chosen, self._chosen_until = chosen, now + self._state.terms.term

    def chosen(self, now: float) -> str:
        """Return the member that a move puts first; empty if there is none."""
        return self._chosen if now < self._chosen_until else ""

    def apply(self, now: float, view: View) -> View:
        """Return what membership says, with a move and a drain taken into account."""
        if self.has_leader:
            return view
        state, ranking, chosen = self._state, view.ranking, self.chosen(now)
        if self.is_drained and (state.phase is not Phase.HOLDING or self._has_successor(view)):
            ranking = tuple(name for name in ranking if name != state.name)
        if chosen not in ranking or chosen in view.unfit:
            return view._replace(ranking=ranking)
        others = (name for name in ranking if name != chosen)
        return view._replace(ranking=(chosen, *others), chosen=chosen)

    def _has_successor(self, view: View) -> bool:
        """Whether another candidate has answered since the drain began, and would take over."""
        state = self._state
        return any(
            vote.role in _WILLING and state.heard[vote.voter].asked_at >= self.drained_at
            for vote in state.answering
            if vote.voter != state.name and vote.voter in view.ranking
            if vote.voter not in view.unfit or state.name in view.unfit
        )

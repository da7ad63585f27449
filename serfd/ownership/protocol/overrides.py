"""`Overrides`: how a move and a drain change the order that membership gives the candidates.

Neither can make two members hold: they only say who asks for the lease, and who gives it back.
"""

import math

from serfd.ownership.protocol.state import LeaseState
from serfd.ownership.protocol.values import Phase, View
from serfd.wire.ballots import Role

_WILLING = (Role.CANDIDATE, Role.ASKING)


class Overrides:
    """Puts the target of a move first, and takes a drained node out of its own order."""

    def __init__(self, state: LeaseState) -> None:
        self._state = state
        self.drained_at = math.inf
        """Since when this node is drained."""
        self._is_unheard = False
        """Whether a candidate may have missed in this drain that this node takes nothing."""
        self.has_leader = False
        """Whether the resource follows another one, to which moves and drains apply instead."""
        self._wanted_until = -math.inf
        """Until when this node tries to get the resource because it was chosen."""
        self._holds_by_choice = False
        self._inherits_until = -math.inf
        self._chosen, self._chosen_until = "", -math.inf
        """The chosen member, according to this node's own voter."""

    @property
    def is_drained(self) -> bool:
        """Whether this node takes nothing, and gives up what another candidate can take."""
        return self.drained_at < math.inf

    def needs_unfit_tag(self, view: View) -> bool:
        """Whether this node is drained, and must tell candidates of 0.3.0 not to elect it."""
        older = self._state.older
        return self.is_drained and older.need_unfit_tag(view) and not older.ignore_unfit_tag(view)

    def wants_unfit_tag(self, view: View) -> bool:
        """Whether this node is drained, and should say so through membership as a precaution.

        Its votes say so too, but they do not reach a candidate behind a broken link. Without a
        majority, that one would wait for this node for ever.
        """
        return self.is_drained and self._is_unheard and not self._state.older.ignore_unfit_tag(view)

    def choose(self, until: float) -> None:
        """Make this node try to get the resource until then."""
        self._wanted_until = until

    def is_chosen(self, now: float) -> bool:
        """Whether this node tries to get the resource, or holds it, because it was chosen."""
        return self._holds_by_choice or now < self._wanted_until

    def inherit(self, until: float) -> None:
        """Let a drain treat this node as the holder until then: only a reload made it let go."""
        self._inherits_until = until

    def is_heir(self, now: float) -> bool:
        """Whether `inherit` still applies, and this node does not hold yet."""
        return now < self._inherits_until

    def note_phase(self, now: float) -> None:
        """Update what depends on the phase; call it after each step of the state."""
        # This lasts for the whole drain: a bid that the tag has allowed must not take it away.
        if not self.is_drained or self.has_leader:
            self._is_unheard = False
        elif self._state.may_be_in_the_way:
            self._is_unheard = True
        # A choice ends with the holding that it led to.
        if self._state.phase is not Phase.HOLDING:
            self._holds_by_choice = False
            return
        self._inherits_until = -math.inf
        if now < self._wanted_until:
            self._holds_by_choice, self._wanted_until = True, -math.inf

    def note_chosen(self, now: float, chosen: str) -> None:
        """Record which member is chosen according to this node's own voter, if any."""
        self._chosen, self._chosen_until = chosen, now + self._state.known.terms.term

    def chosen(self, now: float) -> str:
        """Return the member that a move puts first; empty if there is none."""
        return self._chosen if now < self._chosen_until else ""

    def apply(self, now: float, view: View) -> View:
        """Return what membership says, with a move and a drain taken into account."""
        if self.has_leader:
            return view
        state, order, chosen = self._state, view.order, self.chosen(now)
        is_holder = state.phase is Phase.HOLDING or self.is_heir(now)
        if self.is_drained and (not is_holder or self._has_successor(view)):
            order = tuple(name for name in order if name != state.known.name)
        if chosen not in order:
            return view if order is view.order else view._replace(order=order)
        order = tuple(sorted(order, key=lambda name: (name in view.unfit, name != chosen)))
        return view._replace(order=order, chosen=chosen)

    def _has_successor(self, view: View) -> bool:
        """Whether another candidate has answered since the drain began, and would take over."""
        known = self._state.known
        return any(
            vote.role in _WILLING and known.heard[vote.voter].asked_at >= self.drained_at
            for vote in known.answering
            if vote.voter != known.name and vote.voter in view.order
            if vote.voter not in view.unfit or known.name in view.unfit
        )

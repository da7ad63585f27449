"""`Succession`: who bids for a free lease and when, and who may ask a holder for it.

Say the quorum is 2 of 3, the order is n1, n2, n3, and n1 fails while it holds. n2 and n3 see at
about the same time that the lease is free. n2 bids first, and n3 waits a step longer. If both bid
at once, each could get only its own vote, and they would have to try again.

A mistake here makes a failover slow. It cannot make two members hold.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field

from serfd.base.limits import Backoff
from serfd.features.failover.protocol.knowledge import Knowledge
from serfd.features.failover.protocol.terms import STEPS
from serfd.protocol.wire.ballots import Role, Vote

BIDDERS_AHEAD_MAX = 3


@dataclass(eq=False, repr=False)
class Succession:
    """Remembers the last holder and this member's failed bids, and gives it its place in line."""

    _known: Knowledge
    last_holder: str = ""
    """The last other member that held; empty once this one has held."""
    given_back_at: float = -math.inf
    """When `last_holder` gave the lease back."""
    _able_since: float = math.inf
    """When this member could first have taken the resource."""
    _free_since: float = math.inf
    _collisions: int = 0
    """The bids that a rival's request has defeated since somebody last held."""
    _collided_with: str = ""
    _later_holders: dict[str, bool] = field(default_factory=dict)
    """For each candidate that has held since this member gave up, whether it has been unfit
    since, which counts as having given up too. Every release shows unfitness."""

    # What has happened.

    def start_able_time(self) -> None:
        """This member votes, and trusts its list of members."""
        self._able_since = min(self._able_since, self._known.now)

    def set_free(self, *, is_free: bool) -> None:
        """Record whether the lease seems to be free; the wait for a bid counts from then."""
        # A leftover keeps fit candidates from winning, so their head start begins only after it.
        if not is_free or (self.fit_candidates_head_start() and self._has_leftovers()):
            self._free_since = math.inf
        else:
            self._free_since = min(self._free_since, self._known.now)

    def record_give_back(self, holder: str) -> None:
        """A holder has stopped, and has ended its request."""
        self.last_holder = holder
        self.given_back_at = self._known.now

    def update_last_holder(self, vote: Vote) -> None:
        """Remember the holder that a vote names, unless it is known to have stopped since."""
        # The own voter is the one that reports a give-back, so its word is never older than that.
        if vote.holder and (vote.voter == self._known.name or not self._is_outdated(vote)):
            if vote.holder != self.last_holder and self._known.view.has_given_up:
                self._later_holders[vote.holder] = False
            self.last_holder = vote.holder
            self.given_back_at = -math.inf
            self._collisions = 0

    def update_later_holders(self) -> None:
        """Remember which of the holders after this member have given up too."""
        if self._later_holders:
            view = self._known.view
            turns = self._later_holders
            self._later_holders = {
                name: turns[name] or name in view.unfit for name in view.order if name in turns
            }

    def count_collision(self, rival: str) -> None:
        """A rival's request has defeated this member's bid."""
        self._collisions = min(self._collisions + 1, STEPS)
        self._collided_with = rival

    def reset_after_win(self) -> None:
        """This member has begun to hold."""
        self.last_holder = ""
        self.given_back_at = -math.inf
        self._collisions = 0
        self._later_holders = {}

    # Handovers.

    def may_replace(self, name: str, holder: str) -> bool:
        """Whether a candidate may ask a holder for the resource; both of them check this."""
        view = self._known.view
        if name == holder:
            return False
        # An unfit member replaces only an unfit holder, and only if it is chosen. That lets a
        # ranking program, whose winner is chosen as in a move, decide even if all are unfit.
        if name in view.unfit:
            return name == view.chosen and holder in view.unfit
        if holder in view.unfit and name in view.order:
            return True
        return name == view.chosen or (
            not self._known.terms.is_sticky and view.outranks(name, holder)
        )

    def is_asked(self) -> bool:
        """Whether a candidate that may replace this member asks for the resource."""
        known = self._known
        return any(
            heard.vote.role is Role.ASKING
            and known.is_fresh(name)
            and self.may_replace(name, known.name)
            for name, heard in known.heard.items()
        )

    def expects_asker(self) -> bool:
        """Whether a candidate may replace this member, and will soon ask for the resource."""
        return any(
            vote.role is Role.CANDIDATE and self.may_replace(name, self._known.name)
            for name, vote in self._known.votes.items()
        )

    def fitter_candidates(self) -> list[str]:
        """If this member is unfit, return the fit candidates that may want the resource."""
        return self._fit_candidates() if self._known.name in self._known.view.unfit else []

    def later_holder_also_gave_up(self) -> bool:
        """Whether this member has given up, and so has a later holder, which is still unfit."""
        return any(name in self._known.view.unfit for name in self._later_holders)

    # Bids.

    def bidders_ahead(self) -> int:
        """Return how many members may be about to bid, and should do so before this one."""
        known = self._known
        if self._collisions:
            # After a collision the names decide: the two bidders disagree about the order, but each
            # has learned the other's name from the refusal.
            return 1 if self._collided_with < known.name else 0
        # One more step gives the answer of a candidate that has never answered time to arrive.
        is_known = {known.name, self.last_holder, *known.heard}.issuperset(known.view.order)
        return min(len(self._better_bidders()) + (0 if is_known else 1), BIDDERS_AHEAD_MAX)

    def bid_time(self) -> float:
        """Return when this member bids if the lease stays free: one step later for each place."""
        view = self._known.view
        terms = self._known.terms
        if self._free_since == math.inf:
            return math.inf
        # In a reload, the request of this node's old lease still blocks all others. Waiting for
        # them would only prolong the interruption.
        if view.is_reserved and not self._collisions:
            return self._free_since
        # The step grows with each collision, because packets may take longer than it.
        step = Backoff(terms.step, terms.term / 2).pause(self._collisions + 1)
        in_line = self.bidders_ahead() * step
        head_start = self.fit_candidates_head_start()
        # Bidders that have all given up may each give the others a head start. If that covered
        # their places in line, they would collide for ever.
        wait = head_start + in_line if self._collisions else max(head_start, in_line)
        at = self._free_since + wait
        # When a cluster starts, a better candidate gets a term to become ready. Otherwise n2, which
        # is up a second before n1, would take the resource only to hand it over.
        if self._known.name not in view.settled and not self.last_holder and self._better_bidders():
            # If the better one already answers as a candidate, its term counts from when the lease
            # became free, since it could not bid before. That may be much later: new voters grant
            # nothing until all of them answer.
            since = self._free_since if self._hears_better_candidate() else self._able_since
            return max(at, since + terms.term)
        return at

    def fit_candidates_head_start(self) -> float:
        """Return for how many seconds this member leaves a free lease to fit candidates.

        An unfit member leaves it to all of them, and one that has given up to those whose turn
        comes first. The wait ends, because a fit candidate may be alive and still reach no quorum.
        One that answers this member nearly always does, so it gets the time to repeat a failed bid.
        """
        known = self._known
        preferred = self.fitter_candidates() or self._candidates_due_for_turn()
        if not preferred or known.view.is_reserved:
            return 0.0
        is_heard = any(name in known.heard and known.is_fresh(name) for name in preferred)
        return known.terms.term if is_heard else 2 * known.terms.step

    def hears_better_bidder(self) -> bool:
        """Whether a candidate that should bid before this one says that it wants the resource."""
        is_free = self._free_since < math.inf
        return is_free and any(
            name in self._known.votes and self._known.is_fresh(name)
            for name in self._better_bidders()
        )

    def has_overtaken_give_back(self) -> bool:
        """Whether a voter has refused this round's bid for a holder that has given the lease back.

        Such a refusal is no defeat, and the bid is repeated at once. n1 gives the lease back, n2
        bids, and its ballot reaches n3 before n1's does. If n1 has crashed lately, n2 needs n3.
        """
        known = self._known
        # Only a round that began within a step of the give-back can have overtaken it.
        if known.round_began_at >= self.given_back_at + known.terms.step:
            return False
        return any(self.last_holder in vote.rivals for vote in known.votes.values())

    def _fit_candidates(self) -> list[str]:
        """Return the other fit candidates that may want the resource."""
        view = self._known.view
        heard = self._known.heard
        return [
            name
            for name in view.order
            if name != self._known.name
            and name not in view.unfit
            and (name not in heard or heard[name].vote.role not in (Role.VOTER, Role.STRANGER))
        ]

    def _candidates_due_for_turn(self) -> list[str]:
        """If this member has given up, return the fit candidates that have not given up since.

        They have never given up, or did so earlier. n1 gives up, and then n2. By then n1 is fit
        again, and if it went first as the order says, n3 would never be tried.
        """
        view = self._known.view
        if not view.has_given_up or view.chosen == self._known.name:
            return []
        return [name for name in self._fit_candidates() if not self._later_holders.get(name)]

    def _better_bidders(self) -> list[str]:
        """Return the candidates before this one, without those that seem to be out."""
        votes = self._known.votes
        line = self._bidding_order()
        # A member is out if it answers as a VOTER, which takes nothing, or if it is the last holder
        # and is silent. Any other silent one may be about to bid, and a STRANGER may only be
        # starting its plugin.
        return [
            name
            for name in line[: line.index(self._known.name)]
            if (votes[name].role is not Role.VOTER if name in votes else name != self.last_holder)
        ]

    def _hears_better_candidate(self) -> bool:
        """Whether one of the better candidates answers, and has started the resource's plugin."""
        votes = self._known.votes
        return any(
            name in votes and votes[name].role is Role.CANDIDATE and self._known.is_fresh(name)
            for name in self._better_bidders()
        )

    def _bidding_order(self) -> Sequence[str]:
        """Return the order in which the candidates bid: those that have just started come later.

        The votes tell who that is, so all agree. Membership does not: to a member that has just
        returned, all others are new. A member whose request has outlasted its restart keeps its
        place, because nobody else can win.
        """
        known = self._known
        view = known.view
        # The target of a move keeps its place however new it is.
        new = {
            name
            for name, (vote, asked_at) in known.heard.items()
            if vote.uptime is not None and vote.uptime + known.now - asked_at < known.terms.settle
        } - {view.chosen}
        if not new or self._has_leftovers():
            return view.order
        # The sort is stable, so the order still decides among equals.
        return sorted(view.order, key=lambda name: (name in view.unfit, name in new))

    def _has_leftovers(self) -> bool:
        return any(vote.leftovers for vote in self._known.votes.values())

    def _is_outdated(self, vote: Vote) -> bool:
        """Whether a vote is from an earlier round, or names a holder that has just let go."""
        known = self._known
        is_just_back = known.now < self.given_back_at + known.terms.step
        is_overtaken = is_just_back and vote.holder == self.last_holder
        return is_overtaken or vote.ballot.number < known.first_of_round

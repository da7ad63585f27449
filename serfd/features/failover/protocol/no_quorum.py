"""`NoQuorum`: whom a member waits for, and who gives way, when no majority of votes decides.

That is so without a quorum, which is the default, and with one that is too small for the voters. A
lease then never expires for lack of votes (without a quorum) or can be granted twice (with a small
one), so each side of a partition has a holder. A mistake here costs two holders on a healthy
network, or none; it has no effect on a lease with a majority.

Say there is no quorum, the order is n1, n2, n3, and n1 holds.

1. n1 is cut off, and its request expires at n2 and n3. n2 does not bid yet: n1 comes before it and
   has not failed, so it may still hold (`awaits_vote`).
2. n1 is declared failed. n2 takes over, and now both hold.
3. The network heals. Two voters of three refuse the ballots of n1, so it stops (`is_outvoted`).
   Otherwise both would go on holding, because neither lease expires.
"""

import math
from dataclasses import dataclass

from serfd.features.failover.protocol.grants import MARGIN
from serfd.features.failover.protocol.knowledge import Knowledge
from serfd.features.failover.protocol.succession import Succession
from serfd.features.failover.protocol.terms import RENEWALS
from serfd.protocol.wire.ballots import Role, Vote


@dataclass(eq=False, repr=False)
class NoQuorum:
    """The rules that stand in for a majority."""

    _known: Knowledge
    _succession: Succession
    woke_at: float = -math.inf
    """When this member last woke from a stall in its present holding."""

    # While the quorum is 0.

    def request_duration(self) -> float:
        """Return for how long the voters keep a request: no time is set aside for a stop."""
        return MARGIN * self._known.terms.term

    def confirmations(self) -> list[Vote]:
        """Return the votes of which any one confirms a holder: not its own, unless it is alone."""
        known = self._known
        if len(known.view.voters) == 1:
            return known.counted(known.votes.values())
        return known.counted(vote for vote in known.votes.values() if vote.voter != known.name)

    def is_replaced(self) -> bool:
        """Whether a living member says that it holds too, although its voter grants this one.

        This holder then leaves a job's work to that member. Say n1 holds and hears nothing, so it
        is declared failed, and n2 takes over. The ballots of n1 have still arrived, so the voters
        grant them. n2 ignores a failed rival, and takes the same votes for grants of its own. Each
        holder announces an occurrence of the job before it runs it, and skips one that another has
        announced. So if both went on, both might skip it. Only n2's own vote counts: if n2 is out
        of reach, it may not be doing the work either (leases.md §6).
        """
        for vote in self._known.answering:
            grants_this_member = vote.voter not in vote.rivals
            is_alive = vote.voter not in self._known.view.failed
            if _is_from_holder(vote) and grants_this_member and is_alive:
                return True
        return False

    # While the quorum is no majority of the voters.

    def awaits_vote(self) -> bool:
        """Whether a voter that has not granted may be the only one to know of a holder.

        A member waits for all living voters at first, and then for those that are likely to hold.
        n1 holds when n2 starts, whose own voter knows no request yet. If that one grant were
        enough, both would hold on a healthy network (leases.md §3, "Without a majority").
        """
        if self._has_majority():
            return False
        awaited = self._voters_yet_to_grant()
        if not self._waits_for_all_voters():
            awaited &= self._likely_holders()
        return bool(awaited)

    def could_take_over_from(self, holder: str) -> bool:
        """Whether this member would wait for nobody if a holder gave the lease back.

        Otherwise it must not ask. Say n2 cannot hear n1, which is drained. If n3 let go for n2,
        n2 would wait for n1, and n3 would either wait for n2, or start only to be asked again.
        n2 would not wait if n1 had the tag `unfit-KEY`, which says that it is unfit. But n1 may
        have no room for that tag.
        """
        if self._has_majority():
            return True
        silent = self._likely_holders() - self._fresh_voters()
        silent.discard(holder)
        return not silent

    def may_be_awaited(self) -> bool:
        """Whether a candidate that does not answer this member may be waiting for its vote."""
        # With a majority nobody waits for one voter, and in a young round silence means nothing.
        if self._has_majority() or self._waits_for_all_voters():
            return False
        candidates = self._known.view.order
        return not self._fresh_voters().issuperset(candidates)

    def bid_delay(self) -> float:
        """Return how much later this member bids, because a better one may be awaiting a vote.

        Say n1 and n2 cannot hear each other, so n1 waits for n2 before it bids. n3 hears both and
        waits for nobody, but should not win only to be asked for the resource.
        """
        known = self._known
        # After a reload, this member's previous lease may still keep the better one from bidding.
        if (
            self._has_majority()
            or known.view.is_reserved
            or not self._succession.hears_better_bidder()
        ):
            return 0.0
        # That is the better one's wait for all voters (`_waits_for_all_voters`), and a step to bid.
        return known.terms.term / RENEWALS + known.terms.step

    def yields_to_fitter_candidate(self) -> bool:
        """Whether this member is unfit, and should yield to a fit candidate without being asked.

        Say n1 holds without a majority and loses its link: n2 takes the address, and n1 would never
        hear of it. With a majority, n2 asks in time unless n1 has no room for its tag. n1 then lets
        go for a fit candidate that answers it.
        """
        known = self._known
        if not self._has_majority():
            return bool(self._succession.fitter_candidates())
        if not known.view.lacks_unfit_tag:
            return False
        rivals = self._succession.fitter_candidates()
        return any(rival in known.heard and known.is_fresh(rival) for rival in rivals)

    def is_outvoted(self) -> bool:
        """Whether this holder must give way to another one that it has met after a partition.

        The one that gives way is the one that has just woken from a stall, or the one that most
        voters refuse, or else the one that comes later in the order, once the other has settled.
        n1 was alone while n2 held with the vote of n3. When they meet, two of three voters refuse
        n1, so it stops (leases.md §3, "Without a majority").
        """
        known = self._known
        if self._has_majority():
            return False
        refusals = [vote for vote in known.votes.values() if known.rivals_in(vote)]
        has_just_woken = known.now < self.woke_at + known.terms.term
        # Whoever took over during the stall is the newer holder, so one refusal is enough.
        if has_just_woken:
            return bool(refusals)
        most_voters_refuse = 2 * len(refusals) > len(known.view.voters)
        if most_voters_refuse:
            return True
        other_holders = [vote.voter for vote in refusals if _is_from_holder(vote)]
        return any(known.view.outranks(holder, known.name) for holder in other_holders)

    def _voters_yet_to_grant(self) -> set[str]:
        """Return the living voters that are silent or refuse, except one that has just let go."""
        known = self._known
        living = {voter for voter in known.view.voters if voter not in known.view.failed}
        granting = {voter for voter, vote in known.votes.items() if not known.rivals_in(vote)}
        voters = living - granting
        was_just_given_back = known.now < self._succession.given_back_at + known.terms.term
        if was_just_given_back:
            voters.discard(self._succession.last_holder)
        return voters

    def _waits_for_all_voters(self) -> bool:
        """Whether the round is so young that any living voter may still answer."""
        known = self._known
        return known.now < known.round_began_at + known.terms.term / RENEWALS

    def _likely_holders(self) -> set[str]:
        """Return the members that may hold behind a broken link.

        Only membership, which asks through other members too, can say that one of them is gone.
        """
        known = self._known
        view = known.view
        last_holder = self._succession.last_holder
        # Those before this member in the order would have taken a free lease first, if willing.
        unwilling = {name for name, heard in known.heard.items() if heard.vote.role is Role.VOTER}
        likely = set(view.before(known.name)) - unwilling
        # The last holder may have let go unheard. Nobody would ever hold if this member waited for
        # one that is no candidate any more, or for one that waits for this member in turn.
        if last_holder in view.order and not view.outranks(known.name, last_holder):
            likely.add(last_holder)
        return likely

    def _fresh_voters(self) -> set[str]:
        """Return the voters that have answered in this round, and within the last half term."""
        return {name for name in self._known.votes if self._known.is_fresh(name)}

    def _has_majority(self) -> bool:
        """Whether the quorum is more than half of the voters, whether or not they answer."""
        return 2 * self._known.terms.quorum > len(self._known.view.voters)


def _is_from_holder(vote: Vote) -> bool:
    """Whether the voter says that it holds the resource itself."""
    return vote.holder == vote.voter

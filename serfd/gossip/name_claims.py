"""Settling claims to members' names: the name moves if only the new address answers a ping.

`claim_records` holds the state of each claim; here are the pings, the timers and the outcomes.
"""

from typing import Protocol

from serfd.config.settings import GossipConfig
from serfd.effects import Address
from serfd.gossip.claim_records import CLAIMS_MAX, Claim, Claims
from serfd.gossip.deadlines import ClaimDue, GossipContext
from serfd.gossip.member_table import MemberTable
from serfd.gossip.outbox import Outbox
from serfd.gossip.peer import Peer, socket_address
from serfd.gossip.prober import Prober
from serfd.wire.swim_messages import Alive, Dead, encode


class ClaimOutcomes(Protocol):
    """What follows from a claim."""

    def claim_upheld(self, held: Peer, claim: Claim) -> None:
        """The holder answered, so the name stays with it."""

    def claim_granted(self, claim: Claim) -> None:
        """The old address is silent, so the name moves to the claimant."""

    def dead(self, rumour: Dead, source: Address) -> None:
        """Both addresses are silent, so a death notice that has waited takes effect."""

    def suspicion_timeout_min(self) -> float:
        """Seconds that a suspect has to refute once enough members agree."""


class NameClaims:
    """All claims to members' names that are being settled."""

    def __init__(
        self,
        context: GossipContext,
        config: GossipConfig,
        table: MemberTable,
        *,
        prober: Prober,
        outbox: Outbox,
        outcomes: ClaimOutcomes,
    ) -> None:
        self._context = context
        self._config = config
        self._table = table
        self._prober = prober
        self._outbox = outbox
        self._outcomes = outcomes
        self._claims = Claims()
        context.sizes.add("claims", self._claims, CLAIMS_MAX)

    def raised(self, held: Peer, rumour: Alive) -> None:
        """A rumour places a member's name at another address."""
        if self._claims.is_news(rumour, self._context.time.now):
            self.ask_holder(held, rumour)

    def ask_holder(self, held: Peer, rumour: Alive) -> None:
        """Settle a claim by pinging both addresses, immediately and beside other claims."""
        now, timeout = self._context.time.now, self._config.probe_timeout
        patience: float = timeout
        if held.is_present:
            # A node that has just started has not yet heard from the member itself.
            interval = self._config.probe_interval
            patience = self._outcomes.suspicion_timeout_min() if held.is_known else interval
        claim = Claim(
            rumour,
            self._prober.next_seq(),
            now,
            claimant_seq=self._prober.next_seq(),
            deadline=now + max(patience, timeout),
            wait=timeout / 2,
        )
        self._claims.add(claim)
        self._ping_both(held, claim)

    def due(self, name: str) -> None:
        """The holder has not answered yet: ping again, ask others to ping, or decide."""
        claim, held = self._claims.open(name), self._table.get(name)
        assert claim is not None
        is_proven = claim.claimant_seq is None
        if held is None or self._context.time.now >= claim.deadline:
            self._claims.drop(name)
            if is_proven:
                self._grant(held, claim)
            elif claim.notice is not None:
                self._outcomes.dead(claim.notice, self._table.local.address)
            return
        self._ping_both(held, claim)
        is_overdue = self._context.time.now - claim.since >= self._config.probe_timeout
        if is_proven and is_overdue and not claim.is_spread:
            # Other members settle the claim by themselves, so let them start now.
            self._prober.ping_through_others(claim.seq, held)
            claim.is_spread = True
            self._spread(claim)

    def acked(self, seq: int) -> bool:
        """Whether this ack settles a claim against the claimant."""
        claim = self._claims.answered(seq, self._context.time.now)
        if claim is None:
            return False
        held = self._table.get(claim.rumour.node)
        self._context.timers.cancel(ClaimDue(claim.rumour.node))
        if held is not None:
            self._outcomes.claim_upheld(held, claim)
        return True

    def take_death_notice(self, rumour: Dead) -> bool:
        """Whether a claim to the name is open, so that the death of its holder is decided with it.

        The member may have moved instead of failed, which will be known in a moment.
        """
        claim = self._claims.open(rumour.node)
        if claim is None or rumour.node == rumour.accuser:
            return False
        if self._table.is_credible(rumour, self._context.time.now):
            claim.notice = rumour
            claim.hasten(max(claim.since + self._config.probe_timeout, self._context.time.now))
            due = self._context.timers.deadline(ClaimDue(rumour.node))
            assert due is not None
            self._context.timers.set(ClaimDue(rumour.node), min(due, claim.deadline))
        return True

    def holder_gone(self, peer: Peer) -> None:
        """A holder has failed or left.

        A restarted node may have claimed the name from a new address while the old one still
        answered; it need not wait for its next state exchange.
        """
        claim = self._claims.get(peer.name)
        if claim is not None and self._table.may_move(peer, self._context.time.now):
            self.ask_holder(peer, claim.rumour)

    def forget(self, name: str) -> None:
        """The holder is present again, so the claim is void."""
        self._claims.drop(name)
        self._context.timers.cancel(ClaimDue(name))

    def spread_open(self) -> None:
        """Gossip the open claims again, because a new member has joined."""
        for claim in self._claims.spread():
            self._spread(claim)

    def _ping_both(self, held: Peer, claim: Claim) -> None:
        self._prober.ping(claim.seq, held.name, held.address)
        if claim.claimant_seq is not None:
            there = socket_address(claim.rumour.addr, claim.rumour.port)
            self._prober.ping(claim.claimant_seq, held.name, there)
        self._context.timers.set(ClaimDue(held.name), claim.next_step(self._context.time.now))

    def _grant(self, held: Peer | None, claim: Claim) -> None:
        rumour = claim.rumour
        if held is not None:
            to = socket_address(rumour.addr, rumour.port)
            self._context.log.member(
                "moved",
                "%s has moved from %s to %s",
                held.name,
                held.address,
                to,
            )
            self._prober.abandon(held)
        self._outcomes.claim_granted(claim)

    def _spread(self, claim: Claim) -> None:
        # Under a name of its own, so that it does not replace the rumour about the holder.
        self._outbox.add_rumour(encode(claim.rumour), f"{claim.rumour.node}\0claim")

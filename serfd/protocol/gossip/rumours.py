"""Rumours about members: what this node believes, what it passes on, and its suspicions.

`MemberTable` decides what a rumour changes; here the decisions are carried out (spec/gossip 5).
"""

import logging
from collections.abc import Hashable, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import partial

from serfd.base.limits import MEMBERS_MAX, Bucket
from serfd.config.settings import GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.acks import AwaitedAcks
from serfd.protocol.gossip.allow_list import AllowList
from serfd.protocol.gossip.conflicts import Conflicts
from serfd.protocol.gossip.contact import Contact
from serfd.protocol.gossip.decisions import (
    Accused,
    AliveDecision,
    Conflict,
    Crowded,
    Doubted,
    Gone,
    Hearsay,
    Ignored,
    Refute,
    Revived,
    RumourRefused,
    Suspected,
)
from serfd.protocol.gossip.delegate import Delegate
from serfd.protocol.gossip.disputes import Dispute, Disputes
from serfd.protocol.gossip.incarnations import LEAP_MAX
from serfd.protocol.gossip.lifeguard import Suspicion, suspicion_timeout_min
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.outbox import Outbox
from serfd.protocol.gossip.pacing import Pacing
from serfd.protocol.gossip.peer import Peer, State, socket_address
from serfd.protocol.gossip.prober import Prober
from serfd.protocol.gossip.state_requests import StateRequests
from serfd.protocol.gossip.symptoms import Symptoms
from serfd.protocol.wire.swim_messages import Ack, Alive, Dead, NodeState, Suspect, encode

NAME_LOGGED_MAX = 128
"""Characters of a refused member's name that the log shows."""
DOUBTS_RATE = 1.0
"""State exchanges a second to which rumours with high incarnations may lead."""
DOUBTS_BURST = 4.0
"""Such state exchanges that may start at once."""
EVICTIONS_RATE = 10.0
"""Members a second that give way to new ones when the table is full. Each takes a millisecond."""
EVICTIONS_BURST = 100.0
"""Members that may give way to new ones at once."""
CANNOT_CONFIRM = 2
"""Members that cannot confirm a suspicion: the suspect and its first accuser (spec/gossip 7.2)."""


@dataclass(eq=False, repr=False)
class Rumours:
    """Believes, passes on and refutes rumours; runs the suspicions."""

    context: Context
    config: GossipConfig
    table: MemberTable
    _: KW_ONLY
    acks: AwaitedAcks
    pacing: Pacing
    allow_list: AllowList
    outbox: Outbox
    prober: Prober
    requests: StateRequests
    contact: Contact
    disputes: Disputes
    delegate: Delegate
    symptoms: Symptoms

    def __post_init__(self) -> None:
        self._local = self.table.local
        self._suspicions: dict[str, Suspicion] = {}
        self.suspects = self._suspicions.keys()
        self._last_pings = self.acks.open_pings("pinged suspects", MEMBERS_MAX, self._suspect_acked)
        self.context.sizes.add("suspicions", self._suspicions, lambda: len(self.table))
        self.context.sizes.add(
            "questions to suspects", self._last_pings, lambda: len(self._suspicions)
        )
        self._doubt_exchanges = Bucket(DOUBTS_RATE, DOUBTS_BURST)
        self._evictions = Bucket(EVICTIONS_RATE, EVICTIONS_BURST)
        self.conflicts = Conflicts(
            self.context,
            self.config,
            self.table,
            acks=self.acks,
            prober=self.prober,
            outbox=self.outbox,
            outcomes=self,
        )

    # Rumours of others.

    def alive(
        self, rumour: Alive, source: Address, *, is_news: bool = True, is_gossiped: bool = True
    ) -> Dispute | None:
        """A member is said to be alive; `is_news`: others may not know it yet.

        Without `is_gossiped`, the news of an unknown member goes only to the layer above.
        Return the dispute, if the member has to answer before the rumour is believed.
        """
        peer = self.table.get(rumour.node)
        if peer is not None and peer.is_alive_as(rumour):
            return None  # Most rumours are copies.
        # On the wire, port 0 stands for the receiver's own port.
        if rumour.port == 0:
            rumour = rumour._replace(port=self._local.port)
        if (peer is None or peer.addr != rumour.addr) and not self._is_let_in(rumour, source):
            return None
        # A member with an entry or a tombstone may need a dispute, and is always gossiped.
        if peer is not None or rumour.node in self.table.tombstones:
            return self._alive(rumour, source)
        return self._alive(rumour, source, is_news=is_news, is_gossiped=is_news and is_gossiped)

    def admit(
        self,
        states: Sequence[NodeState],
        source: Address,
        *,
        is_news: bool,
        is_gossiped: bool = True,
    ) -> int:
        """Take in the new members that these states begin with, and return their number.

        The outcome is that of `alive` for each, but they pass through each layer together, which
        takes much less CPU time. It stops at the first state that needs more than an entry.
        """
        table = self.table
        now = self.context.now
        rng = self.context.rng
        rumours: dict[str, Alive] = {}
        peers: list[Peer] = []
        for name, addr, port, meta, incarnation, state, versions in states:
            if state != State.ALIVE or not port or self.allow_list.refusal(addr):
                break
            rumour = Alive(incarnation, name, addr, port, meta, versions)
            if (peer := table.admit(rumour, now, rng)) is None:
                break
            peer.told_by = source
            rumours[name] = rumour
            peers.append(peer)
        if not peers:
            return 0
        if is_news and is_gossiped:
            self.outbox.add_rumours(zip(map(encode, rumours.values()), rumours, strict=True))
            for name in rumours:
                self.conflicts.forget(name)
        self.context.metrics.count("memberlist.msg.alive", len(peers))
        self.delegate.members_joined(peers, is_news=is_news)
        return len(peers)

    def suspect(self, rumour: Suspect, source: Address) -> None:
        """A member is said to be silent."""
        match self.table.suspect(rumour, self.context.now):
            case Ignored():
                pass
            case Doubted(peer, why):
                self._doubted(peer, why, source)
            case Refute(incarnation):
                self._refute(incarnation, f"a suspicion by {rumour.accuser}")
                # A peer's state names no accuser, so the merge has put in this node's name.
                accuser = source.host if rumour.accuser == rumour.node else rumour.accuser
                self.symptoms.accused(accuser, "suspected")
            case Accused(peer):
                suspicion = self._suspicions[peer.name]
                # Only a new accuser counts. It shortens the timeout, here and wherever it spreads.
                if suspicion.confirm(rumour.accuser):
                    self.spread(rumour)
                    self._set_suspicion_timer(peer.name, suspicion)
            case Suspected(peer):
                self.context.metrics.count("memberlist.msg.suspect")
                self._start_suspicion(peer, rumour)

    def dead(self, rumour: Dead, source: Address, watchers: Sequence[str] = ()) -> None:
        """A member is said to be dead or, by itself, to have left.

        `watchers` are those who have missed its heartbeats, if that has led to the verdict.
        """
        held = self.table.get(rumour.node)
        if held is None or not held.is_present:
            return  # Most rumours are copies.
        if rumour.accuser == rumour.node:
            self.conflicts.farewell_heard(held, rumour)
        # `Conflicts` calls this method again if both addresses stay silent.
        if self.conflicts.defers_death_notice(rumour):
            return
        if self._has_failed(rumour.accuser):
            # A partition heals while n1, from the other side, still gossips that n2 is dead. n2 was
            # on this side and is alive. So a failed accuser's notice is only a suspicion.
            self.suspect(Suspect(*rumour), source)
            return
        match self.table.dead(rumour, self.context.now):
            case Ignored():
                pass
            case Doubted(peer, why):
                self._doubted(peer, why, source)
            case Refute(incarnation):
                # This node has left and restarted. Its farewell is still around; nobody accuses it.
                if rumour.accuser == rumour.node:
                    what = "the farewell of an earlier life"
                    self._refute(incarnation, what, level=logging.INFO)
                else:
                    self._refute(incarnation, f"a death notice by {rumour.accuser}")
                    self.symptoms.accused(rumour.accuser, "declared failed")
            case Gone(peer):
                self._record_accusers(rumour, watchers)
                if peer.state is State.DEAD and peer.name not in self._suspicions:
                    self.outbox.rush()  # Only watchers decide without a suspicion.
                self._forget_suspicion(peer.name)
                contact = self.contact
                if source == self._local.address and (contact.is_lost or contact.is_deaf):
                    # This node's own verdict is doubtful. Once the network is back, the rumour
                    # would fail a healthy member everywhere, so it is not gossiped.
                    contact.doubt(peer)
                else:
                    self.spread(rumour)
                self.context.metrics.count("memberlist.msg.dead")
                self.delegate.member_left(peer)
                self.conflicts.holder_gone(peer)

    def ended_elsewhere(self, peer: Peer, *, has_left: bool, is_credible: bool) -> None:
        """A peer knows of the end of a member that is present here: ask the member.

        If it is silent, it is suspected. If the peer `is_credible`, it is gone at once, because it
        has had its time to refute there.
        """
        accuser = peer.name if has_left else self._local.name
        notice = Dead(peer.incarnation, peer.name, accuser)
        over = partial(self._death_dispute_over, notice, is_credible=is_credible)
        self.disputes.add(Dispute(peer, over, is_thorough=True))

    def answered(self, name: str, incarnation: int, source: Address) -> None:
        """A member that this node asked for its state says this about another, itself or this node.

        Call it before the entry is treated as a rumour.
        """
        refute = self.table.answered(name, incarnation, source, self.context.now)
        if refute is not None:
            self._refute(refute.incarnation, f"what {source} believes")

    def prune(self, name: str) -> None:
        """Forget a member that is still present, although the layer above has pruned it.

        Otherwise its return would be no news here, and the layer above would never list it again.
        """
        peer = self.table.get(name)
        if peer is not None and peer.is_present and peer is not self._local:
            self._forget_suspicion(name)
            self.conflicts.forget(name)
            self.table.bury(peer, self.context.now)

    def spread(self, rumour: Alive | Suspect | Dead, *, handle: Hashable | None = None) -> None:
        """Gossip a rumour, unless it would revive this node after its farewell."""
        if self.table.leaving and type(rumour) is Alive and rumour.node == self._local.name:
            # The others would report a join, and a failure once the process has ended.
            if handle is not None:
                self.outbox.waive(handle)
            return
        self.outbox.add_rumour(encode(rumour), rumour.node, handle)

    def _has_failed(self, name: str) -> bool:
        peer = self.table.get(name)
        # A tombstone does not say whether its member failed or left, so both count.
        return name in self.table.tombstones if peer is None else peer.state is State.DEAD

    def _is_let_in(self, rumour: Alive, source: Address) -> bool:
        """Whether the allow list contains a member's new address (spec/gossip 5.8)."""
        refusal = self.allow_list.refusal(rumour.addr)
        if refusal is not None:
            self.symptoms.drop("member", source, f"{rumour.node!r} at {refusal}")
        return refusal is None

    def _alive(
        self,
        rumour: Alive,
        source: Address,
        *,
        moves: bool = False,
        is_first_hand: bool = False,
        is_news: bool = True,
        is_gossiped: bool = True,
    ) -> Dispute | None:
        """Believe a rumour if it is right; `moves`: the name has moved to its address.

        Spec/gossip 5.3. A rumour about this node may have to be refuted. A rumour that places a
        member at another address is a name conflict.
        """
        match decision := self._decide(rumour, moves=moves, is_first_hand=is_first_hand or moves):
            case Revived():  # A pattern with fields would take several times as long.
                peer = decision.peer
                peer.told_by = source
                if peer.name in self._suspicions:
                    self._forget_suspicion(peer.name)
                    self.pacing.refuted(peer)
                if is_gossiped:
                    self.spread(rumour)
                self.context.metrics.count("memberlist.msg.alive")
                if decision.joined:
                    if is_news:
                        self.conflicts.forget(peer.name)
                    self.delegate.members_joined((peer,), is_news=is_news)
                elif decision.before is not None:
                    # The tags or the address have changed, as tags often do. The call is made for
                    # its side effect: the queue notes that `source` needs no copy.
                    self.outbox.rumours.is_copy(encode(rumour), source)
                    self.delegate.member_updated(peer, decision.before)
            case Ignored():
                pass
            case RumourRefused(why) | Crowded(_, why):
                self._refused(rumour.node, why, source)
            case Doubted(peer, why):
                self._doubted(peer, why, source)
            case Hearsay():
                return self._dispute_revival(rumour, source)
            case Refute(incarnation):
                self._refute(incarnation, f"an alive at {rumour.incarnation}")
            case Conflict(held, claimant):
                if held is self._local:
                    # It may be this node's earlier life. It is a rival only if it answers.
                    self.conflicts.ping_namesake(claimant)
                    self.delegate.name_conflict(held, claimant)
                elif not self.table.may_move(held, self.context.now):
                    # `dead_node_reclaim_time` still reserves the name, so this is only reported.
                    self.delegate.name_conflict(held, claimant)
                else:
                    self.conflicts.name_claimed(held, claimant)
        return None

    def _dispute_revival(self, rumour: Alive, source: Address) -> Dispute | None:
        """Believe a rumour about a member that has ended once the member itself is heard."""
        # This `Peer` is not in the table. It only keeps the rumour until the dispute is over.
        peer = Peer(rumour.node, rumour.addr, rumour.port, rumour.meta, rumour.vsn)
        peer.incarnation = rumour.incarnation
        peer.told_by = source
        # The member has sent the rumour itself, which is as good as an answer to a ping.
        if source == peer.address:
            return self._alive(rumour, source, is_first_hand=True)
        dispute = self.disputes.add(Dispute(peer, self._revival_dispute_over, is_thorough=False))
        # None: too many disputes are open, and a later state exchange brings the rumour again. If
        # this one was open already, the newest rumour is the one to believe in the end.
        if dispute is not None and dispute.peer.incarnation < peer.incarnation:
            dispute.peer = peer
        return dispute

    def _revival_dispute_over(self, dispute: Dispute) -> None:
        """List a member that had ended as alive again, if it has answered the dispute's pings."""
        peer = dispute.peer
        if dispute.has_answered:
            self._alive(peer.as_alive(), peer.told_by or peer.address, is_first_hand=True)

    def _death_dispute_over(self, notice: Dead, dispute: Dispute, *, is_credible: bool) -> None:
        """Apply a peer's death notice, or only suspect the member, if nobody could reach it."""
        peer = dispute.peer
        local = self._local
        # Unless another member has failed to reach it too, the fault may be this node's own.
        if dispute.has_answered or not dispute.is_nacked:
            return
        if self.table.get(peer.name) is not peer or peer.address != dispute.address:
            return  # The name has moved meanwhile.
        # That nack shows that this node is heard, so `dead` must not take it for cut off.
        self.prober.answered()
        if is_credible:
            self.dead(notice, local.address)
        else:
            self.suspect(Suspect(notice.incarnation, peer.name, local.name), local.address)

    def _decide(self, rumour: Alive, *, moves: bool, is_first_hand: bool) -> AliveDecision:
        """Let the table decide; if it is full, a member that never answered may give way."""
        now = self.context.now
        rng = self.context.rng
        decision = self.table.alive(rumour, now, rng, moves=moves, is_first_hand=is_first_hand)
        # Beyond the rate of replacements, the callers treat `Crowded` as a refusal.
        if type(decision) is not Crowded or not self._evictions.take(now):
            return decision
        silent = decision.peer
        was_present = silent.is_present
        self._forget_suspicion(silent.name)
        self.table.remove(silent, now)
        if was_present:
            self.delegate.member_left(silent)
        return self.table.alive(rumour, now, rng, moves=moves, is_first_hand=is_first_hand)

    def _refused(self, name: str, why: str, source: Address) -> None:
        self.symptoms.drop("member", source, f"{name[:NAME_LOGGED_MAX]!r}: {why}")

    def _doubted(self, peer: Peer, why: str, source: Address) -> None:
        """Ask a member about an incarnation that is too high to be believed because of a rumour."""
        self._refused(peer.name, why, source)
        may_ask = self._doubt_exchanges.take(self.context.now)
        if peer is self._local:
            # The rumour is about this node, so its sender is asked. If that member's state has the
            # same incarnation, `answered` refutes it; if not, there is nothing to refute.
            believer = self.table.at(source) if may_ask else None
            if believer is None:
                # The sender is no member, or the rate is used up. The rumour must be answered in
                # any case, and by now other members may have heard it too, so any of them is asked.
                self.requests.ask_any_soon()
                return
            peer = believer
        if may_ask:
            self.requests.ask(peer.address)

    def _refute(self, incarnation: int, what: str, *, level: int = logging.WARNING) -> None:
        alive = self.table.refute(incarnation)
        self.context.log.limited(
            level,
            "refuting",
            "Refuting %s (incarnation now %d)",
            what,
            alive.incarnation,
        )
        # Having to refute suggests that this node is the slow one; a higher score is worse.
        self.prober.change_health(+1)
        self.spread(alive)

    # Outcomes of name conflicts (`conflicts.ConflictOutcomes`).

    def name_moved(self, rumour: Alive) -> None:
        self._alive(rumour, socket_address(rumour.addr, rumour.port), moves=True)
        # Until now no gossip could reach the member there, nor other members that have moved too.
        self.requests.ask_any_soon()

    def name_kept(self, held: Peer, rumour: Alive) -> None:
        self.delegate.name_conflict(held, rumour)
        if held.name in self._suspicions and not self.context.timers.is_set(
            self._suspicion_due, held.name
        ):
            # A suspicion without a timer has run out, and `Conflicts` has held back the verdict.
            # The holder has answered since, so it gets new time to refute.
            self.context.call_later(self.suspicion_timeout_min(), self._suspicion_due, held.name)

    def name_contested(self) -> None:
        self.delegate.name_contested()

    def earlier_life_ended(self, rumour: Alive) -> None:
        """Raise the incarnation above that of an earlier life at another address.

        Otherwise rumours about the earlier life would be taken for rumours about this one.
        """
        # A lower incarnation is outdated already. From `LEAP_MAX` on, a rumour alone must not raise
        # this node's, or a forged one could use up all the numbers.
        if self._local.incarnation <= rumour.incarnation < LEAP_MAX:
            self.spread(self.table.refute(rumour.incarnation))

    # Suspicion.

    def suspicion_timeout_min(self) -> float:
        """Seconds that a suspect has to refute once enough members agree (spec/gossip 7.2)."""
        config = self.config
        return suspicion_timeout_min(len(self.table), config.probe_interval, config.suspicion_mult)

    def _suspicion_due(self, name: str) -> None:
        """The time of a suspect is up: ask it a last time, or declare it dead.

        n1 is deaf for a moment, suspects n2 and misses the refutation. It gets one answer from n3,
        and is cut off. That n2 is silent means nothing if all others are too, so n1 asks again
        until somebody answers, or it knows that it is cut off.
        """
        suspicion = self._suspicions[name]
        # If nobody has answered the connectivity check, the suspect's silence proves nothing. A
        # node that knows that it is cut off decides anyway, and its verdict is doubtful.
        is_void = (
            self.prober.answered_at < suspicion.connectivity_checked_at and not self.contact.is_lost
        )
        if is_void or suspicion.needs_last_ping(self.prober.acked_at):
            suspicion.connectivity_checked_at = self.contact.check()
            self._ask_suspect(name, suspicion)
        elif self.context.now >= suspicion.verdict_at:
            self._declare_dead(name)
        else:
            self._set_suspicion_timer(name, suspicion)

    def heard_again(self) -> None:
        """This node was not heard for a while, so its suspects may be alive and not know of it."""
        for name, suspicion in list(self._suspicions.items()):
            self._ask_suspect(name, suspicion)

    def _start_suspicion(self, peer: Peer, rumour: Suspect) -> None:
        needed = self.config.suspicion_mult - CANNOT_CONFIRM
        # With too few members to confirm, the shortest timeout applies from the start.
        if len(self.table) - CANNOT_CONFIRM < needed:
            needed = 0
        timeout_min = self.suspicion_timeout_min()
        suspicion = Suspicion(
            rumour.accuser,
            self.context.now,
            needed=needed,
            timeout_min=timeout_min,
            timeout_max=timeout_min * self.config.suspicion_max_timeout_mult,
        )
        self._suspicions[peer.name] = suspicion
        self._set_suspicion_timer(peer.name, suspicion)
        self.spread(rumour)
        self.context.log.debug("%s is suspected by %s", peer.name, rumour.accuser)

    def _forget_suspicion(self, name: str) -> None:
        suspicion = self._suspicions.pop(name, None)
        if suspicion is not None:
            self.context.timers.cancel_call(self._suspicion_due, name)
            self._last_pings.close(suspicion.last_ping_seq)

    def _set_suspicion_timer(self, name: str, suspicion: Suspicion) -> None:
        due = suspicion.verdict_at
        # The last ping goes out early, so that waiting for its ack does not delay the verdict.
        if suspicion.needs_last_ping(self.prober.acked_at):
            due -= self.config.probe_timeout
        self.context.timers.call_at(max(due, self.context.now), self._suspicion_due, name)

    def _ask_suspect(self, name: str, suspicion: Suspicion) -> None:
        """Ping a suspect before it is declared dead."""
        peer = self.table.get(name)
        assert peer is not None
        self._last_pings.close(suspicion.last_ping_seq)
        seq = self._last_pings.open(name)
        patience = self.config.probe_timeout + self.pacing.ack_delay(peer)
        suspicion.ask(seq, self.context.now, patience=patience)
        self.prober.ping_suspect(seq, peer)
        self._set_suspicion_timer(name, suspicion)

    def _suspect_acked(self, name: str, ack: Ack) -> None:
        """A suspect is alive, but this node has missed its refutation: ask it for its state."""
        self._last_pings.close(ack.seq)
        suspicion = self._suspicions[name]
        peer = self.table.get(name)
        assert peer is not None
        suspicion.restart(self.context.now)
        self._set_suspicion_timer(name, suspicion)
        self.requests.ask(peer.address)

    def _record_accusers(self, rumour: Dead, watchers: Sequence[str]) -> None:
        suspicion = self._suspicions.get(rumour.node)
        accusers = watchers or (suspicion.accusers if suspicion else ())
        self.symptoms.check_delay(self.context.timers.earliest)
        self.symptoms.failed(rumour.node, rumour.accuser, accusers, is_cut_off=self.contact.is_lost)

    def _declare_dead(self, name: str) -> None:
        peer = self.table.get(name)
        assert peer is not None
        assert peer.state is State.SUSPECT
        suspicion = self._suspicions[name]
        self.context.log.member(
            "failed",
            "Marking %s as failed, suspect timeout reached (%d peer confirmations)",
            name,
            suspicion.confirmations,
        )
        if not suspicion.is_confirmed:
            self.context.metrics.count("memberlist.degraded.timeout")
        self.dead(Dead(peer.incarnation, name, self._local.name), self._local.address)

"""Contact: whether anybody answers this node, and which of its verdicts are doubtful.

To a node that has lost its network, all members seem to fail, one after the other. A mass failure
looks the same, except that somebody still answers. So a node that gets no answers pings many
members at once, in a connectivity check. A failure that it declares meanwhile is doubtful until the
member has been silent in several checks that others have answered.

After a mass failure, most gossip goes to dead members, and survivors may not hear of each other. So
a node asks for the state of one that pings it but is not listed as alive.

This class also keeps the node's `Standing`, and asks for states while the standing wants one.
"""

import math
from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass
from itertools import islice

from serfd.base.bounded import BoundedMap
from serfd.base.limits import Bucket
from serfd.config.settings import GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.acks import AwaitedAcks
from serfd.protocol.gossip.lifeguard import Lag
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.pacing import Pacing
from serfd.protocol.gossip.peer import Peer, State
from serfd.protocol.gossip.prober import Prober
from serfd.protocol.gossip.standing import Standing
from serfd.protocol.gossip.state_requests import StateRequests
from serfd.protocol.wire.swim_messages import Ack

CHECKED_MEMBERS = 32
"""The most random alive members that one connectivity check pings. It also pings up to as many
whose failure is doubtful."""
CHECKED_WHILE_LATE = 2
"""The same in a node that is short of CPU time, which explains the missing answers."""
CHECK_PINGS_MAX = 2 * CHECKED_MEMBERS + 1
"""Pings of one connectivity check, with one to the member that has answered last."""
REPEATS_MAX = 4
"""Pings of a connectivity check to each member, if there are few: one is too easily lost."""
CHECK_AFTER_INTERVALS = 1.5
"""Probe intervals without an answer after which connectivity is checked: a probe has had none."""
CHECKS_UNTIL_CERTAIN = 5
"""Checks that others answer, after which the failure of a silent member is certain."""
DOUBTFUL_MAX = 8192
"""Doubtful failures that are kept; of more, the oldest are not checked again."""
CATCH_UP_MEMBERS = 3
"""Members that are asked for their state after this process was suspended."""
ABSENT_MAX = 16
"""Members that are not listed as alive, and whose answers to pings are awaited."""
MISSING_INTERVALS = 3
"""Probe intervals after which a node that has pinged this one is asked, if it is still missing."""
NOTICES_MAX = 16
"""Members that are told of their own end in one probe interval. One notice from any node is enough,
and each further sign of life brings another."""


@dataclass(eq=False, repr=False)
class Contact:
    """Checks connectivity while nobody answers, and afterwards the failures of that time."""

    context: Context
    config: GossipConfig
    table: MemberTable
    _: KW_ONLY
    acks: AwaitedAcks
    pacing: Pacing
    prober: Prober
    requests: StateRequests
    lag: Lag

    def __post_init__(self) -> None:
        self.doubtful: BoundedMap[str, tuple[Peer, int]] = self.context.sizes.mapping(
            "doubtful failures", DOUBTFUL_MAX
        )
        """Members declared failed while nobody answered, each with the checks that remain."""
        self.standing = Standing.FOUNDING
        self.woke_at = -math.inf
        """When this process last went on after a pause in which it may have missed news."""
        self.silent_since = math.inf
        """From when on this node's gossip may have reached nobody, if it has been cut off. The
        layer above resets it when it has dealt with that."""
        self._first_state_at = math.inf
        self._running_joins = 0
        self._check_pings = self.acks.open_pings("connectivity pings", CHECK_PINGS_MAX, self._acked)
        self._check_began_at = -math.inf
        self._absent_pings = self.acks.open_pings(
            "pinged absent members", ABSENT_MAX, self._absent_acked
        )
        self._state_asked_at = -math.inf
        self._missing: tuple[str, Address, float] | None = None
        """A node that has pinged this one but is not listed as alive: its name, its address, and
        when to ask it for its state."""
        self._end_notices = Bucket(NOTICES_MAX / self.config.probe_interval, NOTICES_MAX)

    @property
    def is_lost(self) -> bool:
        """Whether nobody has answered for so long that a connectivity check has failed too."""
        return self.context.now - self.prober.answered_at > self.prober.silence_max

    @property
    def is_deaf(self) -> bool:
        """Whether no packet has arrived for as long, so that no refutation can have either."""
        return self.context.now - self.prober.last_packet_at > self.prober.silence_max

    def expect_state(self) -> None:
        """This node belongs to a cluster that it has not met since it started."""
        self.standing = self.standing.cluster_expected()

    def doubt(self, peer: Peer) -> None:
        """A member is declared failed although nobody answers, or only over TCP."""
        self.standing = self.standing.failure_doubted()
        # What was queued just before the last answer had yet to be gossiped.
        last_heard_at = self.prober.answered_at - self.config.gossip_interval
        self.silent_since = min(self.silent_since, last_heard_at)
        self.doubtful[peer.name] = (peer, CHECKS_UNTIL_CERTAIN)

    def check(self) -> float:
        """Check connectivity, unless a check is under way. Return when the check began."""
        if self.context.now >= self._check_began_at + self.config.probe_timeout:
            self._count_checks()
            self._check_connectivity()
        return self._check_began_at

    def woke_up(self, seconds_lost: float) -> None:
        """This process was suspended, or had no CPU: ask members for what it missed."""
        if not self.table.anyone_else:
            return
        self.context.log.warning(
            "This process had no CPU time for %.0f s: asking other members what it missed",
            seconds_lost,
        )
        self.standing = self.standing.woke_up()
        # This also keeps `probe_due` from adding a request to those below.
        self.woke_at = self._state_asked_at = self.context.now
        # Several, because some of them may be gone.
        for peer in self.table.choose_alive(CATCH_UP_MEMBERS, self.context.rng):
            self.requests.ask(peer.address, peer.name)

    def settled(self, name: str) -> None:
        """A member is back, or has left."""
        self.doubtful.pop(name, None)

    def ping_absent(
        self, places: Iterable[tuple[str, Address]], acked: Callable[[str], bool]
    ) -> None:
        """Ping members that are not listed as alive; answers to earlier such pings no longer count.

        `acked` gets the name of each that answers, until it returns True.
        """
        self._absent_pings.close_all()
        for name, address in places:
            self.prober.ping(self._absent_pings.open((name, acked)), name, address)

    def pinged_by(self, name: str, source: Address) -> None:
        """A node that takes this one for a member has pinged it."""
        # Gossip may yet bring the news that the sender is alive, so `probe_due` asks it only later,
        # and only if it is still missing. One such node is remembered at a time.
        if self._missing is None and name and self._is_missing(name, source):
            due = self.context.now + MISSING_INTERVALS * self.config.probe_interval
            self._missing = name, source, due
            # A node that has just started asks at once: all the nodes that it joins may have
            # restarted too, and know nothing of the cluster that the sender belongs to.
            if self.standing in (Standing.JOINING, Standing.MEETING):
                self.requests.ask(source)
        elif (peer := self.table.get(name)) is not None and peer.state is State.LEFT:
            self.may_be_back(name)

    def may_be_back(self, name: str) -> None:
        """There is a sign of life of a member. If it is listed as ended, tell it so.

        n3 leaves, starts again at incarnation 1, and joins n1, which has restarted and does not
        know of the leave. All others take the rumour that n3 is alive for an old one. No gossip
        tells n3 of its end, so it could not refute that before its next state exchange.
        """
        peer = self.table.get(name)
        if peer is None or peer.is_present or peer is self.table.local:
            return
        if self._end_notices.take(self.context.now):
            self.prober.tell_of_end(peer)

    @property
    def is_joining(self) -> bool:
        """Whether a join is under way."""
        return self._running_joins > 0

    def count_joins(self, change: int) -> None:
        """A join has begun (1) or ended (-1)."""
        self._running_joins += change
        if not self._running_joins:
            self.standing = self.standing.meeting_over()

    def state_merged(self, *, asked: bool) -> None:
        """Another node's full state was merged; `asked`: this node has asked for it."""
        if not self.standing.has_met:
            self._first_state_at = self.context.now
        self.standing = self.standing.state_merged(asked=asked, is_join_running=self.is_joining)
        # If the new standing still wants a state, `probe_due` may ask for one at once.
        self._state_asked_at = -math.inf
        self.prober.answered()

    def probe_due(self) -> None:
        """A probe is due: check connectivity, and ask for a state, if there is a need."""
        now = self.context.now
        config = self.config
        # After the first state, the other addresses of a join get a probe timeout to answer.
        if now >= self._first_state_at + config.probe_timeout:
            self.standing = self.standing.meeting_over()
        if self._missing is not None and now >= self._missing[2]:
            name, address, _ = self._missing
            self._missing = None
            if self._is_missing(name, address):
                self.requests.ask(address)
        # The pings of the last check may still be answered.
        if now < self._check_began_at + config.probe_timeout:
            return
        self._count_checks()
        # Silence counts only if a probe has missed its ack since the last one was acked. But a node
        # that is short of CPU time waits so long for an ack that it would seem cut off
        # before it misses one, so it checks without that sign.
        is_unanswered = self.prober.ack_missed_at > self.prober.acked_at or self.lag.is_late
        silent_intervals = (now - self.prober.answered_at) / config.probe_interval
        if self.doubtful or (is_unanswered and silent_intervals > CHECK_AFTER_INTERVALS):
            self._check_connectivity()
        # Ask again when the last exchange has had its time, but not while nobody answers.
        is_state_due = (
            self.standing.wants_state and now >= self._state_asked_at + config.tcp_timeout
        )
        if is_state_due and self.table.anyone_else and not self.is_lost:
            self._state_asked_at = now
            self.requests.ask_any()

    def acked_late(self, peer: Peer, ack: Ack) -> None:
        """A member has answered a ping whose probe or check is over, so this node is still heard.

        It does not count if this node is short of CPU time. Such a node reads refutations late too,
        so the failures that it declares must stay doubtful.
        """
        if not self.lag.is_late:
            self._acked(peer, ack)

    def _acked(self, peer: Peer, _: Ack) -> None:
        self.prober.answered(peer)
        if self.standing.wants_state or peer.name in self.doubtful:
            # Either this node needs any member's state, or a member that it has declared failed is
            # alive. If that one lists this node as failed too, gossip brings no refutation.
            self.requests.ask(peer.address)

    def _absent_acked(self, subject: tuple[str, Callable[[str], bool]], _: Ack) -> None:
        name, acked = subject
        if acked(name):
            self._absent_pings.close_all()

    def _is_missing(self, name: str, address: Address) -> bool:
        peer = self.table.get(name)
        return peer is None or (peer.state is State.DEAD and peer.address == address)

    def _count_checks(self) -> None:
        """Count the last check against the doubtful members if anybody has answered since."""
        # An answer over TCP counts when its probe ends, which may be the moment of the check.
        is_answered = self.prober.answered_at >= self._check_began_at
        # A member that was still present got several pings, but has missed only one check.
        for peer in dict.fromkeys(self._check_pings.subjects()):
            if peer.name in self.doubtful:
                # Putting it back last lets the next check reach the others.
                _, checks = self.doubtful.pop(peer.name)
                if is_answered:
                    checks -= 1
                # With no checks left, the member stays out of `doubtful`: its failure is certain.
                if checks:
                    self.doubtful[peer.name] = (peer, checks)
        self._check_pings.close_all()

    def _check_connectivity(self) -> None:
        """Ping random members, the one that answered last, and those whose failure is doubtful."""
        self._check_began_at = self.context.now
        prober = self.prober
        count = CHECKED_WHILE_LATE if self.lag.is_late else CHECKED_MEMBERS
        present = self.table.choose_alive(count, self.context.rng)
        # Among thousands of dead members, chance would rarely find the same survivor again.
        last = prober.last_answerer
        if last is not None and last.is_present and last not in present:
            present.append(last)
        # With fewer members than `count`, the spare pings repeat the list, up to `REPEATS_MAX`.
        for peer in present * min(REPEATS_MAX, max(1, count // max(1, len(present)))):
            prober.ping(self._open_ping(peer), peer.name, peer.address)
        for peer, _ in islice(self.doubtful.values(), count):
            prober.ping_suspect(self._open_ping(peer), peer)
            # Others answer, but only over TCP. No ack or refutation can come in a packet then.
            if self.is_deaf and not self.is_lost:
                self.requests.ask(peer.address, peer.name)

    def _open_ping(self, peer: Peer) -> int:
        seq = self._check_pings.open(peer)
        self.pacing.sent(seq, peer)
        return seq

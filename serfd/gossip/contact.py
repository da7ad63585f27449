"""Contact: whether anybody answers this node, and which of its verdicts are doubtful.

To a node that has lost its network, all members seem to fail, one after the other. A mass failure
looks the same, except that somebody still answers. So a node that gets no answers pings many
members at once, in a connectivity check. A failure that it declares meanwhile is doubtful until the
member has been silent in several checks that others have answered.

After a mass failure, most gossip goes to dead members, and survivors may not hear of each other. So
a node asks for the state of one that pings it but is not listed as alive.
"""

import math
from itertools import islice

from serfd.bounded import BoundedMap
from serfd.config.settings import GossipConfig
from serfd.effects import Address
from serfd.gossip.acks import AwaitedAcks
from serfd.gossip.deadlines import GossipContext
from serfd.gossip.exchanges import Exchanges
from serfd.gossip.member_table import MemberTable
from serfd.gossip.peer import Peer, State
from serfd.gossip.prober import SILENCE_INTERVALS, Prober
from serfd.wire.swim_messages import Ack

CHECKED_MEMBERS = 32
"""Present members, and as many doubtful ones, that are pinged in one connectivity check."""
CHECK_PINGS_MAX = 2 * CHECKED_MEMBERS + 1
"""Pings of one connectivity check, with one to the member that has answered last."""
REPEATS_MAX = 4
"""Pings of a connectivity check to each member, if there are few: one is too easily lost."""
CHECK_AFTER_INTERVALS = 1.5
"""Probe intervals without an answer after which connectivity is checked: a probe has had none."""
CHECKS = 5
"""Checks that others answer, after which the failure of a silent member is certain."""
DOUBTFUL_MAX = 8192
"""Doubtful failures that are kept; of more, the oldest are not checked again."""
ASKED_MAX = 3
"""Doubtful members that are asked for their state in one connectivity check."""
MISSING_INTERVALS = 3
"""Probe intervals after which a node that has pinged this one is asked, if it is still missing."""


class Contact:
    """Checks connectivity while nobody answers, and afterwards the failures of that time."""

    def __init__(
        self,
        context: GossipContext,
        config: GossipConfig,
        table: MemberTable,
        *,
        acks: AwaitedAcks,
        prober: Prober,
        exchanges: Exchanges,
    ) -> None:
        self._context = context
        self._config = config
        self._table = table
        self._prober = prober
        self._exchanges = exchanges
        self.doubtful: BoundedMap[str, tuple[Peer, int]] = context.sizes.mapping(
            "doubtful failures", DOUBTFUL_MAX
        )
        """Members declared failed while nobody answered, each with the checks that remain."""
        self.lacks_state = False
        """Whether this node needs another node's full state; it asks as soon as it knows one."""
        self.has_met = False
        """Whether another node's full state was ever merged."""
        self.is_meeting = False
        """Whether the first state has come, but other addresses of a join may still answer. The
        first may be from a node that has just restarted too. This lasts two probe intervals at
        most."""
        self.was_away = False
        """Whether this node has slept or was cut off since it last got a state on request."""
        self._met_at = math.inf
        self._joins = 0
        self._pings = acks.open_pings("connectivity pings", CHECK_PINGS_MAX, self._acked)
        """The pings of the last connectivity check."""
        self._checked_at = -math.inf
        self._asked: set[str] = set()
        self._state_asked_at = -math.inf
        self._missing: tuple[str, Address, float] | None = None
        """One such node, with the time at which it is asked."""

    @property
    def is_lost(self) -> bool:
        """Whether nobody has answered for so long that a connectivity check has failed too."""
        return self._silent_intervals > SILENCE_INTERVALS

    def expect_state(self) -> None:
        """This node belongs to a cluster that it has not met since it started."""
        self.lacks_state = True

    def doubt(self, peer: Peer) -> None:
        """A member is declared failed although nobody answers."""
        self.lacks_state = self.was_away = True
        self.doubtful[peer.name] = (peer, CHECKS)

    def woke_up(self) -> None:
        """This process was suspended for so long that members may have ended unnoticed."""
        self.was_away = True

    def settled(self, name: str) -> None:
        """A member is back, or has left."""
        self.doubtful.pop(name, None)

    def pinged_by(self, name: str, source: Address) -> None:
        """A node that takes this one for a member has pinged it."""
        if self._missing is None and name and self._is_missing(name, source):
            due = self._context.time.now + MISSING_INTERVALS * self._config.probe_interval
            self._missing = name, source, due
            # All nodes that this one joins may have restarted too.
            if self.is_meeting or (self.lacks_state and not self.has_met):
                self._exchanges.ask_member(source)

    def count_joins(self, change: int) -> None:
        """A join has begun (1) or ended (-1)."""
        self._joins += change
        self.is_meeting &= self._joins > 0

    def state_merged(self, *, asked: bool) -> None:
        """Another node's full state was merged; if not `asked`, a join of this node may follow."""
        if self.lacks_state and not self.has_met:
            self.is_meeting, self._met_at = self._joins > 0 or not asked, self._context.time.now
        self.has_met = True
        self.was_away &= not asked
        self.lacks_state = False
        self._state_asked_at = -math.inf
        self._prober.answered()

    def probe_due(self) -> None:
        """A probe is due: check connectivity, and ask for a state, if there is a need."""
        now, config = self._context.time.now, self._config
        self.is_meeting &= now < self._met_at + config.probe_timeout
        if self._missing is not None and now >= self._missing[2]:
            (name, address, _), self._missing = self._missing, None
            if self._is_missing(name, address):
                self._exchanges.ask_member(address)
        if now < self._checked_at + config.probe_timeout:
            return
        self._count_checks()
        is_unanswered = self._prober.missed_at > self._prober.acked_at
        if self.doubtful or (is_unanswered and self._silent_intervals > CHECK_AFTER_INTERVALS):
            self._check_connectivity()
        may_ask = now >= self._state_asked_at + config.tcp_timeout
        if self.lacks_state and may_ask and self._table.anyone_else and not self.is_lost:
            self._state_asked_at = now
            self._exchanges.exchange_now()

    def _acked(self, peer: Peer, _: Ack) -> None:
        self._prober.answered(peer)
        has_room = len(self._asked) < ASKED_MAX and peer.name not in self._asked
        if (self.lacks_state or peer.name in self.doubtful) and has_room:
            # Gossip will not bring its refutation if it lists this node as failed.
            self._asked.add(peer.name)
            self._exchanges.ask_member(peer.address)

    @property
    def _silent_intervals(self) -> float:
        return (self._context.time.now - self._prober.answered_at) / self._config.probe_interval

    def _is_missing(self, name: str, address: Address) -> bool:
        peer = self._table.get(name)
        return peer is None or (peer.state is State.DEAD and peer.address == address)

    def _count_checks(self) -> None:
        """Count the last check against the doubtful members if anybody has answered since."""
        is_answered = self._prober.answered_at > self._checked_at
        for peer in self._pings.subjects():
            if peer.name in self.doubtful:
                # Putting it back last lets the next check reach the others.
                _, checks = self.doubtful.pop(peer.name)
                if is_answered:
                    checks -= 1
                if checks:
                    self.doubtful[peer.name] = (peer, checks)
        self._pings.close_all()

    def _check_connectivity(self) -> None:
        self._checked_at = self._context.time.now
        self._asked.clear()
        prober = self._prober
        present = self._table.choose_alive(CHECKED_MEMBERS, self._context.rng)
        # Among thousands of dead members, chance would rarely find the same survivor again.
        if (last := prober.answered_by) is not None and last.is_present and last not in present:
            present.append(last)
        for peer in present * min(REPEATS_MAX, max(1, CHECKED_MEMBERS // max(1, len(present)))):
            prober.ping(self._pings.open(peer), peer.name, peer.address)
        for peer, _ in islice(self.doubtful.values(), CHECKED_MEMBERS):
            prober.ping_suspect(self._pings.open(peer), peer)

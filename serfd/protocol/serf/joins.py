"""`Joins`: the joins that the program running this node has asked for (spec/serf 7).

A joined member answers with its state, which has recent user events. A join with `replay` delivers
those; for one without, they are past. This module tells the merging of states which case applies.
"""

import math
from collections import Counter
from collections.abc import Collection, Container, Iterable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import NamedTuple

from serfd.base.errors import CommandError
from serfd.protocol.context import Context
from serfd.protocol.effects import Address, Command
from serfd.protocol.gossip.join import JoinRun
from serfd.protocol.gossip.memberlist import Memberlist
from serfd.protocol.serf.leaving import Leaving, Stage
from serfd.protocol.serf.membership import Membership

ECHO_TIME = 5.0
"""Seconds after a start in which gossip may still repeat what this node handled before."""
PAST_WINDOW = 1.0
"""Seconds from the first answer to a join in which the events of further answers are past, too. A
later answer may bring events that were sent when this node had already joined."""


class Joined(NamedTuple):
    """The outcome of a join."""

    contacted: int
    """How many addresses answered."""
    failures: tuple[str, ...]
    """One error message for each address that did not answer."""


class JoinAsked(NamedTuple):
    """Identifies a join from `Joins.start`; the gossip layer returns it when the join ends."""

    command: Command[Joined]
    replay: bool


@dataclass(eq=False, repr=False)
class Joins:
    """Starts the joins, and announces this node when a member has answered."""

    context: Context
    memberlist: Memberlist
    membership: Membership
    leaving: Leaving
    _: KW_ONLY
    skips_history: bool
    """Whether this node is to join without replay, and does not know what it has handled."""
    is_meant_to_join: bool
    reports_missed: bool
    """Whether the events in their states are reported as missed, and not just ignored."""

    def __post_init__(self) -> None:
        # A node that is not about to join would miss new events and queries for nothing.
        self._echoes_until = self.context.now + (ECHO_TIME if self.is_meant_to_join else 0)
        self._past_until = math.inf
        """Until when, in monotonic seconds, the events in answers to a join count as past."""
        self._answered_at = -math.inf
        self._running_by_replay: Counter[bool] = Counter()
        self._former_cluster: frozenset[str] = frozenset()
        self.former_peers: frozenset[str] = frozenset()
        """After a restart without replay: the former members that no state has listed yet."""
        self._return_until = -math.inf
        self.may_have_handled_more = False
        """Whether the snapshot may lack events that this node has handled."""
        self.outage_ends_at = 0
        """In that case, the event clock in the first state. An earlier event may also be a new one
        from a sender whose clock is behind, but listing that is better than a second run."""
        self._replays_only_among: frozenset[str] = frozenset()

    def skip_missed(self, former_peers: frozenset[str]) -> None:
        """Take what these members have had during this node's outage for past."""
        self.skips_history = True
        self._former_cluster = frozenset()
        self.former_peers = former_peers

    def resume(self, former_peers: frozenset[str], *, unmet: frozenset[str]) -> None:
        """Replay what these members have had during a restart.

        Those that are `unmet` since a reboot or a long outage may still have events from that.
        """
        self.skips_history = False
        self._replays_only_among = former_peers
        self.former_peers = former_peers & unmet

    def meets_former_peers(self, listed: Iterable[str]) -> bool:
        """Whether a state that lists these members may have events from this node's outage.

        The first state is not enough: it may come from a host that has just booted too, or from
        one that has itself missed an event.
        """
        met = self.former_peers.intersection(listed) if self.former_peers else frozenset()
        if self.may_have_handled_more:
            # A member beyond a partition may be the only one that has such an event.
            table = self.memberlist.table
            met = frozenset(name for name in met if (peer := table.get(name)) and peer.is_present)
        if met:
            self.former_peers -= met
            self._return_until = self.context.now + ECHO_TIME
        return bool(met) or self.is_returning

    def answered_again(self, listed: Container[str]) -> None:
        """Note an answer to a join of a node that was, or may have been, in a cluster already.

        If that lists this node, a partition may be healing, so its past events were missed here.
        """
        if self.memberlist.local.name in listed:
            self._return_until = self.context.now + ECHO_TIME

    def meets_other_cluster(self, listed: Collection[str], *, join: bool) -> bool:
        """Whether a node that `resume`s has got its first states from a cluster that is not its."""
        if not self._replays_only_among.isdisjoint(listed):
            self._replays_only_among = frozenset()
        own_name = self.memberlist.local.name  # A node may join itself.
        if not self._replays_only_among or all(name == own_name for name in listed):
            return False
        return not self.has_met or (join and self.has_just_joined)

    @property
    def has_met(self) -> bool:
        """Whether another node's state has been merged."""
        return self.memberlist.contact.standing.has_met

    @property
    def is_returning(self) -> bool:
        """Whether the events that this node takes for past were meant for it."""
        return self.reports_missed and self.context.now <= self._return_until

    def is_from_outage(self, ltime: int) -> bool:
        """Whether a gossiped event is older than this node's return, although a peer lacked it."""
        return ltime < self.outage_ends_at and self.is_returning

    def expect_echoes(self) -> None:
        """This node was a member just now, so gossip may repeat what it has handled."""
        self._echoes_until = self.context.now + ECHO_TIME

    def replay_only_in(self, former_cluster: frozenset[str]) -> None:
        """Skip past events, unless the first state, or an answer to a join, has one of these.

        A snapshot that was written under another name may belong to a container that was created
        anew, or to a disk image. Only the cluster that answers shows whether this node was in it.
        """
        self.skips_history = True
        self._former_cluster = former_cluster

    @property
    def cannot_tell_past_yet(self) -> bool:
        """Whether this node cannot tell past events from new ones until it has met another."""
        return self.skips_history and not self.has_met

    @property
    def takes_first_state(self) -> bool:
        """Whether this node has met nobody, and will deliver the events in the first state."""
        may_skip = self.skips_history or self._running_by_replay[False] > 0
        has_former_peers = self.former_peers or self._replays_only_among
        return not (self.has_met or may_skip or has_former_peers)

    @property
    def ignores_gossip(self) -> bool:
        """Whether gossiped events and queries may be from before a restart."""
        return self.cannot_tell_past_yet and self.context.now < self._echoes_until

    @property
    def has_just_joined(self) -> bool:
        """Whether a member has answered a join within the last `PAST_WINDOW` seconds."""
        return self._answered_at >= self.reports_handled_before

    @property
    def reports_handled_before(self) -> float:
        # A state lists digests of handled events, which a joining node takes for past. An event of
        # the last `PAST_WINDOW` is left out: it may have been sent after another member answered
        # that join, and the joining node must then deliver it.
        return self.context.now - PAST_WINDOW

    def ignores_past_events(self, *, join: bool) -> bool:
        """Whether the events in a peer's state are ignored; `join`: it belongs to a join.

        A member that has known this node may send its state before this node could join, or before
        the answer to that join. The first state counts as an answer, whatever it belongs to.

        Call it once for each state: it also records the time of an answer.
        """
        now = self.context.now
        is_joining_without_replay = self._running_by_replay[False] > 0
        is_first = not self.has_met
        is_answer = join or (is_first and is_joining_without_replay)
        # Any answer may be the cluster's: the first may come from a node that has just started too.
        if (is_first or is_joining_without_replay) and any(
            map(self.memberlist.table.get, self._former_cluster)
        ):
            self.context.log.info("The snapshot lists members of this cluster: replaying events")
            self._former_cluster = frozenset()
            self.skips_history = False
            self._past_until = -math.inf  # also for further answers to the joins that are running
        # The first answer opens `PAST_WINDOW`. If no other member is known, the answer came from
        # this node itself, whose own address may be in the join list; that does not count.
        if is_answer and self.memberlist.table.anyone_else:
            self._past_until = min(self._past_until, now + PAST_WINDOW)
            self._answered_at = now
        # This node does not know what it has handled before, so the first state is all past even if
        # no join runs, unless a join has asked for replay.
        if self.cannot_tell_past_yet and not self._running_by_replay[True]:
            return True
        return is_answer and is_joining_without_replay and now <= self._past_until

    def start(self, addresses: Sequence[Address], *, replay: bool) -> Command[Joined]:
        """Exchange state with each address. With `replay`, recent user events are emitted."""
        command: Command[Joined] = Command(f"join {', '.join(map(str, addresses))}")
        if self.leaving.stage is not Stage.ALIVE:
            error = CommandError("Serf can't Join after Leave or Shutdown")
            self.context.finish(command, error)
            return command
        self._running_by_replay[replay] += 1
        if not replay:
            self._past_until = math.inf
        self.memberlist.join(addresses, handle=JoinAsked(command, replay))
        return command

    def over(self, asked: JoinAsked, join: JoinRun) -> None:
        """Finish a join whose addresses were all tried; announce this node if any has answered."""
        self._running_by_replay[asked.replay] -= 1
        if join.contacted and self.leaving.stage is Stage.ALIVE:
            self.membership.send_join_intent()
        self.context.finish(asked.command, Joined(join.contacted, join.failures))

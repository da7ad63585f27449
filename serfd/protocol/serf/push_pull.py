"""Serf's part of a state exchange: encoding this node's, merging a peer's (spec/serf 7).

The state has the Lamport clocks, the time of each member's last intent, the members that have left
or are missing, the recent user events, and digests of the handled events and queries.
"""

from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from operator import itemgetter

from serfd.base.errors import WireError
from serfd.events import Status, UserEvent
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.delegate import Listing
from serfd.protocol.serf.choices import opened
from serfd.protocol.serf.handled import is_encoding, time_of
from serfd.protocol.serf.joins import Joins
from serfd.protocol.serf.keyring_queries import KeyringQueries
from serfd.protocol.serf.members import Members
from serfd.protocol.serf.membership import Membership
from serfd.protocol.serf.missing import MissingMembers
from serfd.protocol.serf.query_receiver import QueryReceiver
from serfd.protocol.serf.user_events import EventReceiver, EventSender
from serfd.protocol.wire.push_pull_state import (
    STEP_EVENTS,
    STEP_MEMBERS,
    PushPullState,
    decode_state_in_steps,
)
from serfd.protocol.wire.serf_messages import JoinIntent, LeaveIntent, encode


@dataclass(eq=False, repr=False)
class PushPullMerger:
    """Encodes Serf's part of a state exchange, and merges a peer's step by step."""

    context: Context
    members: Members
    membership: Membership
    events: EventReceiver
    queries: QueryReceiver
    keyring_queries: KeyringQueries
    joins: Joins
    _: KW_ONLY
    missing: MissingMembers
    sender: EventSender
    former_peers: frozenset[str]
    """The members that this node knew before its restart."""
    is_meant_to_join: Callable[[], bool]
    """Returns whether this node has seeds, and has not decided that it is the first member."""
    drop: Callable[[str, Address, WireError], None]
    """Counts and logs an invalid part of a state."""
    settled: Callable[[str], None]
    """Is called if a peer says that a member which this node does not list has left, so that this
    node stops looking for it."""

    def local_state(self) -> bytes:
        """Return this node's state, encoded."""
        handled = self.events.handled.encoded(self.joins.reports_handled_before)
        return encode(
            PushPullState(
                self.membership.clock.time,
                {record.peer.name: record.status_ltime for record in self.members},
                list(self.members.left),
                self.events.clock.time,
                self.events.recent(),
                self.queries.clock.time,
                # A clock starts at 1, so at that time there is no message to have a digest of.
                handled if self.events.clock.time > 1 else b"",
                self.queries.handled.encoded() if self.queries.clock.time > 1 else b"",
                self.missing.encoded(),
                self.joins.takes_first_state,
            )
        )

    def merge(
        self, state: bytes, source: Address, *, join: bool, asked: bool
    ) -> Generator[None, None, Listing]:
        """Merge a peer's state; each `next` merges a part, within a few milliseconds.

        `join` says that the exchange belongs to a join, and `asked` that this node asked for the
        state. The result tells the gossip layer which members the peer lists, and which have left.
        """
        try:
            remote = yield from decode_state_in_steps(state)
        except WireError as error:
            self.context.log.error_limited(
                "state", "Failed to decode remote state of %s: %s", source, error
            )
            return Listing({})
        self._merge_clocks(remote, source, join=join, asked=asked)
        left = yield from self._merge_leaves(remote, source)
        yield from self._merge_joins(remote, left, source)
        yield from self._merge_missing(remote, source)
        # n1 is pruned while it is cut off. The others keep that intent for minutes, and would list
        # n1 as leaving when it is back.
        self.membership.refute_leave(self.missing.own_leave_ltime)
        yield from self._merge_events(remote, self._end_of_past(remote, join=join), source)
        if self.sender.table.anyone_else:  # A node may join itself.
            # The peer's time may be forged, and this node's clock limits how far it jumps.
            peer_time = min(remote.event_ltime, self.events.clock.time)
            is_peer_alone = len(remote.status_ltimes) == 1 and not remote.missing
            is_peer_new = is_peer_alone and self.former_peers.isdisjoint(remote.status_ltimes)
            # What the first member has sent before a second one came is the cluster's past.
            is_first = not (self.former_peers or self.is_meant_to_join())
            peer_skips_past = is_peer_new and not is_first and not remote.takes_past_events
            self.sender.state_merged(peer_time, peer_skips_past=peer_skips_past)
        return Listing(remote.status_ltimes, left)

    def _merge_clocks(
        self, remote: PushPullState, source: Address, *, join: bool, asked: bool
    ) -> None:
        for clock, time in (
            (self.membership.clock, remote.ltime),
            (self.events.clock, remote.event_ltime),
            (self.queries.clock, remote.query_ltime),
        ):
            # A state has the time of the peer's next message, and `observe` goes one further than
            # it is told. 0 means that the state has no such clock.
            if time > 0:
                self._merge_or_drop(clock.observe, time - 1, source)
        asked = asked and len(self.members) > 1  # A node may join itself.
        self.keyring_queries.clock_learned(remote.query_ltime, asked=asked, join=join)
        # A node that has just joined adopts the digests of the queries that the peer has handled,
        # so that it ignores those. A state that nobody asked for may be a replay. It counts only
        # while this node has no other way to tell old queries from new ones.
        if asked or self.joins.cannot_tell_past_yet:
            self.queries.clock_learned(remote.query_ltime, remote.handled_queries, asked=asked)

    def _merge_leaves(
        self, remote: PushPullState, source: Address
    ) -> Generator[None, None, set[str]]:
        """Take the leaves that the peer lists, and return the names of those who have left.

        A leave that ended an earlier life is left out, and its time is removed from `remote`.
        """
        left = set(remote.left_members)
        failed_since: set[str] = set()
        with suppress(WireError):  # `_merge_missing` reports it
            failed_since = self.missing.failed_since_reboot(left, remote.missing)
        for count, name in enumerate(remote.left_members, 1):
            if not count % STEP_MEMBERS:
                yield
            if name in failed_since:
                left.discard(name)
                remote.status_ltimes.pop(name, None)
                continue
            # Only a member that is failed here is made to leave. One that is alive here may have
            # come back since; if this node believed the peer, nothing would ever correct that. The
            # gossip layer pings such a member instead, if it stays in `left`.
            record = self.members.get(name)
            ltime = remote.status_ltimes.get(name, 0)
            self.missing.left_elsewhere(name, ltime)
            if record is None:
                self.settled(name)
            elif record.status is Status.FAILED:
                # As in Serf, the leave counts as one later than the peer's status time.
                self._merge_or_drop(
                    self.membership.leave_intent, LeaveIntent(ltime + 1, name, prune=False), source
                )
            elif record.status is Status.ALIVE and record.status_ltime >= ltime:
                # n1 leaves, n2 is cut off, and n1 returns and crashes. What n2 says when it is back
                # is about an earlier life, and must not turn the crash into a leave. The times are
                # equal if n2 has since heard the join intent, but not n1 itself.
                left.discard(name)
                remote.status_ltimes.pop(name, None)
        return left

    def _merge_joins(
        self, remote: PushPullState, left: set[str], source: Address
    ) -> Iterator[None]:
        for count, (name, ltime) in enumerate(remote.status_ltimes.items(), 1):
            if not count % STEP_MEMBERS:
                yield
            record = self.members.get(name)
            # Every other status time counts as a join intent, as in Serf. That revives no failed
            # member; it ends the status leaving, and outdates older leave intents.
            if name not in left and (record is None or record.status_ltime < ltime):
                self._merge_or_drop(self.membership.join_intent, JoinIntent(ltime, name), source)

    def _merge_missing(self, remote: PushPullState, source: Address) -> Iterator[None]:
        if remote.missing:
            try:
                yield from self.missing.merge(remote.missing)
            except WireError as error:
                self.drop("part of a state", source, error)

    def _end_of_past(self, remote: PushPullState, *, join: bool) -> int:
        """If this node has just joined, note where its events begin.

        Return the Lamport time before which the peer's events are not delivered.
        """
        joins = self.joins
        # Ask these first, because `ignores_past_events` notes the present answer.
        is_further_answer = joins.has_met or joins.has_just_joined
        was_in_cluster = joins.has_met and not joins.has_just_joined
        is_foreign = joins.meets_other_cluster(remote.status_ltimes, join=join)
        is_history = joins.ignores_past_events(join=join)
        # A snapshot that could not be written may also lack the peers that this node has met.
        if is_history and (was_in_cluster or joins.may_have_handled_more):
            joins.answered_again(remote.status_ltimes)
        names_former_peer = joins.meets_former_peers(remote.status_ltimes)
        if not (is_foreign or is_history or names_former_peer):
            if self.events.is_behind:
                self.events.look_for(remote.handled_events, _events_in(remote))
            return 0
        # Past events are those that the peer knows, and all before its knowledge begins.
        # Others are still on their way, or come from the other side of a partition.
        # The peer's time may be forged. This node's clock limits how far it jumps, so the past
        # ends there at the latest; otherwise genuine new events would count as past.
        past = min(remote.event_ltime, self.events.clock.time)
        # If the peer sends no digests, as Serf does not, its oldest event has to tell where its
        # knowledge begins.
        first = min((ltime for ltime, events in remote.events if events), default=past)
        unhandled = []
        outage_end = 0
        if joins.is_returning:
            outage_end = joins.outage_ends_at
            self.events.gave_up(range(self.events.order.last + 1, first))
            self.events.look_for(remote.handled_events, _events_in(remote))
            unhandled = self.events.unhandled(_events_in(remote))
        peer_time = past
        # In a further state, only the digests say what is past, as far as their list is complete.
        # An event without one may have been sent when this node was a member already.
        if is_further_answer and is_encoding(remote.handled_events):
            past = min(past, max(time_of(remote.handled_events), outage_end))
        # So the events that wait for such a one go on waiting: this state may bring it.
        self.events.start_at(max(past, min(peer_time, self.events.emitted_before)))
        self.events.handled.joined(remote.handled_events, clock=peer_time, assumed_past=first)
        if joins.may_have_handled_more and not is_further_answer:
            joins.outage_ends_at = past
        self.events.missed(unhandled, past)
        return past

    def _merge_events(self, remote: PushPullState, past: int, source: Address) -> Iterator[None]:
        """Deliver the peer's events from the Lamport time `past` on; only note earlier ones."""
        has_new_late_events = False

        def hear(event: UserEvent) -> None:
            nonlocal has_new_late_events
            is_late = self.events.is_late(event.ltime)
            has_new_late_events |= self.events.fetched(event) and is_late

        for count, event in enumerate(_events_in(remote), 1):
            if not count % STEP_EVENTS:
                yield
            self._merge_or_drop(self.events.ignore if event.ltime < past else hear, event, source)
        self.events.exchanged(late=has_new_late_events)

    def _merge_or_drop[T](self, step: Callable[[T], object], part: T, source: Address) -> None:
        try:
            step(part)
        except WireError as error:
            self.drop("part of a state", source, error)


def _events_in(state: PushPullState) -> Iterator[UserEvent]:
    """Yield a state's events by their Lamport times; it lists them by the slots of a ring."""
    for ltime, events in sorted(state.events, key=itemgetter(0)):
        for name, payload in events:
            yield opened(ltime, name, payload, coalesce=False)

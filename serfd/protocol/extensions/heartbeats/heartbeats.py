"""`fail_after` on the member that has it: it finds watchers and reserves, and sends heartbeats.

The member chooses, so nobody has to agree on a list, and nodes that cannot watch are never chosen.
Heartbeats cost half the packets of pings with acks; `watcher` has the other side.
"""

import math
from collections import deque
from dataclasses import KW_ONLY, dataclass
from itertools import count

from serfd.base.bounded import BoundedMap
from serfd.base.limits import Backoff
from serfd.protocol.context import Context
from serfd.protocol.extensions.heartbeats.losses import FLAP_TIME, Losses
from serfd.protocol.extensions.heartbeats.monitor import (
    INTERVAL,
    REMINDER_BEATS,
    VOLUNTEERS_MAX,
    WATCHERS_MIN,
)
from serfd.protocol.extensions.heartbeats.spread import ROUND_TRIP_NOISE, Place, spread
from serfd.protocol.extensions.heartbeats.watch_sender import WatchSender
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.peer import Peer, State
from serfd.protocol.gossip.sender import Sender
from serfd.protocol.wire.watch_messages import Heartbeat, Offer

WATCHERS = 3
ROUND_TRIP_SHARE = 0.1
"""Share of `fail_after`. A node whose answers take longer would delay the verdict as a watcher."""
OFFER_BEATS = 16
"""Heartbeats after which a watcher must renew its offer."""
UNANSWERED_MAX = 6
"""Requests for an offer after which a watcher or reserve is replaced."""
INVITED_MAX = 16
"""Members that are invited at a time."""
INVITATION_BEATS = Backoff(first=1, longest=64)
"""Heartbeats between two invitations, while there are too few watchers."""
GROWTH = 1 / 8
"""Share by which the number of members must change to be worth new invitations."""
WAVE_PAUSE = 2.0
"""After a wave, a node that has all its watchers does not invite replacements for this long, in
multiples of `fail_after`."""
CALL_TIME = 30.0
"""Seconds for which a watcher or reserve that has failed still gets a message now and then."""
FAREWELLS = 4
"""Copies of the last message to each watcher and reserve, which cannot be repeated later."""
REPLACED_MAX = 4
"""How many of the latest replaced reserves get those copies too. A reserve that has missed its
farewell stays for 3.4 rounds of reminders, and each round replaces one reserve."""

_INVITATION = Heartbeat(fail_after_ms=0, wants_offer=True)
_FAREWELL = Heartbeat(fail_after_ms=0, wants_offer=False)


class _Volunteer(Place):
    """A member that has offered to watch this node."""

    ask_at_beat = math.inf
    """From this heartbeat on, it is asked to renew its offer."""
    first_asked_at = 0.0
    unanswered_requests = 0
    """Requests for an offer since its last one."""
    encoded_heartbeat = b""
    """Empty if it gets no heartbeats."""


@dataclass(eq=False, repr=False)
class Heartbeats:
    """This node's watchers and reserves."""

    context: Context
    table: MemberTable
    _: KW_ONLY
    sender: Sender
    losses: Losses
    zone: str

    def __post_init__(self) -> None:
        self._watch_sender = WatchSender(self.sender, self.table.local.name)
        self._here = Place(self.table.local, self.zone, round_trip=0.0)
        self.fail_after = 0.0
        self.watchers: list[Peer] = []
        self._volunteers: dict[Peer, _Volunteer] = {}
        self._invited: BoundedMap[Peer, float] = self.context.sizes.mapping(
            "invited members", INVITED_MAX
        )
        self._failed: BoundedMap[Peer, None] = self.context.sizes.mapping(
            "failed watchers and reserves", VOLUNTEERS_MAX
        )
        self._successor: Peer | None = None
        """The member that was invited after the last round of reminders, until it accepts."""
        self._replaced: deque[Peer] = deque(maxlen=REPLACED_MAX)
        self._beats = 0
        self._reminders = count()
        self._invite_at_beat = 0
        self._fruitless_invitations = 0
        self._size_when_inviting = 0
        self._table_version = -1
        self._must_choose = False
        self._refused_until = -math.inf
        self._logged_fallback = ""

    def start(self, fail_after: float) -> None:
        """Have this node declared failed within that many seconds of silence."""
        self.fail_after = fail_after
        self._logged_fallback = self.fallback
        self.context.call_later(0.0, self._due)

    def stop(self) -> None:
        """This process ends on purpose, so its silence will not be a failure."""
        self.context.timers.cancel_call(self._due)
        replaced = [peer for peer in self._replaced if peer.is_present]
        for peer in [*self._volunteers, *replaced] * FAREWELLS:
            self._watch_sender.send(_FAREWELL, peer)
        self.watchers = []
        self._volunteers = {}
        self._invited.clear()
        self._replaced.clear()

    @property
    def is_flapping(self) -> bool:
        """Whether this node lacks watchers because they refuse one that fails so often."""
        return len(self.watchers) < WATCHERS_MIN and self.context.now < self._refused_until

    @property
    def fallback(self) -> str:
        """Why ordinary detection applies instead; empty if `fail_after` is in effect."""
        if len(self.watchers) >= WATCHERS_MIN:
            return ""
        return "this node keeps failing and coming back" if self.is_flapping else "too few watchers"

    @property
    def warning(self) -> str:
        """The `fallback` and its risk in words for an operator, while there is one."""
        why = self.fallback if self.is_flapping else "fewer than two other members watch this node"
        return f"fail_after is not in effect: {why}, so its crash would be noticed late"

    def _due(self) -> None:
        """Send the heartbeats, and replace watchers and reserves that are gone."""
        self.context.call_later(INTERVAL * self.fail_after, self._due)
        self._beats += 1
        if self.table.version != self._table_version:
            self._follow_members()
        if self._must_choose:
            self._choose_watchers()
        self._send_heartbeats()
        if self._beats % REMINDER_BEATS == 0:
            self._remind()
        if self._failed:
            self._call_failed()
        if len(self.watchers) < WATCHERS and self._beats >= self._invite_at_beat:
            self._invite_many()
        fallback = self.fallback
        if fallback != self._logged_fallback:
            self._logged_fallback = fallback
            if fallback:
                self.context.log.warning("%s", self.warning)
            else:
                self.context.log.info("fail_after is in effect")

    def offered(self, peer: Peer, offer: Offer) -> None:
        """A member is able to watch this node, or refuses to."""
        now = self.context.now
        volunteer = self._volunteers.get(peer)
        invited_at = self._invited.pop(peer, None)
        # Nobody has asked for this offer, or its invitation was forgotten.
        if volunteer is None and invited_at is None:
            return
        if offer.flapping_ms:
            # The peer refuses because it has seen this node fail too often. Other volunteers stay:
            # behind a flapping uplink, n4 sees n1 fail, but n2 and n3 do not.
            self._refused_until = now + min(offer.flapping_ms / 1000, FLAP_TIME)
            self._drop(peer)
        elif volunteer is not None:
            self._renew(volunteer, offer)
        elif invited_at is not None:
            # The time since the invitation is the first measure of its round trip.
            self._accept(_Volunteer(peer, offer.zone, now - invited_at))

    # Watchers and reserves.

    def _accept(self, volunteer: _Volunteer) -> None:
        """Add a volunteer. If there are too many then, drop the worst one that is no watcher.

        The one that is dropped may be the new one.
        """
        volunteers = self._volunteers
        volunteers[volunteer.peer] = volunteer
        is_successor = volunteer.peer is self._successor
        if is_successor:
            self._successor = None
        if len(volunteers) > VOLUNTEERS_MAX:
            # Best first. Among equals a newcomer ranks last, unless it was invited as a successor:
            # then the reserve that has served longest does.
            ranked = self._best_volunteers(len(volunteers), prefers_latest=is_successor)
            spare = [peer for peer in ranked if peer not in self.watchers]
            worst = spare[-1]
            # A newcomer needs no farewell, because an invitation starts no monitoring.
            if worst is volunteer.peer:
                del volunteers[worst]
                return
            self._watch_sender.send(_FAREWELL, worst)
            self._replaced.append(worst)
            del volunteers[worst]
        # A member has accepted, so the pauses between invitations begin anew.
        self._invite_at_beat = self._beats + 1
        self._fruitless_invitations = 0
        self._must_choose = True
        self._watch_sender.send(self._reminder(wants_offer=False), volunteer.peer)
        # `fail_after` can take effect now. Watchers begin only with a heartbeat, so it is sent
        # without waiting for the timer.
        if len(self.watchers) < WATCHERS_MIN <= len(volunteers):
            self._choose_watchers()
            self._send_heartbeats()

    def _renew(self, volunteer: _Volunteer, offer: Offer) -> None:
        """Take in a volunteer's repeated offer; choose the watchers anew if its rank may change."""
        # The offer answers a request, so it measures the round trip. The shortest one counts,
        # because the first request may have been lost.
        if volunteer.unanswered_requests:
            took = self.context.now - volunteer.first_asked_at
            self._must_choose |= took < volunteer.round_trip - ROUND_TRIP_NOISE / 2
            volunteer.round_trip = min(volunteer.round_trip, took)
        self._must_choose |= volunteer.zone != offer.zone
        volunteer.zone = offer.zone
        volunteer.unanswered_requests = 0
        # One that gets no heartbeats is asked again when `_remind` comes to it.
        volunteer.ask_at_beat = (
            self._beats + OFFER_BEATS if volunteer.encoded_heartbeat else math.inf
        )

    def _drop(self, peer: Peer) -> None:
        if self._volunteers.pop(peer, None) is not None:
            self._must_choose = True
            # A watcher is replaced at once; after a reserve, the choice waits for `_due`.
            if peer in self.watchers:
                self._choose_watchers()

    def _follow_members(self) -> None:
        """Drop the volunteers that are gone, and invite more if the cluster has changed enough."""
        self._table_version = self.table.version
        for peer in [peer for peer in self._volunteers if not peer.is_present]:
            self._failed[peer] = None
            self._drop(peer)
        is_wave = self.context.now < self.losses.wave_at + WAVE_PAUSE * self.fail_after
        if is_wave and len(self.watchers) == WATCHERS:
            # All survivors would invite at once, while they are busiest and many invited are dead.
            self._table_version = -1  # to look again at the next heartbeat
            return
        change = abs(self.table.present - self._size_when_inviting)
        # With all its watchers, this node invites only after a large change; else after any.
        if change > GROWTH * self._size_when_inviting or (change and len(self.watchers) < WATCHERS):
            self._invite_many()

    def _best_volunteers(self, number: int, *, prefers_latest: bool = False) -> list[Peer]:
        """Return the best volunteers. Of equal ones, watchers keep their place.

        Equal reserves follow in the order of their offers, or in reverse with `prefers_latest`.
        """
        volunteers = self._volunteers
        order = [peer for peer in self.watchers if peer in volunteers]
        reserves = [peer for peer in volunteers if peer not in order]
        order += reversed(reserves) if prefers_latest else reserves
        unreliable = {
            peer
            for peer, volunteer in volunteers.items()
            if volunteer.round_trip > ROUND_TRIP_SHARE * self.fail_after
            or self.losses.flapping_for(peer.name)
        }
        places = [volunteers[peer] for peer in order]
        return spread(self._here, places, number, last_resort=unreliable)

    def _choose_watchers(self) -> None:
        """Choose the watchers, and prepare the heartbeats of those that need them."""
        self._must_choose = False
        self.watchers = self._best_volunteers(WATCHERS)
        # The third watcher needs no heartbeats, since the others ask it to ping.
        heartbeat_receivers = self.watchers[:WATCHERS_MIN]
        for peer, volunteer in self._volunteers.items():
            if peer in heartbeat_receivers:
                # A new watcher must renew its offer at once: it may have no room for this role.
                if not volunteer.encoded_heartbeat:
                    volunteer.ask_at_beat = self._beats
                beat = self._heartbeat(peer, wants_offer=False)
                volunteer.encoded_heartbeat = self._watch_sender.encode(beat, peer)
            elif volunteer.encoded_heartbeat:
                # It gets no more heartbeats. A reminder at once makes it a reserve, so that it does
                # not wait for them.
                volunteer.encoded_heartbeat = b""
                volunteer.ask_at_beat = self._beats

    # Messages.

    def _send_heartbeats(self) -> None:
        """Send the heartbeats and due requests for offers; drop volunteers that never answer."""
        gone = []
        for peer, volunteer in self._volunteers.items():
            if self._beats < volunteer.ask_at_beat:
                if volunteer.encoded_heartbeat:
                    self.sender.send((volunteer.encoded_heartbeat,), peer.address)
            elif volunteer.unanswered_requests < UNANSWERED_MAX:
                self._ask_for_offer(volunteer)
            else:
                gone.append(peer)
        for peer in gone:
            self._watch_sender.send(_FAREWELL, peer)
            self._drop(peer)

    def _ask_for_offer(self, volunteer: _Volunteer) -> None:
        """Ask a volunteer to renew its offer, in a heartbeat or in a reminder."""
        if not volunteer.unanswered_requests:
            volunteer.first_asked_at = self.context.now
        volunteer.unanswered_requests += 1
        if volunteer.encoded_heartbeat:
            beat = self._heartbeat(volunteer.peer, wants_offer=True)
        else:
            beat = self._reminder(wants_offer=True)
        self._watch_sender.send(beat, volunteer.peer)

    def _heartbeat(self, to: Peer, *, wants_offer: bool) -> Heartbeat:
        """Return the heartbeat for a watcher. It names the other two; a missing one is empty."""
        others = [peer.name for peer in self.watchers if peer is not to]
        second, third = [*others, "", ""][:2]
        return Heartbeat(round(1000 * self.fail_after), wants_offer, second, third)

    def _reminder(self, *, wants_offer: bool) -> Heartbeat:
        return Heartbeat(0, wants_offer, reserve_ms=round(1000 * self.fail_after))

    def _remind(self) -> None:
        """Remind the next reserve. After all of them, invite a successor for one of them."""
        reserves = [
            volunteer for volunteer in self._volunteers.values() if not volunteer.encoded_heartbeat
        ]
        # A round has a turn for each volunteer that can be without heartbeats, and one more. Its
        # length is fixed, because reserves reckon with it; unused turns invite a successor.
        turn = next(self._reminders) % (VOLUNTEERS_MAX - WATCHERS_MIN + 1)
        if turn < len(reserves):
            reserves[turn].ask_at_beat = self._beats
        else:
            self._invite_successor()

    def _invite_successor(self) -> None:
        """Invite a random member, to replace the longest-serving reserve that is no better.

        Otherwise the first members of a cluster would keep each other for ever, and they often
        share a rack. Only one reserve is replaced at a time, because one that misses its farewell
        would take a planned restart for a failure.
        """
        # Among `VOLUNTEERS_MAX + 1` members, at least one is no volunteer yet. But if there is room
        # for more volunteers, the others have mostly declined, perhaps because they run Serf; then
        # a single draw is enough.
        candidates = VOLUNTEERS_MAX + 1 if len(self._volunteers) >= VOLUNTEERS_MAX else 1
        for peer in self.table.choose_alive(candidates, self.context.rng):
            if peer not in self._volunteers:
                self._successor = peer
                self._send_invitation(peer)
                return

    def _call_failed(self) -> None:
        """Call on the next of those that have failed lately, and invite it if it is back.

        If only the link between two sites was down, n1 and n4 now list each other as failed, and
        neither probes the other. When n4 gets any heartbeat, it tells n1, and n1 refutes.
        """
        peer, _ = self._failed.popitem(last=False)
        if peer.is_present:
            self._send_invitation(peer)
        elif peer.state is State.DEAD and self.context.now < peer.changed_at + CALL_TIME:
            # It goes to the back of the queue. The call is a farewell, which asks for nothing.
            self._failed[peer] = None
            self._watch_sender.send(_FAREWELL, peer)

    def _invite_many(self) -> None:
        self._size_when_inviting = self.table.present
        self._fruitless_invitations += 1
        self._invite_at_beat = self._beats + int(
            INVITATION_BEATS.pause(self._fruitless_invitations)
        )
        for peer in self.table.choose_alive(INVITED_MAX, self.context.rng):
            self._send_invitation(peer)

    def _send_invitation(self, peer: Peer) -> None:
        if peer not in self._volunteers:
            self._invited.renew(peer, self.context.now)
            self._watch_sender.send(_INVITATION, peer)

"""One machine of the search: the real `LeaseState`, `Ranking` and `Voter`, and a program.

A node is never changed: an input gives another node. It has a clock of its own, and knows ballots
only by the slots that they occupy while they are under way. So the same node can stand for many
moments of many runs, and `Nodes` has to work out each of its reactions only once.
"""

from copy import copy
from enum import Flag, auto
from math import ceil, inf
from typing import NamedTuple

from msgspec.structs import replace

from serfd.wire.ballots import Ballot
from tests.lease_search import fingerprint
from tests.lease_search.bounds import (
    ALLOWANCE,
    DOWNTIME,
    KEY,
    MOVE,
    NAMES,
    RATES,
    STAGE,
    STALL,
    START_MAX,
    TERM,
    TICK,
)


class Message:
    """A ballot or a vote. A ballot's number is its stage; the packet's slot stands for the rest."""

    def __init__(self, content):
        self.content = content
        self.is_ballot = isinstance(content, Ballot)
        self.session = (content if self.is_ballot else content.ballot).session


class Packet(NamedTuple):
    source: str
    to: str
    slot: int
    """Tells apart the ballots of a node to one voter, until each is answered or lost."""
    message: Message
    late: int = 0
    """Ticks until it can arrive."""
    is_overtaken: bool = False
    """Whether it is a ballot, and the voter has recorded a later one."""


class Deed(Flag):
    """What a node has done, as far as the properties depend on it."""

    STARTED = auto()
    WENT_ON = auto()
    """It still holds after a stall."""
    LET_GO = auto()
    LET_GO_OF_CHOICE = auto()
    """The same, after the resource was moved to it."""
    FAILED_TO_STOP = auto()
    GAVE_UP_MOVE = auto()
    ENDED_OR_WOKE = auto()
    """Its daemon has ended in good order, or a stall is over."""
    BOOTED = auto()


class Nodes:
    """Gives inputs to nodes, and keeps one node of each fingerprint if it `remembers`."""

    def __init__(self, code, *, remembers):
        """`code` has the classes under test."""
        self.code, self._remembers = code, remembers
        self._known, self._messages = {}, {}

    def __len__(self):
        return len(self._known)

    def react(self, node, given):
        """Return the next node, its packets and its deeds. `given`: a method and its arguments."""
        after = node.copy()
        getattr(after, given[0])(*given[1:])
        packets, deeds = after.take_results()
        if not self._remembers:
            return after, packets, deeds
        after = self._known.setdefault(fingerprint.of_node(after), after)
        packets = tuple(it._replace(message=self._shared(it.message)) for it in packets)
        reaction = node.reactions[given] = after, packets, deeds
        return reaction

    def _shared(self, message):
        return self._messages.setdefault(fingerprint.of_message(message.content), message)


class Node:
    """Its public methods are the inputs, which only `Nodes` gives, and only to a fresh copy."""

    def __init__(self, code, name, ranking):
        self.code, self.name, self.ranking = code, name, ranking
        self.start_ticks, self.stop_fails = 0, False
        """How its programs behave."""
        self.ticks = 0
        self.lease = self.order = self.voter = self.memory = None
        self.session = 0
        self.stage = 1
        """Grows whenever its ballots ask for another duration than `duration`."""
        self.duration = 0.0
        self.pending = {}
        """The numbers of its ballots that are under way, or whose votes are; by voter and slot."""
        self.work, self.work_left = "", 0
        """`starting`, `running`, `stopping`, `stuck` or nothing, and the ticks until that ends."""
        self.is_unwell = self.is_drained = self.is_ending = False
        self.is_holding = self.is_awake = False
        self.was_frozen = False
        """Whether its daemon was stalled while the resource ran; Exclusion allows for that."""
        self.stalled = 0
        self.down = 0
        """Ticks until the daemon starts again."""
        self.out_for = 0
        """Ticks for which it has been in maintenance or drained."""
        self.move_left = 0
        """Ticks for which a move to it is still under way."""
        self.holds_by_move = False
        self.since_chosen = inf
        """Ticks since it was last the target of a move."""
        self.since_start = inf
        """Ticks since it last bid, or was starting the resource."""
        self.answered = inf
        """Ticks since another voter's vote has reached it."""
        self.reactions = {}
        """What `Nodes.react` has returned for each input."""
        self._packets, self._deeds = (), None
        self._is_urgent = False

    def copy(self):
        twin = _shallow_copy(self)
        twin.pending, twin.reactions = dict(self.pending), {}
        if self.lease is not None:
            twin.lease, twin.voter = _shallow_copy(self.lease), _shallow_copy(self.voter)
            twin.order = _shallow_copy(self.order)
            twin.order._state = twin.lease
            for name, value in vars(self.lease).items():
                if type(value) in (dict, set, list):
                    setattr(twin.lease, name, value.copy())
            entry = copy(self.voter._entries[KEY])
            entry.requests, entry.local = dict(entry.requests), dict(entry.local)
            twin.voter._entries = {KEY: entry}
        return twin

    def take_results(self):
        results, self._packets, self._deeds = (self._packets, self._deeds), (), None
        return results

    @property
    def now(self):
        return self.ticks * TICK * RATES[self.name]

    @property
    def is_candidate(self):
        is_out = self.is_unwell or self.is_drained or self.is_ending
        return self.name in self.ranking and not is_out

    @property
    def standing_requests(self):
        """The members and sessions whose requests its voter keeps."""
        return [who for who, it in self.voter._entries[KEY].requests.items() if it.until > self.now]

    # Faults and operators.

    def set(self, name, value):
        setattr(self, name, value)

    def halt(self, ticks):
        self.lease = self.order = self.voter = None
        self.move_left, self.holds_by_move = 0, False
        self.pending, self.is_awake, self.is_holding = {}, False, False
        self.work, self.work_left, self.down, self.was_frozen = "", 0, ticks, False

    def restart(self):
        self.is_ending = True
        self._step()

    def stall(self):
        self.stalled, self.is_awake, self.was_frozen = STALL, False, bool(self.work)

    def maintenance(self):
        self.is_unwell = not self.is_unwell
        self._count_out(0)
        self._step()

    def drain(self):
        self.is_drained, self._is_urgent = not self.is_drained, True
        self._count_out(0)
        self.order.drained_at = self.now if self.is_drained else inf
        self._step()

    def move(self):
        self._is_urgent = not self.order.is_chosen(self.now)
        self.order.choose(self.now + MOVE)
        self.move_left, self.since_chosen = ceil(MOVE / TICK / RATES[self.name]), 0
        self._step()

    # Packets.

    def ballot(self, source, slot, message, is_overtaken):
        """The ballot gets a number next to the last one of its stage that the voter has."""
        requests = self.voter._entries[KEY].requests
        number = message.content.number * STAGE + STAGE // 2
        last = requests.setdefault((source, message.session), self.code._Request(number, -inf))
        if last.number // STAGE == message.content.number:
            number = last.number - 1 if is_overtaken else last.number + 1
        # A voter has its own node's ballots before anybody else, and with their real numbers.
        # Within a stage the order is unknown, so a ballot that is passed on counts as early in it.
        # One that ends a leftover counts as late, because it follows the last that was reported.
        foreign = tuple(
            (member, session, its_number // STAGE * STAGE + STAGE // 4 * quarters)
            for member, session, its_number in message.content.ended
            for quarters in [3 if member == source.encode() else 1]
            if member != self.name.encode()
        )
        ballot = replace(message.content, number=number, ended=foreign)
        vote, news = self.voter.vote(self.now, source, ballot)
        if vote is not None:
            self._packets += (Packet(self.name, source, slot, Message(vote)),)
        for each in news:
            self._voted(each)

    def vote(self, source, slot, message):
        if message.session == self.session:
            self.answered = 0
            ballot = replace(message.content.ballot, number=self.pending.pop((source, slot)))
            ended = tuple(
                (member, session, number // STAGE * STAGE + STAGE // 4)
                for member, session, number in message.content.ended
                if number >= 2 * STAGE  # the others end no request, and fingerprints omit them
            )
            self._voted(replace(message.content, ballot=ballot, ended=ended))

    def unanswered(self, voter, slot, session):
        """A ballot or its vote is lost. That frees its slot; the daemon notices nothing."""
        if session == self.session:
            self.pending.pop((voter, slot), None)

    # Time.

    def boot(self, memory=0.0):
        code = self.code
        self.session, self.stage, self.duration = self.session + 1, 1, 0.0
        self.is_ending, self.is_awake = False, True
        terms = code.Terms(
            quorum=2, term=TERM, allowance=ALLOWANCE, start_max=START_MAX,
            memory=code.MARGIN * TERM + ALLOWANCE, members=3, survey=inf,
        )  # fmt: skip
        self.lease = code.LeaseState(self.name, KEY, self.session, terms)
        self.order = code.Ranking(self.lease)
        self.order.drained_at = self.now if self.is_drained else inf
        self.voter = code.Voter(self.name, self.now - memory)
        if self.memory is not None:
            self.voter.resume(self.now, self.memory, 0.0)
            self.memory = None
        self._note(Deed.BOOTED)
        self._step()

    def tick(self):
        self.ticks += 1
        self.answered += 1
        self.since_start = 0 if self.work == "starting" else self.since_start + 1
        self._count_out(1)
        if self.move_left == 1:
            self._note(Deed.GAVE_UP_MOVE)
        self.move_left = max(0, self.move_left - 1)
        self.since_chosen = 0 if self.move_left or self.holds_by_move else self.since_chosen + 1
        has_work_ended = self.work_left == 1
        self.work_left = max(0, self.work_left - 1)
        if has_work_ended and self.work != "starting":
            self.work, self.was_frozen = "", False
        if self.lease is None:
            if self.down:
                self.down -= 1
            else:
                self.boot()
        elif self.stalled:
            self.stalled -= 1
            if not self.stalled:
                self.is_awake = True
                self._note(Deed.ENDED_OR_WOKE)
                self._step()
        elif self.is_ending and self.work in ("", "stuck") and not has_work_ended:
            work = self.work, self.work_left, self.was_frozen
            self.memory = self.voter.memory(self.now)
            self.halt(DOWNTIME)
            self.work, self.work_left, self.was_frozen = work
            self._note(Deed.ENDED_OR_WOKE)
        elif has_work_ended or self.lease.due <= self.now:
            self._step()

    # The daemon: what `Lease` and `Holder` do.

    def _voted(self, vote):
        self._take_vote(vote)
        self._step()

    def _take_vote(self, vote):
        if vote.voter == self.name:
            self._is_urgent |= vote.chosen != self.order.chosen(self.now)
            self.order.heard_of(self.now, vote.chosen)
        if vote.ballot.number:
            self._set_view()
            self.lease.voted(self.now, vote)

    def _set_view(self):
        is_out = self.is_unwell or self.is_ending
        ranking = tuple(name for name in self.ranking if not (is_out and name == self.name))
        view = self.code.View(NAMES, ranking, settled=NAMES, is_closed=self.is_ending)
        if (view := self.order.apply(self.now, view)) != self.lease.view:
            self.lease.view = view

    def _step(self):
        lease, now = self.lease, self.now
        while True:
            self._set_view()
            lease.advance(now)
            self._follow_lease()
            is_urgent, self._is_urgent = self._is_urgent, False
            if not (ballots := lease.ballots(is_urgent=is_urgent)):
                return
            for receivers, plain in ballots:
                ballot = replace(plain, chosen_for=TERM) if self.order.is_chosen(now) else plain
                if receivers != [self.name]:
                    self._send(receivers, ballot)
                elif (vote := self.voter.vote(now, self.name, ballot)[0]) is not None:
                    self._take_vote(vote)

    def _send(self, receivers, ballot):
        if ballot.duration != self.duration:
            self.stage, self.duration = self.stage + 1, ballot.duration
        message = Message(replace(ballot, number=self.stage))
        for to in receivers:
            slot = 0
            while (to, slot) in self.pending:
                slot += 1
            self.pending[to, slot] = ballot.number
            self._packets += (Packet(self.name, to, slot, message),)

    def _follow_lease(self):
        """Start and stop the resource as `Holder` does; each takes as long as it may."""
        code, lease = self.code, self.lease
        is_holding = lease.phase is code.Phase.HOLDING
        if self.is_holding and not is_holding:
            self._note(Deed.LET_GO_OF_CHOICE if self.holds_by_move else Deed.LET_GO)
        self.order.note_phase(self.now)
        self.holds_by_move = is_holding and (self.holds_by_move or self.move_left > 0)
        if is_holding:
            self.move_left = 0
        self.is_holding = is_holding
        if is_holding and self.was_frozen:
            self.was_frozen = False
            self._note(Deed.WENT_ON)
        if is_holding and self.work in ("", "stuck"):
            self.work, self.work_left = "starting", self.start_ticks
            lease.stuck_until = -inf
            self._note(Deed.STARTED)
        if self.work == "starting" and not self.work_left:
            self.work, lease.knows_resource = "running", True
        if self.work == "running" and not is_holding:
            self.work, self.work_left = "stopping", round(ALLOWANCE / TICK)
            if self.stop_fails and not self.is_candidate:
                self.work, self.work_left = "stuck", round(START_MAX / TICK)
                lease.stuck_until = self.now + START_MAX
                self._note(Deed.FAILED_TO_STOP)
        if lease.phase is code.Phase.BIDDING or self.work == "starting":
            self.since_start = 0
        is_starting = self.work == "starting" or (is_holding and self.work != "running")
        is_running = self.work in ("running", "stopping")
        lease.work = code.Work.STARTING if is_starting else code.Work(is_running)

    def _count_out(self, ticks):
        self.out_for = self.out_for + ticks if self.is_unwell or self.is_drained else 0

    def _note(self, deed):
        self._deeds = deed if self._deeds is None else self._deeds | deed


def _shallow_copy(original):
    """Several times as fast as `copy`."""
    twin = object.__new__(type(original))
    twin.__dict__ = original.__dict__.copy()
    return twin

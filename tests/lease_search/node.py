"""One machine of the search: the real `LeaseSession`, `HolderState` and `Voter`, and a program.

Those classes make all decisions. The node only carries them out, as `Lease` and `Holder` do.

A node is never changed: an input gives another node. It has a clock of its own, and knows ballots
only by the slots that they occupy while they are under way. So the same node can stand for many
moments of many runs, and `Nodes` has to work out each of its reactions only once.
"""

from copy import copy
from enum import Enum, Flag, auto
from math import ceil, inf
from typing import NamedTuple

from msgspec.structs import replace

from serfd.protocol.wire.ballots import Ballot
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

    def __init__(self, code, name, order, quorum):
        self.code, self.name, self.order, self.quorum = code, name, order, quorum
        self.failed = self.unwell = self.unfit = frozenset()
        """The other members that membership lists as failed, in maintenance, and unfit."""
        self.start_ticks, self.stop_fails = 0, False
        """How its programs behave."""
        self.ticks = 0
        self.lease = self.holder = self.voter = self.memory = None
        self.session = 0
        self.stage = 1
        """Grows whenever its ballots ask for another duration than `duration`."""
        self.duration = 0.0
        self.pending = {}
        """The numbers of its ballots that are under way, or whose votes are; by voter and slot."""
        self.work, self.work_left = "", 0
        """`starting`, `running`, `stopping`, `stuck` or nothing, and the ticks until that ends."""
        self.retry_left = 0
        """Ticks until a stop that has failed is repeated."""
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
        self._is_stepping = self._must_step = False

    def copy(self):
        twin = _shallow_copy(self)
        twin.pending, twin.reactions = dict(self.pending), {}
        if self.lease is not None:
            twin.lease, twin.holder = _copy_with_parts(self.lease, {}), _shallow_copy(self.holder)
            twin.voter = _shallow_copy(self.voter)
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
        return self.name in self.order and not is_out

    @property
    def has_unfit_tag(self):
        return self.lease.overrides.wants_unfit_tag()

    @property
    def standing_requests(self):
        """The members and sessions whose requests its voter keeps."""
        return [who for who, it in self.voter._entries[KEY].requests.items() if it.until > self.now]

    # Faults and operators.

    def set(self, name, value):
        setattr(self, name, value)

    def halt(self, ticks):
        self.lease = self.holder = self.voter = None
        self.move_left, self.holds_by_move, self.retry_left = 0, False, 0
        self.pending, self.is_awake, self.is_holding = {}, False, False
        self.work, self.work_left, self.down, self.was_frozen = "", 0, ticks, False

    def restart(self):
        self.is_ending = True
        self._update_members()

    def stall(self):
        self.stalled, self.is_awake, self.was_frozen = STALL, False, bool(self.work)

    def maintenance(self):
        self.is_unwell = not self.is_unwell
        self._count_out(0)
        self._update_members()

    def gossip(self, failed, unwell, unfit):
        self.failed, self.unwell, self.unfit = failed, unwell, unfit
        self._update_members()

    def drain(self):
        self.is_drained = not self.is_drained
        self._count_out(0)
        self.lease.set_drained(self.now, is_drained=self.is_drained)
        self._step()

    def move(self):
        self.lease.choose(self.now, MOVE)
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
        terms = code.LeaseTerms(
            quorum=self.quorum, term=TERM, allowance=ALLOWANCE, start_max=START_MAX,
            memory=code.MARGIN * TERM + ALLOWANCE, members=2 * self.quorum - 1, survey=inf,
        )  # fmt: skip
        self.lease = code.LeaseSession(self.name, KEY, self.session, terms)
        self.lease.set_drained(self.now, is_drained=self.is_drained)
        self.holder = code.HolderState(timeout=START_MAX, retry_max=START_MAX)
        self.voter = code.Voter(self.name, self.now - memory)
        if self.memory is not None:
            self.voter.resume(self.now, self.memory, 0.0)
            self.memory = None
        self._note(Deed.BOOTED)
        self._update_members()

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
        is_retry_due = self.retry_left == 1 and not self.stalled
        self.retry_left = max(int(bool(self.retry_left and self.stalled)), self.retry_left - 1)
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
                self._reap()
        elif self.is_ending and self.work in ("", "stuck") and not has_work_ended:
            work = self.work, self.work_left, self.was_frozen
            self.memory = self.voter.memory(self.now)
            self.halt(DOWNTIME)
            self.work, self.work_left, self.was_frozen = work
            self._note(Deed.ENDED_OR_WOKE)
        else:
            self._reap()
            if is_retry_due:
                self._start()
            if self.lease.state.due <= self.now:
                self._step()

    # What `Lease` does.

    def _update_members(self):
        is_out = self.is_unwell or self.is_ending
        out = self.failed | self.unwell | ({self.name} if is_out else set())
        order = sorted(self.order, key=lambda name: name in self.unfit)
        view = self.code.VoterView(
            voters=tuple(name for name in NAMES if name not in self.failed),
            order=tuple(name for name in order if name not in out), unfit=self.unfit,
            settled=NAMES, failed=self.failed, is_closed=self.is_ending,
        )  # fmt: skip
        self.lease.set_members(self.now, view)
        self._step()

    def _voted(self, vote):
        if self.lease.voted(self.now, vote):
            self._step()

    def _step(self):
        self._must_step = True
        if not self._is_stepping:
            self._is_stepping = True
            while self._must_step:
                self._must_step = False
                self._step_once()
            self._is_stepping = False

    def _step_once(self):
        lease, now = self.lease, self.now
        lease.advance(now)
        self._watch_phase()
        if lease.take_change(now) is not None:
            self._want(is_wanted=lease.is_held(now))
        for receivers, ballot in lease.ballots(now):
            if receivers != [self.name]:
                self._send(receivers, ballot)
            elif (vote := self.voter.vote(now, self.name, ballot)[0]) is not None:
                self._voted(vote)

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

    # What `Holder` does.

    def _want(self, *, is_wanted):
        if self.holder.want(is_wanted=is_wanted):
            if self.holder.is_busy:
                self._use_lease()
            self._start()

    def _start(self):
        self.retry_left = 0
        if not self.holder.is_busy and self.holder.needs_step:
            self.holder.begin_work()
            self._work()

    def _work(self):
        holder = self.holder
        while holder.needs_step:
            holder.begin_step(self.now)
            self._use_lease()
            self._run_start() if holder.is_taking else self._run_stop()
            if self.work == "stuck":
                pause = holder.step_failed("failed")
                if holder.is_step_wanted:
                    self.retry_left = round(pause / TICK)
                    break
            elif self.work_left:
                return  # `_reap` goes on
            else:
                self._succeed()
        holder.rest()
        self._use_lease()

    def _reap(self):
        """Go on if the program of a step has ended."""
        if self.holder.is_busy and not self.work_left:
            self._succeed()
            self._work()

    def _succeed(self):
        self.work = "running" if self.holder.is_taking else ""
        self.holder.step_succeeded()

    def _use_lease(self):
        holder, lease, now = self.holder, self.lease, self.now
        if lease.use(
            now, "holder", is_running=holder.is_running, is_starting=holder.is_starting,
            stuck_for=holder.stuck_for(now),
        ):  # fmt: skip
            self._step()
        if lease.set_acted("holder", has_acted=holder.has_acted):
            self._step()

    # The programs. Each takes as long as it may.

    def _run_start(self):
        self.work, self.work_left, self.since_start = "starting", self.start_ticks, 0
        self._note(Deed.STARTED)

    def _run_stop(self):
        """It succeeds at once if nothing runs, and fails again while the resource is stuck."""
        if self.work != "running":
            return
        self.work, self.work_left = "stopping", round(ALLOWANCE / TICK)
        if self.stop_fails and not self.is_candidate:
            self.work, self.work_left = "stuck", round(START_MAX / TICK)
            self._note(Deed.FAILED_TO_STOP)

    # What the properties need to know.

    def _watch_phase(self):
        phases, phase = self.code.Phase, self.lease.state.phase
        is_holding = phase is phases.HOLDING
        if self.is_holding and not is_holding:
            self._note(Deed.LET_GO_OF_CHOICE if self.holds_by_move else Deed.LET_GO)
        self.holds_by_move = is_holding and (self.holds_by_move or self.move_left > 0)
        if is_holding:
            self.move_left = 0
        self.is_holding = is_holding
        if is_holding and self.was_frozen:
            self.was_frozen = False
            self._note(Deed.WENT_ON)
        if phase is phases.BIDDING:
            self.since_start = 0

    def _count_out(self, ticks):
        self.out_for = self.out_for + ticks if self.is_unwell or self.is_drained else 0

    def _note(self, deed):
        self._deeds = deed if self._deeds is None else self._deeds | deed


def _shallow_copy(original):
    """Several times as fast as `copy`."""
    twin = object.__new__(type(original))
    twin.__dict__ = original.__dict__.copy()
    return twin


def parts_of(original):
    """Return the names of the attributes that are objects of the protocol's own classes."""
    fields = vars(original).items()
    return [name for name, it in fields if hasattr(it, "__dict__") and not isinstance(it, Enum)]


_LAYOUTS = {}
"""For each class, the names of its dictionaries and of its parts."""


def _copy_with_parts(original, twins):
    """Like `deepcopy`, but much faster. `twins` has the copies so far, by class."""
    kind = type(original)
    if kind not in _LAYOUTS:
        tables = [name for name, it in vars(original).items() if type(it) is dict]
        _LAYOUTS[kind] = tables, parts_of(original)
    tables, parts = _LAYOUTS[kind]
    twin = twins[kind] = _shallow_copy(original)
    fields = twin.__dict__
    for name in tables:
        fields[name] = fields[name].copy()
    for name in parts:
        fields[name] = twins.get(type(fields[name])) or _copy_with_parts(fields[name], twins)
    return twin

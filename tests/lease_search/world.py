"""Three voters that run the real `LeaseState` and `Voter`, on time that passes in ticks.

Without a fault, packets arrive in order and at once, and the next tick comes when none is left.
The properties of docs/spec/leases.md are checked against what really happens, not against what a
node believes.
"""

from copy import copy
from itertools import combinations, permutations
from math import inf
from typing import NamedTuple

from serfd.gossip.ballots import Ballot

NAMES = ("n1", "n2", "n3")
TICK = 0.25
TERM, ALLOWANCE, START_MAX = 1.0, 0.5, 3.0
PROGRESS = TERM + ALLOWANCE + 2.0
"""Seconds after the last fault by which somebody holds."""
RATES = {"n1": 0.99, "n2": 1.0, "n3": 1.0}
"""The speed of each clock. A request lasts 4.55 s at most, of which 0.05 s are the margin."""
DELAYS = (1, 7)
"""Ticks for which a packet may be late; the second is more than a request lasts."""
STALL = 8
DOWNTIME = 1
LINKS = tuple(combinations(NAMES, 2))


class Violation(Exception):
    """A property does not hold."""


class Packet(NamedTuple):
    source: str
    to: str
    message: object
    """A ballot or a vote."""
    late: int = 0
    """Ticks until it can arrive."""

    def __str__(self):
        kind = "ballot" if isinstance(self.message, Ballot) else "vote"
        return f"{kind} {self.source}>{self.to}"


class Node:
    """A machine with its daemon, and the program that starts and stops the resource."""

    def __init__(self, name, ranking):
        self.name, self.ranking = name, ranking
        self.lease = self.voter = self.memory = None
        self.session = 0
        self.work, self.work_left = "", 0
        """`starting`, `running`, `stopping` or nothing, and the ticks until that ends."""
        self.is_drained = self.is_ending = self.was_holding = False
        self.was_frozen = False
        """Whether its daemon was stalled while the resource ran; Exclusion allows for that."""
        self.stalled = 0
        self.down = 0
        """Ticks until the daemon starts again."""
        self.drained_for = 0
        self.since_start = inf
        """Ticks since it last bid, or was starting the resource."""
        self.answered = inf
        """Ticks since another voter's vote has reached it."""

    def copy(self):
        twin = copy(self)
        if self.lease is not None:
            twin.lease, twin.voter = copy(self.lease), copy(self.voter)
            for name in ("heard", "_sent", "_requested"):
                setattr(twin.lease, name, dict(getattr(self.lease, name)))
            twin.voter._entries = {key: copy(it) for key, it in self.voter._entries.items()}
            for entry in twin.voter._entries.values():
                entry.requests, entry.local = dict(entry.requests), dict(entry.local)
        return twin

    @property
    def is_awake(self):
        return self.lease is not None and not self.stalled


class World:
    def __init__(
        self, code, *, rankings=None, start_ticks=0, stop_fails=False, memory=inf, cuts=()
    ):
        """`code` has the classes under test; `memory`: seconds that the voters have been up."""
        self.code, self.start_ticks, self.stop_fails = code, start_ticks, stop_fails
        self.ticks = 0
        self.nodes = {name: Node(name, (rankings or {}).get(name, NAMES)) for name in NAMES}
        self.flight = ()
        self.cuts = frozenset(cuts)
        self.disturbed = {}
        """For each link, the ticks for which it may still cost a holder its lease."""
        self.waiting = 0
        """Ticks without a holder since the last fault."""
        self.has_forgotten = memory < inf
        """Whether a voter has crashed; it cannot know what a member that it misses is doing."""
        self.may_be_starting = False
        """Whether a fault has hidden from the voters that nobody is starting the resource."""
        self.is_orderly = False
        """Whether Handover is promised: somebody has held, and there was one operator at most."""
        self.faults = 0
        for node in self.nodes.values():
            self._boot(node, memory=min(memory, 100.0))

    def copy(self):
        twin = copy(self)
        twin.nodes = {name: node.copy() for name, node in self.nodes.items()}
        twin.disturbed = dict(self.disturbed)
        return twin

    def now(self, node):
        return self.ticks * TICK * RATES[node.name]

    # What can happen.

    def ready(self):
        """Return the places in `flight` of the packets that can arrive now."""
        return [
            place
            for place, packet in enumerate(self.flight)
            if not packet.late and not self.nodes[packet.to].stalled
        ]

    def go_on(self):
        """Do what happens without a fault; return whether a tick has passed."""
        if ready := self.ready():
            self.deliver(ready[0])
        else:
            self._tick()
        return not ready

    def possible_faults(self):
        """Yield each fault as a method's name with its arguments."""
        if ready := self.ready():
            yield "lose", ready[0]
            yield from (("delay", ready[0], ticks) for ticks in DELAYS)
            yield from (("overtake", place) for place in ready[1:])
            return
        for name, node in self.nodes.items():
            if node.is_awake and not node.is_ending:
                for fault in ("crash", "die", "restart", "stall", "maintenance"):
                    yield fault, name
            if any(link not in self.cuts for link in permutations(NAMES, 2) if name in link):
                yield "isolate", name
        yield from (("cut", *link) for link in LINKS if link not in self.cuts)
        yield from (("mute", *link) for link in permutations(NAMES, 2) if link not in self.cuts)
        if self.cuts:
            yield ("heal",)

    def inflict(self, fault, *arguments):
        self.faults, self.waiting = self.faults + 1, 0
        is_operator = fault in ("restart", "maintenance")
        self.is_orderly &= fault == "overtake" or (is_operator and self.faults == 1)
        if fault != "overtake":
            is_starting = any(node.since_start <= 1 for node in self.nodes.values())
            self.may_be_starting |= is_starting
            self.has_forgotten |= fault == "crash"
        getattr(self, fault)(*arguments)

    def overtake(self, place):
        self.deliver(place)

    def lose(self, place):
        self._disturb(*self._take(place)[:2])

    def delay(self, place, ticks):
        packet = self._take(place)
        self.flight += (packet._replace(late=ticks),)
        self._disturb(packet.source, packet.to)

    def crash(self, name):
        """The power fails, and comes back."""
        self._halt(self.nodes[name], DOWNTIME)

    def die(self, name):
        self._halt(self.nodes[name], inf)

    def restart(self, name):
        node = self.nodes[name]
        node.is_ending = True
        self._step(node)

    def stall(self, name):
        node = self.nodes[name]
        node.stalled, node.was_frozen = STALL, bool(node.work)

    def maintenance(self, name):
        """It begins or ends; the other nodes never hear of it."""
        node = self.nodes[name]
        node.is_drained = not node.is_drained
        self._step(node)

    def isolate(self, name):
        self.cuts |= {link for link in permutations(NAMES, 2) if name in link}

    def cut(self, one, other):
        self.cuts |= {(one, other), (other, one)}

    def mute(self, source, to):
        self.cuts |= {(source, to)}

    def heal(self):
        self.cuts = frozenset()

    # The daemons.

    def deliver(self, place):
        source, to, message, _ = self._take(place)
        node = self.nodes[to]
        if node.lease is None or (source, to) in self.cuts:
            return
        if isinstance(message, Ballot):
            vote, news = node.voter.vote(self.now(node), source, message)
            if vote is not None:
                self.flight += (Packet(to, source, vote),)
        elif message.ballot.session == node.session:
            node.answered, news = 0, [message]
        else:
            news = []
        for vote in news:
            node.lease.voted(self.now(node), vote)
            self._step(node)

    def _take(self, place):
        packet = self.flight[place]
        self.flight = self.flight[:place] + self.flight[place + 1 :]
        return packet

    def _boot(self, node, memory=0.0):
        code, now = self.code, self.now(node)
        node.session += 1
        node.is_ending = node.was_holding = False
        terms = code.Terms(
            quorum=2, term=TERM, allowance=ALLOWANCE, start_max=START_MAX,
            memory=code.MARGIN * TERM + ALLOWANCE, members=3, survey=inf,
        )  # fmt: skip
        node.lease = code.LeaseState(node.name, b"key", node.session, terms)
        node.voter = code.Voter(node.name, now - memory)
        if node.memory is not None:
            node.voter.resume(now, node.memory, 0.0)
            node.memory = None
        self._step(node)

    def _halt(self, node, ticks):
        node.lease = node.voter = None
        node.work, node.work_left, node.down, node.was_frozen = "", 0, ticks, False

    def _step(self, node):
        lease, now, code = node.lease, self.now(node), self.code
        is_candidate = not (node.is_drained or node.is_ending)
        ranking = tuple(name for name in node.ranking if is_candidate or name != node.name)
        lease.view = code.View(NAMES, ranking, settled=NAMES, is_closed=node.is_ending)
        while True:
            lease.advance(now)
            self._follow_lease(node)
            if not (ballots := lease.ballots()):
                return
            for receivers, ballot in ballots:
                if receivers != [node.name]:
                    self.flight += tuple(Packet(node.name, to, ballot) for to in receivers)
                elif (vote := node.voter.vote(now, node.name, ballot)[0]) is not None:
                    lease.voted(now, vote)

    def _follow_lease(self, node):
        """Start and stop the resource as `Holder` does; each takes as long as it may."""
        code, lease = self.code, node.lease
        is_holding = lease.phase is code.Phase.HOLDING
        if node.was_holding and not is_holding:
            self._check_stability(node)
        node.was_holding = is_holding
        node.was_frozen &= not is_holding
        if is_holding and node.work in ("", "stuck"):
            node.work, node.work_left = "starting", self.start_ticks
            lease.stuck_until = -inf
            self.is_orderly |= not self.faults and all(self._works(*link) for link in LINKS)
        if node.work == "starting" and not node.work_left:
            node.work = "running"
        if node.work == "running" and not is_holding:
            node.work, node.work_left = "stopping", round(ALLOWANCE / TICK)
            if self.stop_fails and (node.is_drained or node.is_ending) and self.faults == 1:
                node.work, node.work_left = "stuck", round(START_MAX / TICK)
                lease.stuck_until = self.now(node) + START_MAX
                self.may_be_starting, self.is_orderly = True, False
        if lease.phase is code.Phase.BIDDING or node.work == "starting":
            node.since_start = 0
        is_starting = node.work == "starting" or (is_holding and node.work != "running")
        is_running = node.work in ("running", "stopping")
        lease.work = code.Work.STARTING if is_starting else code.Work(is_running)
        self._check_exclusion()

    def _tick(self):
        self._check_handover()
        self.ticks += 1
        self.flight = tuple(it._replace(late=max(0, it.late - 1)) for it in self.flight)
        self.disturbed = {link: left - 1 for link, left in self.disturbed.items() if left > 1}
        for link in LINKS:
            if not self._works(*link):
                self._disturb(*link)
        changed = []
        for node in self.nodes.values():
            node.answered += 1
            node.since_start = 0 if node.work == "starting" else node.since_start + 1
            node.drained_for = node.drained_for + 1 if node.is_drained else 0
            if node.work_left:
                node.work_left -= 1
                if not node.work_left:
                    changed.append(node)
                    if node.work != "starting":
                        node.work, node.was_frozen = "", False
        for node in self.nodes.values():
            self._tick_daemon(node, has_work_ended=node in changed)
        self._check_progress()

    def _tick_daemon(self, node, *, has_work_ended):
        if node.lease is None:
            node.down -= 1
            if node.down < 0:
                node.down = 0
                self._boot(node)
                self.waiting = 0
        elif node.stalled:
            node.stalled -= 1
            if not node.stalled:
                self._step(node)
                self.waiting = 0
        elif node.is_ending and node.work in ("", "stuck") and not has_work_ended:
            work = node.work, node.work_left, node.was_frozen
            node.memory = node.voter.memory(self.now(node))
            self._halt(node, DOWNTIME)
            node.work, node.work_left, node.was_frozen = work
            self.waiting = 0
        elif has_work_ended or node.lease.due <= self.now(node):
            self._step(node)

    # The properties.

    def _works(self, one, other):
        is_cut = (one, other) in self.cuts or (other, one) in self.cuts
        return not is_cut and self.nodes[one].is_awake and self.nodes[other].is_awake

    def _disturb(self, one, other):
        self.disturbed[min(one, other), max(one, other)] = round(TERM / TICK) + 1

    def _check_exclusion(self):
        running = [name for name, node in self.nodes.items() if node.work and not node.was_frozen]
        if len(running) > 1:
            raise Violation(f"Exclusion: {' and '.join(running)} run the resource")

    def _check_stability(self, node):
        if node.is_drained or node.is_ending:
            return
        for name in node.ranking[: node.ranking.index(node.name)]:
            better = self.nodes[name]
            if better.answered * TICK <= TERM and better.drained_for * TICK <= TERM:
                return  # a better candidate has reached a quorum
        links = [link for link in LINKS if node.name in link]
        if any(link not in self.disturbed and self._works(*link) for link in links):
            raise Violation(f"Stability: {node.name} lets go although a quorum answers it")

    def _check_progress(self):
        nodes = self.nodes.values()
        is_possible = any(
            self._works(node.name, other)
            for node in nodes
            for other in NAMES
            if other != node.name and not (node.is_drained or node.is_ending)
        )
        is_held = any(node.is_awake and node.was_holding for node in nodes)
        is_faulty = any(packet.late for packet in self.flight)
        if any(node.work == "starting" for node in nodes):
            self.may_be_starting = True
        elif is_held and not (self.disturbed or is_faulty):
            self.may_be_starting &= any(node.since_start <= 2 for node in nodes)
            self.has_forgotten = False
        self.waiting = self.waiting + 1 if is_possible and not (is_held or is_faulty) else 0
        is_unknown = self.has_forgotten and not all(self._works(*link) for link in LINKS)
        bound = PROGRESS + START_MAX if self.may_be_starting or is_unknown else PROGRESS
        if self.waiting * TICK > bound:
            raise Violation(f"Progress: nobody holds after {self.waiting * TICK} s")

    def _check_handover(self):
        if self.is_orderly and not any(node.work for node in self.nodes.values()):
            raise Violation("Handover: the holder has stopped, and nobody has started")

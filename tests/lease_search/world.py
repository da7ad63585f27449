"""Three nodes and their network, on time that passes in ticks.

Without a fault, packets arrive in order and at once, and the next tick comes when none is left.
Subclasses check the properties of docs/spec/leases.md against what really happens, not against
what a node believes.
"""

from functools import cache
from itertools import combinations, permutations
from math import inf

from tests.lease_search.bounds import DELAYS, DOWNTIME, NAMES
from tests.lease_search.node import Deed, Node

LINKS = tuple(combinations(NAMES, 2))
_TICK = ("tick",)


class Violation(Exception):
    """A property does not hold."""


class World:
    quorum: int

    def __init__(
        self, source, *, orders=None, start_ticks=0, stop_fails=False, memory=inf, cuts=()
    ):
        """`source` is a `Nodes`; `memory`: seconds that the voters have been up."""
        self._source = source
        self.ticks = 0
        self.nodes = {
            name: Node(source.code, name, (orders or {}).get(name, NAMES), self.quorum)
            for name in NAMES
        }
        self.flight = ()
        """The packets that are under way, in the order in which they were sent."""
        self.cuts = frozenset(cuts)
        self.waiting = 0
        """Ticks without a holder since the last fault."""
        self.faults = 0
        self.set_programs(start_ticks=start_ticks, stop_fails=stop_fails)
        for name in NAMES:
            self._give(name, ("boot", min(memory, 100.0)))

    def copy(self):
        twin = object.__new__(type(self))
        twin.__dict__ = self.__dict__.copy()
        twin.nodes = self.nodes.copy()
        return twin

    def fingerprint(self):
        """Return what tells it from worlds with another future, if its `Nodes` remembers."""
        return hash((*self.nodes.values(), self.flight, self.cuts, self.waiting, self._history()))

    def _history(self):
        """Return what the checks of the properties remember."""
        raise NotImplementedError

    def set_programs(self, **behaviour):
        for name in NAMES:
            for item in behaviour.items():
                self._give(name, ("set", *item))

    # What can happen.

    def ready(self):
        """Return the places in `flight` of the packets that can arrive now."""
        return [
            place
            for place, packet in enumerate(self.flight)
            if not packet.late and not self.nodes[packet.to].stalled
        ]

    def next_packet(self):
        """Return the first of these places, or None."""
        for place, packet in enumerate(self.flight):
            if not packet.late and not self.nodes[packet.to].stalled:
                return place
        return None

    def go_on(self):
        """Do what happens without a fault; return whether a tick has passed."""
        if (place := self.next_packet()) is None:
            self.tick()
            return True
        self.deliver(place)
        return False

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
                if name in node.order:
                    yield "drain", name
                if node.is_candidate:
                    yield "move", name
            if any(link not in self.cuts for link in permutations(NAMES, 2) if name in link):
                yield "isolate", name
        yield from (("cut", *link) for link in LINKS if link not in self.cuts)
        yield from (("mute", *link) for link in permutations(NAMES, 2) if link not in self.cuts)
        if self.cuts:
            yield ("heal",)

    def inflict(self, fault, *arguments):
        self.faults, self.waiting = self.faults + 1, 0
        getattr(self, fault)(*arguments)
        if self.nodes["n1"].stop_fails:
            # A later stop may fail while its node is cut off, and then Exclusion is not promised.
            self.set_programs(stop_fails=False)

    def overtake(self, place):
        self.deliver(place)

    def lose(self, place):
        self._drop(self._take(place))

    def delay(self, place, ticks):
        packet = self.flight[place]
        self.flight = (*self.flight[:place], packet._replace(late=ticks), *self.flight[place + 1 :])

    def crash(self, name):
        """The power fails, and comes back."""
        self._give(name, ("halt", DOWNTIME))

    def die(self, name):
        self._give(name, ("halt", inf))

    def restart(self, name):
        self._give(name, ("restart",))

    def stall(self, name):
        self._give(name, ("stall",))

    def maintenance(self, name):
        """Begin or end a node's maintenance."""
        self._give(name, ("maintenance",))

    def drain(self, name):
        """Begin or end a drain: a holder goes on until another candidate would take over."""
        self._give(name, ("drain",))

    def move(self, name):
        self._give(name, ("move",))

    def isolate(self, name):
        self.cuts |= {link for link in permutations(NAMES, 2) if name in link}

    def cut(self, one, other):
        self.cuts |= {(one, other), (other, one)}

    def mute(self, source, to):
        self.cuts |= {(source, to)}

    def heal(self):
        self.cuts = frozenset()

    # Packets and time.

    def deliver(self, place):
        source, to, slot, message, _, is_overtaken = packet = self._take(place)
        if not self.nodes[to].is_awake or (source, to) in self.cuts:
            self._drop(packet)
        elif not message.is_ballot:
            self._give(to, ("vote", source, slot, message))
        elif not self._give(to, ("ballot", source, slot, message, is_overtaken)):
            self._drop(packet)
        elif place:
            self._note_overtaking(packet, place)

    def tick(self):
        self.ticks += 1
        if self.flight:
            self.flight = tuple(
                it._replace(late=it.late - 1) if it.late else it for it in self.flight
            )
        # All programs that end in this tick have ended before a daemon starts one.
        deeds = [(name, self._react(name, _TICK)[1]) for name in NAMES]
        for name, done in deeds:
            if done is not None:
                self._judge(name, done)

    def _give(self, name, given):
        """Give an input to a node; return the packets that it sends."""
        packets, deeds = self._react(name, given)
        if deeds is not None:
            self._judge(name, deeds)
        return packets

    def _react(self, name, given):
        node = self.nodes[name]
        reaction = node.reactions.get(given) or self._source.react(node, given)
        self.nodes[name], packets, deeds = reaction
        self.flight += packets
        return packets, deeds

    def _take(self, place):
        packet = self.flight[place]
        self.flight = self.flight[:place] + self.flight[place + 1 :]
        return packet

    def _drop(self, packet):
        source, to, slot, message, _, _ = packet
        asker, voter = (source, to) if message.is_ballot else (to, source)
        self._give(asker, ("unanswered", voter, slot, message.session))

    def _note_overtaking(self, ballot, place):
        """A voter has recorded a ballot, before those that are ahead of `place` in `flight`."""
        way = ballot.source, ballot.to, ballot.message.session
        self.flight = tuple(
            it._replace(is_overtaken=at < place)
            if it.message.is_ballot and (it.source, it.to, it.message.session) == way
            else it
            for at, it in enumerate(self.flight)
        )

    def _note_boot(self, node):
        """A new daemon knows the numbers of only those ballots that it has read from its file."""
        self.flight = tuple(
            it._replace(is_overtaken=False)
            if it.to == node.name and (it.source, it.message.session) not in node.standing_requests
            else it
            for it in self.flight
        )

    # For the properties.

    def _working(self):
        """Return for each link whether packets get through in both directions."""
        one, two, three = self.nodes.values()
        return _working(self.cuts, (one.is_awake, two.is_awake, three.is_awake))

    def _judge(self, name, deeds):
        """A node has done something. Raises Violation."""
        if Deed.BOOTED in deeds:
            self._note_boot(self.nodes[name])
        if Deed.BOOTED in deeds or Deed.ENDED_OR_WOKE in deeds:
            self.waiting = 0

    def _check_exclusion(self):
        running = [name for name, node in self.nodes.items() if node.work and not node.was_frozen]
        if len(running) > 1:
            raise Violation(f"Exclusion: {' and '.join(running)} run the resource")

    def _has_late_packets(self):
        return bool(self.flight) and any(packet.late for packet in self.flight)


@cache
def _working(cuts, are_awake):
    awake = {name for name, is_awake in zip(NAMES, are_awake, strict=True) if is_awake}
    return tuple({*link} <= awake and cuts.isdisjoint({link, link[::-1]}) for link in LINKS)

"""Rumours in any order, against the rules of spec/gossip 5 in their shortest form."""

from random import Random

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from serfd.protocol.gossip.decisions import Refute
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.peer import Peer, State
from serfd.protocol.wire.swim_messages import Alive, Dead, Suspect

VSN = bytes((1, 5, 2, 2, 5, 5))
HERE = b"\x0a\0\0\1"
NAMES = st.sampled_from(["me", "a", "b", "c"])
INCARNATIONS = st.integers(1, 6)
FORGET_AFTER = 5.0


class Rumours(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.rng = Random(1)
        self.table = MemberTable(
            Peer("me", HERE, 7946, b"m", VSN), reclaim_time=0.0, forget_after=FORGET_AFTER
        )
        self.table.start(0.0)
        self.now = 0.0
        self.known: dict[str, tuple[int, State]] = {}
        """The other members: incarnation and state."""
        self.ended: dict[str, int] = {}
        """The highest incarnation of members that were forgotten, until they are beyond it."""
        self.heard = 1
        """The highest incarnation that was rumoured about this node."""

    def tick(self) -> float:
        self.now += 1.0
        return self.now

    def about_self(self, decision: object, incarnation: int) -> None:
        """A rumour about this node is outdated, or answered with a higher incarnation."""
        own = self.table.local.incarnation
        assert isinstance(decision, Refute) == (incarnation >= own)
        if isinstance(decision, Refute):
            assert self.table.refute(decision.incarnation).incarnation == incarnation + 1

    @rule(name=NAMES, incarnation=INCARNATIONS, is_first_hand=st.booleans())
    def alive(self, name: str, incarnation: int, is_first_hand: bool) -> None:
        rumour = Alive(incarnation, name, HERE, 7946, b"x", VSN)
        now = self.tick()
        # A member that is gone for long may come back at any incarnation, if it is heard itself.
        self.forget_if_old(name)
        decision = self.table.alive(rumour, now, self.rng, is_first_hand=is_first_hand)
        held, state = self.known.get(name, (0, None))
        may_be_old = name in self.ended and (
            state is None or (state > State.SUSPECT and incarnation <= self.ended[name])
        )
        if name == "me":
            self.about_self(decision, incarnation)
        elif incarnation > held and (is_first_hand or not may_be_old):
            self.known[name] = (incarnation, State.ALIVE)
            if incarnation >= self.ended.get(name, 0):
                self.ended.pop(name, None)

    @rule(name=NAMES, incarnation=INCARNATIONS)
    def suspect(self, name: str, incarnation: int) -> None:
        decision = self.table.suspect(Suspect(incarnation, name, "b"), self.tick())
        if name == "me":
            self.about_self(decision, incarnation)
        elif name in self.known:
            held, state = self.known[name]
            if incarnation >= held and state is State.ALIVE:
                self.known[name] = (incarnation, State.SUSPECT)

    @rule(name=NAMES, incarnation=INCARNATIONS, leaves=st.booleans())
    def dead(self, name: str, incarnation: int, leaves: bool) -> None:
        decision = self.table.dead(Dead(incarnation, name, name if leaves else "x"), self.tick())
        if name == "me":
            self.about_self(decision, incarnation)
        elif name in self.known:
            held, state = self.known[name]
            if incarnation >= held and state in (State.ALIVE, State.SUSPECT):
                self.known[name] = (incarnation, State.LEFT if leaves else State.DEAD)

    @rule()
    def forget(self) -> None:
        """End a round of probes, after which old entries are forgotten."""
        for name in list(self.known):
            self.forget_if_old(name)
        for _ in range(len(self.table) + 1):
            self.table.next_probed(self.now, self.rng)

    def forget_if_old(self, name: str) -> None:
        peer = self.table.get(name)
        if name in self.known and self.known[name][1] in (State.DEAD, State.LEFT):
            assert peer is not None
            if peer.changed_at < self.now - FORGET_AFTER:
                self.ended[name] = max(self.known.pop(name)[0], self.ended.get(name, 0))

    @invariant()
    def the_table_agrees(self) -> None:
        found = {p.name: (p.incarnation, p.state) for p in self.table if p.name != "me"}
        assert found == self.known
        assert self.table.local.state is State.ALIVE
        present = sum(state <= State.SUSPECT for _, state in self.known.values())
        assert self.table.present == 1 + present


TestRumours = Rumours.TestCase
TestRumours.settings = settings(stateful_step_count=30)

"""Intents and gossip in any order, against the table in spec/serf 6.1 and Lamport's rules."""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from serfd.events import Status
from serfd.protocol.gossip.peer import Peer, State
from serfd.protocol.serf.lamport import LamportClock
from serfd.protocol.serf.members import INTENT_TIMEOUT, Members

VSN = bytes((1, 5, 2, 2, 5, 5))
NAMES = st.sampled_from(["a", "b"])
LTIMES = st.integers(0, 9)

AFTER_LEAVE = {Status.ALIVE: Status.LEAVING, Status.FAILED: Status.LEFT}
AFTER_JOIN = {Status.LEAVING: Status.ALIVE}
AFTER_DEATH = {Status.ALIVE: Status.FAILED, Status.LEAVING: Status.LEFT}
"""The statuses that change; all others stay."""


class Statuses(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.members = Members("me")
        self.clock = LamportClock()
        self.now = 0.0
        self.seen = 0
        """The highest Lamport time of all intents."""
        self.known: dict[str, tuple[Status, int]] = {}
        """Each member's status, and the Lamport time of the last intent about it."""
        self.early: dict[str, int] = {}
        """The Lamport time of the last intent about each unknown member."""

    @rule(name=NAMES, ltime=LTIMES, leaves=st.booleans())
    def intent(self, name: str, ltime: int, leaves: bool) -> None:
        self.clock.observe(ltime)
        self.seen = max(self.seen, ltime)
        if leaves:
            decision = self.members.leave_intent(name, ltime, self.now, own_leave=False)
        else:
            decision = self.members.join_intent(name, ltime, self.now)
        if name in self.known:
            status, last = self.known[name]
            assert decision.spread == (ltime > last)
            if ltime > last:
                after = AFTER_LEAVE if leaves else AFTER_JOIN
                self.known[name] = (after.get(status, status), ltime)
        else:
            is_news = name not in self.early or ltime > self.early[name]
            assert decision.spread == is_news
            if is_news:
                self.early[name] = ltime

    @rule(name=NAMES)
    def joins(self, name: str) -> None:
        self.members.joined(Peer(name, b"\x7f\0\0\1", 7946, b"\xff\x80", VSN))
        if name in self.known:
            self.known[name] = (Status.ALIVE, self.known[name][1])
        else:
            self.known[name] = (Status.ALIVE, self.early.get(name, 0))

    @rule(name=NAMES)
    def dies(self, name: str) -> None:
        peer = Peer(name, b"\x7f\0\0\1", 7946, b"\xff\x80", VSN)
        peer.state = State.DEAD
        self.members.gone(peer, self.now)
        if name in self.known:
            status, ltime = self.known[name]
            self.known[name] = (AFTER_DEATH.get(status, status), ltime)

    @rule()
    def all_that_are_gone_are_forgotten(self) -> None:
        self.now += INTENT_TIMEOUT + 1
        self.members.reap(self.now, failed_after=0.0, left_after=0.0)
        self.early.clear()
        self.known = {
            name: found
            for name, found in self.known.items()
            if found[0] in (Status.ALIVE, Status.LEAVING)
        }

    @invariant()
    def the_members_agree(self) -> None:
        found = {each.peer.name: (each.status, each.status_ltime) for each in self.members}
        assert found == self.known
        for status, held in (
            (Status.FAILED, self.members.failed),
            (Status.LEFT, self.members.left),
        ):
            assert set(held) == {name for name, (s, _) in self.known.items() if s is status}
        assert self.clock.time == self.seen + 1


TestStatuses = Statuses.TestCase
TestStatuses.settings = settings(stateful_step_count=30)

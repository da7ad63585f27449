"""`Visit`: the tests with one member or seed, and their results. It takes at most 8 s."""

import math
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from twisted.internet.task import deferLater

from serfd.agent.agent import Agent
from serfd.effects import Address
from serfd.gossip.examiner import Facts, Heard, TestPing, Way

TICK = 0.1
"""Time is counted in ticks, so that a stall of this process does not look like silence."""
CALLS_MIN = 3
"""Calls back that must have been promised before their absence means anything."""
SIZE_MIN = 384
"""Bytes below which no size is tried: the longest label must fit."""
SIZES_PER_ROUND, SIZE_ROUNDS = 11, 3


class _Moment(NamedTuple):
    """A reading of both clocks of this node, in seconds."""

    date: float
    monotonic: float


class Visit:
    """Each ping is repeated so often that packet loss does not fail a test. None: not tested."""

    def __init__(self, agent: Agent, name: str, address: Address) -> None:
        """`name` is empty for a seed."""
        self._agent = agent
        self.name = name
        self.address = address
        self.tcp_out = False
        self.tcp_error = "i/o timeout"
        self.udp_echo = False
        """Whether a packet got there, and the answer back to its source."""
        self.udp_in: bool | None = None
        self.tcp_in: bool | None = None
        """Whether the member reached this node's advertised address."""
        self.size: int | None = None
        """The largest packet that passed; 0 if less than `SIZE_MIN`."""
        self.facts: Facts | None = None
        self.clock_ahead = 0.0
        self.clock_error = math.inf
        self._calls = self._errors = 0

    async def as_seed(self) -> None:
        """Test what a join needs."""
        await self._repeat(
            partial(self._connect, Way.TCP), lambda: self.tcp_out or self._errors > 2, 4, 5, 30
        )

    async def as_member(self, size_max: int, progress: Callable[[str], None]) -> None:
        """Test everything."""
        # The call back comes first: a packet from here would open a stateful firewall for it.
        progress(f"{self.name}: TCP, and a call back")
        await self._repeat(partial(self._connect, Way.QUESTION), self._is_answered, 6, 3, 30)
        if self._calls >= CALLS_MIN:
            self.udp_in, self.tcp_in = bool(self.udp_in), bool(self.tcp_in)
        progress(f"{self.name}: UDP")
        await self._repeat(
            self._ping, lambda: self.udp_echo and bool(self.facts or self.udp_in), 8, 1, 15
        )
        if self.udp_echo:
            if self.facts is None:
                self.udp_in = bool(self.udp_in)
            progress(f"{self.name}: packets of {size_max} bytes")
            await self._find_size(size_max)

    async def _repeat(
        self, send: Callable[[], None], is_done: Callable[[], bool], times: int, gap: int, end: int
    ) -> None:
        """Send up to `times` times, `gap` ticks apart, and wait until tick `end` at most."""
        for tick in range(end):
            if is_done():
                return
            if tick in range(0, times * gap, gap):
                send()
            await deferLater(self._agent.reactor, TICK)

    def _is_answered(self) -> bool:
        return self.tcp_out if self.facts is None else bool(self.udp_in and self.tcp_in)

    def _connect(self, way: Way) -> None:
        heard = partial(self._heard, self._now())
        self._agent.send_test_ping(TestPing(way, self.address, self.name), heard)

    def _heard(self, asked: _Moment, what: Heard | Facts | str) -> None:
        match what:
            case Heard.PACKET:
                self.udp_in = True
            case Heard.STREAM_PING:
                self.tcp_in = True
            case Heard.STREAM_ACK:
                self.tcp_out = True
            case Facts():
                self.tcp_out, self.facts = True, what
                self._calls += what.calls_back
                self._compare_clocks(asked, what.date)
            case str() if not what.endswith("i/o timeout"):
                self.tcp_error = what
                self._errors += 1
            case str():
                pass

    def _compare_clocks(self, asked: _Moment, their_date: float) -> None:
        """Keep the most exact comparison: the member has read its clock during the round trip."""
        now = self._now()
        round_trip = now.monotonic - asked.monotonic
        # If NTP corrects the clocks of n1 and n2 while n1 waits for the answer of n2, the two
        # readings differ by the step, although the clocks agreed before it and agree after it.
        step = abs(now.date - asked.date - round_trip)
        error = round_trip / 2 + step
        if error < self.clock_error:
            self.clock_ahead, self.clock_error = their_date - asked.date - round_trip / 2, error

    def _now(self) -> _Moment:
        return _Moment(self._agent.wall_clock(), self._agent.reactor.seconds())

    def _ping(self) -> None:
        self._agent.send_test_ping(TestPing(Way.UDP, self.address, self.name), self._echoed)
        if self.facts is None:
            test_ping = TestPing(Way.UDP_ADVERTISED, self.address, self.name)
            self._agent.send_test_ping(test_ping, partial(self._heard, self._now()))

    def _echoed(self, _: object) -> None:
        self.udp_echo = True

    async def _find_size(self, size_max: int) -> None:
        passed = {0}

        def note(size: int, _: object) -> None:
            passed.add(size)

        def send(sizes: Iterable[int]) -> None:
            for size in sizes:
                if size > max(passed):
                    test_ping = TestPing(Way.UDP, self.address, size=size)
                    self._agent.send_test_ping(test_ping, partial(note, size))

        await self._repeat(partial(send, [size_max]), lambda: size_max in passed, 8, 1, 15)
        span = size_max - SIZE_MIN
        for _ in range(SIZE_ROUNDS):
            low, step = max(SIZE_MIN, *passed), math.ceil(span / SIZES_PER_ROUND)
            sizes = [*range(low, min(low + span, size_max), step), size_max]
            await self._repeat(partial(send, sizes), lambda: size_max in passed, 2, 2, 6)
            span = step
        self.size = max(passed)

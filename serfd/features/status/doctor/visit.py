"""`Visit`: `Doctor`'s network tests with one member or seed, and their results.

Silence has three causes: a block, loss and delay. So each try of a test goes with a plain *control
ping*, and a test without an answer fails only if enough of those have come back. Its waits grow
with the round trip.
"""

import math
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from msgspec import Struct
from twisted.internet.task import deferLater

from serfd.agent.agent import Agent
from serfd.protocol.effects import Address
from serfd.protocol.extensions.examiner import Facts, Heard, Listener, TestPing, Way

TICK = 0.1
"""Seconds of a tick. Waits count ticks, so that a stall of this process is not taken for
silence."""
FIRST_ANSWER_WAIT = 2.5
"""Seconds after the first ping over UDP until a peer from which nothing has come is given up."""
UDP_GAP = 1
TCP_GAP = 3
"""Ticks between two tries. The second keeps calls back below the rate that a member allows."""
UDP_GRACE = 0.5
TCP_GRACE = 2.0
"""Seconds that an answer may take beyond its round trips. TCP repeats a lost SYN after 1 s."""
FIRST_TRY_MARGIN = 1.5
"""A test's first try is sent alone, and awaited for this multiple of the time that its answer
needs. On a LAN that is less than a tick, so this try is skipped."""
TRIES = 8
LOSSY_TRIES = 32
"""How often a test is tried, and how many tries follow if a control ping has been lost."""
CONTROLS_MIN = 1 / 3
"""The share of the control pings that must come back for the failure of a test to mean anything."""
LOSS_MAX = 0.14
"""The share of pings that may stay unanswered without a finding: 7 % of loss in each direction."""
LOSS_ROUNDS = 3
"""The most series of 300 pings. That many tell 5 % of loss in each direction from 10 %."""
CALLS_MIN = 3
"""Calls back that must have been promised before their absence means anything."""
SIZE_MIN = 384
"""Bytes below which no size is tried: the longest label must fit."""
FRAGMENT_SIZE = 1472
"""Bytes of a datagram beyond which IPv4 splits it on Ethernet."""
SIZES_PER_ROUND = 11
SIZE_ROUNDS = 3
"""The search for the largest packet that passes has this many rounds. Each tries about
`SIZES_PER_ROUND` sizes, and the next one searches the step above the largest that has passed."""


class _Moment(NamedTuple):
    """A reading of both clocks of this node, in seconds."""

    date: float
    monotonic: float


class Visit(Struct, eq=False):
    """Tests the network between this node and one peer. A result of None means: not known.

    `name` is empty for a seed.
    """

    _agent: Agent
    name: str
    address: Address
    answers_tcp: bool | None = None
    tcp_error: str = "i/o timeout"
    passes_large_tcp: bool | None = None
    reaches_us_by_udp: bool | None = None
    reaches_us_by_tcp: bool | None = None
    """Both are about this node's advertised address."""
    pings: int = 0
    """The small pings over UDP that were sent to measure loss and round trip."""
    round_trip: float = math.inf
    """Seconds of the fastest one."""
    largest_passed: int | None = None
    """Bytes of a datagram; 0 if less than `SIZE_MIN`."""
    facts: Facts | None = None
    clock_lead: float = 0.0
    """Seconds by which the peer's clock is ahead."""
    clock_uncertainty: float = math.inf
    promised_calls: int = 0
    """How often the peer has agreed to call this node back."""
    _failed_connections: int = 0
    _echoed: set[int] = set()
    """The numbers of the answered `pings`. It is a set since an ack may arrive twice."""

    @property
    def echoes(self) -> int:
        """How many of the `pings` have been answered."""
        return len(self._echoed)

    @property
    def answers_udp(self) -> bool:
        """Whether a packet got there, and the answer back to its source."""
        return self.echoes > 0

    async def as_seed(self) -> None:
        """Test what a join needs."""
        connect = partial(self._probe, Way.TCP)

        def is_done() -> bool:
            # Give up after three connections that have failed outright, as when they are refused.
            return bool(self.answers_tcp) or self._failed_connections > 2

        def connect_and_ping() -> None:
            connect()
            self._ping(10)

        # No UDP at first: the seed may be a member whose call back is under way.
        await self._repeat(connect, is_done, times=1, wait=0.5)
        await self._repeat(connect_and_ping, is_done, times=3, gap=5, wait=FIRST_ANSWER_WAIT - 1)
        # None becomes False, unless loss may explain the silence. Control pings can tell that only
        # if UDP is answered.
        if not self.answers_udp or await self._try(connect, is_done, over_tcp=True) is not None:
            self.answers_tcp = bool(self.answers_tcp)

    async def as_member(
        self,
        size_max: int,
        progress: Callable[[str], None],
        *,
        measures_loss: bool,
        known_packet_limit: int,
    ) -> None:
        """Test everything.

        Args:
            size_max: the bytes of the largest packet that has to pass.
            progress: called with a line of text as each test begins.
            measures_loss: whether to send up to a thousand small pings for that.
            known_packet_limit: a smaller `largest_passed` of an earlier visit, or 0. If it still
                holds, three packets replace a search with about seventy.
        """
        # The call back comes first: a packet from here would open a stateful firewall for it.
        progress(f"{self.name}: TCP, and a call back")
        # A `QUESTION` is a ping over TCP that also asks for `Facts` and for a call back.
        ask = partial(self._probe, Way.QUESTION)
        await self._repeat(ask, self._is_answered, times=6, gap=TCP_GAP, wait=0.5)
        was_udp_blocked = self.promised_calls >= CALLS_MIN and not self.reaches_us_by_udp
        progress(f"{self.name}: UDP")
        # The 20 tries take 19 ticks, which count towards `FIRST_ANSWER_WAIT`.
        wait = FIRST_ANSWER_WAIT - 19 * TICK
        await self._repeat(partial(self._ping, 4), lambda: self.answers_udp, times=20, wait=wait)
        if not (self.answers_udp or self.answers_tcp):
            self.answers_tcp = False
            return
        if measures_loss and self.answers_udp:
            progress(f"{self.name}: loss")
            await self._measure_loss()
        progress(f"{self.name}: both directions")
        await self._test_directions()
        # The first calls back sent no UDP through, and no loss explains that. Whatever has come
        # since has only used the hole that the pings opened in a stateful firewall.
        if was_udp_blocked and self.echoes == self.pings:
            self.reaches_us_by_udp = False
        if self.answers_udp:
            progress(f"{self.name}: packets of {size_max} bytes")
            await self._find_size(size_max, known_packet_limit)
        if self.answers_tcp and self.largest_passed == size_max:
            progress(f"{self.name}: a large message over TCP")
            await self._test_large_message()

    async def _measure_loss(self) -> None:
        """Send pings until none is lost, or until the loss is clearly above or below `LOSS_MAX`."""
        await self._ping_series(4, times=8)
        for _ in range(LOSS_ROUNDS if self.echoes < self.pings else 0):
            await self._ping_series(20, times=15)
            excess = self.pings - self.echoes - LOSS_MAX * self.pings
            if abs(excess) > 3 * math.sqrt(LOSS_MAX * self.pings):  # three standard deviations
                return

    async def _ping_series(self, per_tick: int, *, times: int) -> None:
        total = self.pings + per_tick * times
        wait = self._answer_timeout(over_tcp=False)
        send = partial(self._ping, per_tick)
        await self._repeat(send, lambda: self.echoes == total, times=times, wait=wait)

    async def _test_directions(self) -> None:
        """Go on with the tests that have not passed, now that the round trip is known."""

        def send() -> None:
            if not self._is_answered():
                self._probe(Way.QUESTION)
            # A peer without `Facts` calls nobody back, so its ack is directed to the advertised
            # address instead.
            if self.facts is None and not self.reaches_us_by_udp:
                self._probe(Way.UDP_ADVERTISED)

        def has_passed() -> bool:
            is_connected = self.answers_tcp if self.facts is None else self.reaches_us_by_tcp
            return bool(is_connected and (self.reaches_us_by_udp or not self.answers_udp))

        # Unless loss may be to blame, a test that was really made and is still None has failed.
        if await self._try(send, has_passed, over_tcp=True) is None:
            return
        if not self.reaches_us_by_tcp:  # a call back proves that the question has arrived
            self.answers_tcp = bool(self.answers_tcp)
        if self.promised_calls >= CALLS_MIN:
            self.reaches_us_by_udp = bool(self.reaches_us_by_udp)
            self.reaches_us_by_tcp = bool(self.reaches_us_by_tcp)
        elif self.facts is None and self.answers_udp:
            self.reaches_us_by_udp = bool(self.reaches_us_by_udp)

    async def _find_size(self, size_max: int, known_packet_limit: int) -> None:
        passed = {0}

        def note(size: int, _: object) -> None:
            passed.add(size)

        def send(sizes: Iterable[int]) -> None:
            for size in sizes:
                if size > max(passed):
                    test_ping = TestPing(Way.UDP, self.address, size=size)
                    self._agent.send_test_ping(test_ping, partial(note, size))

        def has_passed() -> bool:
            return size_max in passed

        wait = self._answer_timeout(over_tcp=False)
        if known_packet_limit:
            await self._repeat(
                partial(send, [known_packet_limit, size_max]), has_passed, times=2, wait=wait
            )
            if max(passed):
                self.largest_passed = max(passed)
                return
        send_largest = partial(send, [size_max])
        # A large datagram travels in fragments, and is lost with any one of them.
        packets = math.ceil(size_max / FRAGMENT_SIZE)
        if await self._try(send_largest, has_passed, over_tcp=False, packets=packets) is None:
            return
        span = size_max - SIZE_MIN
        times = 2 if self.echoes == self.pings else TRIES
        for _ in range(SIZE_ROUNDS):
            low = max(SIZE_MIN, *passed)
            step = math.ceil(span / SIZES_PER_ROUND)
            sizes = [*range(low, min(low + span, size_max), step), size_max]
            await self._repeat(partial(send, sizes), has_passed, times=times, wait=wait)
            span = step
        self.largest_passed = max(passed)

    async def _test_large_message(self) -> None:
        def heard(what: Heard | Facts | str) -> None:
            if what is Heard.STREAM_ACK:
                self.passes_large_tcp = True

        send = partial(self._send, Way.TCP_LARGE, heard)
        self.passes_large_tcp = await self._try(
            send, lambda: bool(self.passes_large_tcp), over_tcp=True
        )

    async def _try(
        self,
        send: Callable[[], None],
        has_passed: Callable[[], bool],
        *,
        over_tcp: bool,
        packets: int = 1,
    ) -> bool | None:
        """Repeat a test, each time beside a control ping, and return whether it has passed.

        Return None if so many control pings are lost that loss may explain the failure. A try is
        lost with any one of its `packets`.
        """
        controls: list[bool] = []  # whether each has been answered

        def heard(index: int, what: Heard | Facts | str) -> None:
            controls[index] |= not isinstance(what, str)

        def send_with_control() -> None:
            send()
            controls.append(False)
            self._send(Way.UDP if self.answers_udp else Way.TCP, partial(heard, len(controls) - 1))

        # Over a long link, several tries would be sent before the first can be answered.
        answer_time = (2 if over_tcp else 1) * min(self.round_trip, FIRST_ANSWER_WAIT)
        await self._repeat(send, has_passed, times=1, wait=FIRST_TRY_MARGIN * answer_time)
        gap = TCP_GAP if over_tcp else UDP_GAP
        wait = self._answer_timeout(over_tcp=over_tcp)
        for times in (TRIES, LOSSY_TRIES):
            await self._repeat(send_with_control, has_passed, times=times, gap=gap, wait=wait)
            if has_passed():
                return True
            if all(controls):
                break
        # The left side estimates the chance that a try would get through if nothing blocked it.
        return False if (sum(controls) / len(controls)) ** packets >= CONTROLS_MIN else None

    async def _repeat(
        self,
        send: Callable[[], None],
        is_done: Callable[[], bool],
        *,
        times: int,
        gap: int = UDP_GAP,
        wait: float,
    ) -> None:
        """Send `times` times, `gap` ticks apart, and then wait `wait` seconds; or until done."""
        sending = range(0, times * gap, gap)
        for tick in range(sending[-1] + round(wait / TICK)):
            if is_done():
                return
            if tick in sending:
                send()
            await deferLater(self._agent.reactor, TICK)

    def _answer_timeout(self, *, over_tcp: bool) -> float:
        round_trip = min(self.round_trip, FIRST_ANSWER_WAIT)  # a longer one includes a stall
        return 2 * round_trip + TCP_GRACE if over_tcp else round_trip + UDP_GRACE

    def _is_answered(self) -> bool:
        """Whether both calls back have come or, from a peer without `Facts`, an ack over TCP."""
        return bool(
            self.answers_tcp
            if self.facts is None
            else self.reaches_us_by_udp and self.reaches_us_by_tcp
        )

    def _send(self, way: Way, listener: Listener) -> None:
        self._agent.send_test_ping(TestPing(way, self.address, self.name), listener)

    def _ping(self, count: int) -> None:
        for _ in range(count):
            self.pings += 1
            self._send(Way.UDP, partial(self._echo_heard, self.pings, self._now()))

    def _echo_heard(self, number: int, sent: _Moment, _: object) -> None:
        self._echoed.add(number)
        self._update_round_trip(1, since=sent)

    def _probe(self, way: Way) -> None:
        self._send(way, partial(self._heard, self._now()))

    def _heard(self, asked: _Moment, what: Heard | Facts | str) -> None:
        """Record an answer to a ping that was sent at `asked`. A string is a stream's error."""
        match what:
            case Heard.PACKET:  # an ack over UDP, at this node's advertised address
                self.reaches_us_by_udp = True
            case Heard.STREAM_PING:  # the call back over TCP
                self.reaches_us_by_tcp = True
            case Heard.STREAM_ACK | Facts():  # the answer on this node's own connection
                self.answers_tcp = True
                self._update_round_trip(2, since=asked)  # TCP's handshake, and the ping
                if isinstance(what, Facts):
                    self.facts = what
                    self.promised_calls += what.calls_back
                    self._compare_clocks(asked, what.date)
            case str() if not what.endswith("i/o timeout"):
                self.tcp_error = what
                self._failed_connections += 1
            case str():
                pass

    def _update_round_trip(self, count: int, *, since: _Moment) -> None:
        seconds = self._agent.reactor.seconds() - since.monotonic
        self.round_trip = min(self.round_trip, seconds / count)

    def _compare_clocks(self, asked: _Moment, their_date: float) -> None:
        """Keep the most exact comparison: the member has read its clock during the round trip."""
        now = self._now()
        round_trip = now.monotonic - asked.monotonic
        # If NTP corrects the clocks of n1 and n2 while n1 waits for the answer of n2, the two
        # readings differ by the step, although the clocks agreed before it and agree after it.
        step = abs(now.date - asked.date - round_trip)
        error = round_trip / 2 + step
        if error < self.clock_uncertainty:
            self.clock_lead = their_date - asked.date - round_trip / 2
            self.clock_uncertainty = error

    def _now(self) -> _Moment:
        return _Moment(self._agent.wall_clock(), self._agent.reactor.seconds())

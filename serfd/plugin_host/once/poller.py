"""`Poller`: sends a poll's questions to the other members, and gives the ledger their answers.

n1 claims the deploy v1 in a cluster of 100. It asks one member, then two, then four, and stops at
the first receipt or reason to wait. Only a member that goes on to call its hook must hear from all.
If each member asked all the others at once, every event would cost at least 9,900 questions.
A member that lacks the plugin gets one question, however many items the poll has.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from twisted.internet.defer import Deferred

from serfd.agent import asking
from serfd.agent.agent import Agent
from serfd.agent.asking import NoAnswer, Topic
from serfd.events import MemberEvent, UserEvent
from serfd.plugin_host.once.change_history import Item, user_item
from serfd.plugin_host.once.far_events import FarEvents
from serfd.plugin_host.once.ledger import PAUSE, Ledger, Poll, date_of
from serfd.plugin_host.once.member_view import MemberView
from serfd.plugin_host.once.messages import GOES_LAST, ITEMS_MAX, OnceAnswer, OnceQuestion, Purpose
from serfd.plugin_host.once.peers import Lack
from serfd.system.waiters import gathered

WAVE_MAX = 64
"""Members are asked in waves of 1, 2, 4 … up to this size."""
TOLD_MAX = 3
"""A member tells this many others of its call at once, because it may end before they ask."""


class Inquiry(NamedTuple):
    """What members have said about failed user events, besides their receipts."""

    superseded: set[UserEvent]
    """The events of which some member knows that a newer one has been handled."""
    silent: set[str]
    """The living members that have not answered."""


@dataclass(eq=False, repr=False)
class Poller:
    """Sends one plugin's claims, checks and receipts to the other members."""

    _agent: Agent
    _topic: Topic[OnceQuestion, OnceAnswer]
    _ledger: Ledger
    _view: MemberView
    _far_events: FarEvents
    _is_stopping: Callable[[], bool]

    def __post_init__(self) -> None:
        self._now: Callable[[], float] = self._agent.reactor.seconds
        self._out_of_reach: set[str] = set()
        """The failed members that have been silent since the `_covered` events came."""
        self._covered: set[UserEvent] = set()
        """The user events that were waiting when the failed members were last asked anew."""

    def has_run_across_partition(self, event: object, *, before: float) -> bool:
        """Return whether the end of a partition has brought an event that was handled by a date.

        Such an event has passed no later one, however high its Lamport time. Clocks may differ or
        be set, so the date is not consulted for an event that gossip has brought as it was sent.
        """
        receipts = self._ledger.receipts_that_fit(event)
        return bool(receipts) and all(
            receipt.digest in self._far_events and date_of(receipt) < before for receipt in receipts
        )

    async def ask_before_call(
        self, poll: Poll, event: MemberEvent | UserEvent, waiting: Callable[[], Iterable[object]]
    ) -> None:
        """Ask the living members, and last the failed ones if the event may be from their side.

        A healing partition brings the other side's events before it revives the members. The poll
        waits for a silent one only if it turns out to live. Its silence also counts for the events
        that were `waiting` by then, so that a burst is delayed only once.
        """
        living, spared = await self._ask_living(poll)
        is_foreign = poll.items[0].digest in self._far_events
        if is_foreign:  # one that lacked the plugin may have got it there
            await self._ask_until_decided(poll, spared)
        if is_foreign and poll.is_undecided:
            # An event that came after the last asking may show that the network is back, so the
            # earlier silences do not count for it.
            if event not in self._covered:
                self._covered = {other for other in waiting() if isinstance(other, UserEvent)}
                self._out_of_reach.clear()
            failed = [name for name in self._view.not_left() if name not in living][:WAVE_MAX]
            unasked = [name for name in failed if name not in self._out_of_reach]
            await self._ask_together(poll, unasked)
            self._ledger.apply_receipts(poll)
        # A member that has joined or returned during the poll may be in a call.
        while poll.is_undecided:
            arrivals = self._view.others().difference(poll.asked, spared)
            if not arrivals:
                break
            await self._ask_until_decided(poll, sorted(arrivals))

    async def check(self, event: MemberEvent | UserEvent, *, failures: int = 0) -> Poll:
        """Ask what has become of an event, without claiming it. `failures` rank its repeats."""
        poll = self._begin_check(event)
        poll.failures = failures
        await self._ask_living(poll)
        return poll

    async def check_briefly(self, event: MemberEvent) -> Poll:
        """Do as `check` does, but ask only a few members."""
        poll = self._begin_check(event)
        await self._ask_together(poll, sorted(self._view.others())[:TOLD_MAX])
        return poll

    async def fetch_receipts(self, events: Iterable[UserEvent]) -> None:
        """Ask all members that have the plugin for the receipts of these events."""
        poll = Poll(Purpose.CHECK, list(map(user_item, events)))
        for wave in in_waves(self._ledger.peers.known):
            await self._ask_together(poll, wave)

    async def inquire(self, events: Iterable[UserEvent], members: set[str]) -> Inquiry:
        """Ask living members what has become of failed events; give the ledger their receipts.

        The ledger is not told of silent members, as that would shorten a claim's wait for them.
        """
        event_of = {user_item(event): event for event in events}
        poll = Poll(Purpose.CHECK, list(event_of))
        found = Inquiry(set(), set())

        async def ask(member: str) -> None:
            for items in _in_parts(poll.open_items):
                answer = await self._request(member, poll, items)
                if answer is NoAnswer.SILENT:
                    found.silent.add(member)
                if isinstance(answer, NoAnswer) or len(answer.items) != len(items):
                    return
                self._ledger.answered(poll, member, items, answer, self._now())
                for item, entry in zip(items, answer.items, strict=True):
                    if entry.is_superseded:
                        found.superseded.add(event_of[item])

        for wave in in_waves(members):
            await gathered([Deferred.fromCoroutine(ask(member)) for member in wave])
        return found

    async def claim_last(self, event: MemberEvent | UserEvent) -> Poll:
        """Ask whether an event is free, without getting in the way of any member that claims it."""
        # Begun as a check, so that the ledger does not defend it as this node's claim. It is sent
        # as a claim, because only the answers to a claim say whose turn it is.
        poll = self._begin_check(event)
        poll.purpose = Purpose.CLAIM
        poll.failures = GOES_LAST  # of two claims, the one with fewer failures goes first
        await self._ask_living(poll)
        return poll

    def tell(self, items: list[Item]) -> None:
        """Tell some members that this node's hook has handled these items."""
        for member in sorted(self._ledger.peers.known)[:TOLD_MAX]:
            for part in _in_parts(items):
                _ = self._request(member, Poll(Purpose.DONE, items), part)

    def tell_declined(self, items: list[Item]) -> None:
        """Tell the members with the plugin that a user event is free again.

        Otherwise an event that all decline would hold up the later ones for a `PAUSE` per member.
        """
        for member in sorted(self._ledger.peers.known):
            _ = self._request(member, Poll(Purpose.DONE, items), items)

    async def tell_all(self, items: list[Item]) -> set[str]:
        """Give receipts to all living members; return the silent members, and the failed ones."""
        poll = Poll(Purpose.DONE, items)
        reached = self._view.others()
        lacking: set[str] = set()
        for part in _in_parts(items):
            for wave in in_waves(reached - lacking):
                said = await gathered([self._request(member, poll, part) for member in wave])
                for member, answer in zip(wave, said, strict=True):
                    if answer is NoAnswer.SILENT:
                        reached.remove(member)
                    elif isinstance(answer, NoAnswer):
                        lacking.add(member)
        return set(self._view.not_left()) - reached if items else set()

    def _begin_check(self, event: MemberEvent | UserEvent) -> Poll:
        return self._ledger.begin(Purpose.CHECK, event, self._now())

    async def _ask_living(self, poll: Poll) -> tuple[set[str], list[str]]:
        """Ask until no item is open, there is a reason to wait, or all members have answered.

        Returns the other members that lived when the poll began, and the bystanders among them.
        """
        living = self._view.others()
        if self._out_of_reach:
            # Forget the silence of the members that have returned or left.
            self._out_of_reach &= set(self._view.not_left()) - living
        promising_first = self._ledger.whom_to_ask(poll, living)
        bystanders = self._ledger.peers.bystanders(self._now(), self._incarnations)
        names = [name for name in promising_first if name not in bystanders]
        await self._ask_until_decided(poll, names)
        return living, sorted(bystanders)

    def _incarnations(self, member: str) -> tuple[int, int]:
        return self._agent.incarnation(self._agent.name), self._agent.incarnation(member)

    async def _ask_until_decided(self, poll: Poll, names: Sequence[str]) -> None:
        size = 1
        while names and poll.is_undecided:
            wave = names[:size]
            names = names[size:]
            size = min(2 * size, WAVE_MAX)
            await self._ask_together(poll, wave)
        self._ledger.apply_receipts(poll)

    async def _ask_together(self, poll: Poll, names: Iterable[str]) -> None:
        open_items = poll.open_items
        asked = [Deferred.fromCoroutine(self._ask(poll, name, open_items)) for name in names]
        await gathered(asked)

    async def _ask(self, poll: Poll, member: str, open_items: Sequence[Item]) -> None:
        """Ask one member about the open items, and repeat the question if it may have been lost."""
        ledger = self._ledger
        lack = Lack(self._now(), self._incarnations(member))
        for items in _in_parts(open_items):
            while (answer := await self._request(member, poll, items)) is NoAnswer.SILENT:
                if not self._view.is_living(member):
                    # A member that is listed as failed is not waited for.
                    self._out_of_reach.add(member)
                    return
                # Under packet loss, one silence must not void the answers of all the others.
                if poll.must_wait or not ledger.peers.spend_repeat(member):
                    ledger.was_silent(poll, member)
                    return
            now = self._now()
            if isinstance(answer, NoAnswer):  # it lacks the plugin or the option
                ledger.answered(poll, member, items, None, now)
                ledger.peers.set_lacking(member, lack)
                return
            ledger.answered(poll, member, items, answer, now)
            if answer.is_from_failed:
                self._far_events.add_from_failed(items[0].digest)

    def _request(
        self, member: str, poll: Poll, items: Sequence[Item]
    ) -> Deferred[OnceAnswer | NoAnswer]:
        question = self._ledger.question(poll, items, self._now(), is_stopping=self._is_stopping())
        return asking.request(self._agent, member, self._topic, question, timeout=PAUSE)


def in_waves(members: Iterable[str]) -> Iterator[list[str]]:
    """Return members in the groups that are asked at the same time."""
    names = sorted(members)
    return (names[start : start + WAVE_MAX] for start in range(0, len(names), WAVE_MAX))


def _in_parts(items: Sequence[Item]) -> Iterator[Sequence[Item]]:
    return (items[start : start + ITEMS_MAX] for start in range(0, len(items), ITEMS_MAX))

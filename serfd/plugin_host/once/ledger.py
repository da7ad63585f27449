"""`Ledger`: decides which items still need a call, and which member makes it. It has no I/O.

A member calls its hook only after all living members have said that they have no receipt and are
not busy. If n1 and n2 ask at the same time, n2 steps back: either n1 says that it is busy, or n1's
question reaches n2 before n2's call. If that question comes later, n2 says that it is busy.
All user events exclude each other in this way, and `turns` says which of two goes first.

The calls about one subject have ascending numbers, and a member accepts only a receipt with a
higher number than its last one. So no call counts for two events, and after a late call about a
member, the newer ones are made again. Times are in seconds on the reactor's clock.
"""

from collections.abc import Callable, Iterable, Sequence, Set
from itertools import chain
from math import inf
from typing import NamedTuple

from msgspec import Struct, structs

from serfd.agent.outages.rules import MEETING_TIME
from serfd.base.bounded import BoundedMap
from serfd.events import NOTICES, Member, MemberEvent, MemberEventKind, UserEvent
from serfd.plugin_host.delivery.row import PastEvent
from serfd.plugin_host.once import turns
from serfd.plugin_host.once.change_history import ChangeHistory, Item, digest_of, user_item
from serfd.plugin_host.once.messages import (
    CALLER_MAX,
    NO_CALL,
    NUMBER_MAX,
    REFUSALS_MAX,
    SKIPPED,
    ItemAnswer,
    ItemQuestion,
    OnceAnswer,
    OnceQuestion,
    Passed,
    Purpose,
    RefusalKind,
)
from serfd.plugin_host.once.peers import Peers
from serfd.plugin_host.once.replacements import Replacements
from serfd.protocol.wire.gomsgpack import as_bytes

# A user event's subject is its digest, and only user events have an `ltime`.

PAUSE = 1.0
"""Seconds for which a member waits for an answer on a LAN, and between two polls."""
SUBJECTS_MAX = 8192
"""A node has the receipts of this many subjects, and forgets the oldest first."""
RECEIPTS_MAX = 32
"""A node has this many receipts of one subject."""
GOSSIP_LAG = 2.0
"""Seconds by which one member may see a change later than another. Beyond that, a state that
lasted only briefly can get a second call."""


class _Rank(NamedTuple):
    """Of two claims, the lower goes first. So a hook that keeps failing keeps out no other."""

    failures: int
    name: str


class Poll(Struct):
    """One round of questions to the living members, and what their answers have shown."""

    purpose: Purpose
    items: list[Item]
    failures: int = 0
    """How often this node's hook has failed for these items, or has postponed them."""
    last_call: int = NO_CALL
    """The highest number of a call about any of their subjects."""
    asked: set[str] = set()
    """The members that have answered, or whose silence has been counted."""
    must_wait: bool = False
    awaited: str = ""
    """The member that is the reason for `must_wait`."""
    is_silent: bool = False
    """Whether that member has not answered."""
    is_early: bool = False
    """Whether that member is not busy, but has older events."""
    is_superseded: bool = False
    """Whether the user event has failed on a member, and a newer one of its name was handled."""
    passed: Passed = Passed.NO
    """The most that an answer has said about later events that have passed the user event."""
    refusals: dict[str, RefusalKind] = {}
    """The members whose webhooks have sent the user event in vain."""
    is_calling: bool = False
    """Whether the hook has been called after this poll. It stays true when the call has ended."""
    is_over: bool = False
    """Whether the attempt has ended, with or without a call."""

    @property
    def open_items(self) -> list[Item]:
        """The items that still need a call."""
        return [item for item in self.items if item.call is None]

    @property
    def is_undecided(self) -> bool:
        """Whether an item is open, and no answer has given a reason to wait."""
        return bool(self.open_items) and not self.must_wait

    @property
    def is_refused(self) -> bool:
        """Whether the others' `refusals` have ended the user event for the cluster."""
        refusals = list(self.refusals.values())
        return RefusalKind.FINAL in refusals or refusals.count(RefusalKind.GIVEN_UP) >= REFUSALS_MAX

    def wait_for(self, member: str, *, is_silent: bool = False) -> None:
        """Make no call after this poll, because of this member."""
        self.must_wait = True
        self.awaited = member
        self.is_silent = is_silent


class Position(NamedTuple):
    """What a member's plugin has to do at the moment of an answer, and whether it can."""

    waiting: Callable[[], Iterable[MemberEvent | UserEvent]] = tuple
    """Returns the events that it would claim, in its order, beginning with that under way."""
    can_run: bool = True
    keeps_turn: bool = True
    """Whether newer events wait for those of this member."""
    is_stopping: bool = False
    held_from: float = inf
    """The lowest Lamport time of the user events that the node is coalescing."""
    has_script: bool = False
    """Whether a handler script that no hook waits for, as after a restart, holds up all claims."""
    for_others: Iterable[UserEvent] = ()
    """The events for which this member was not chosen."""
    members: Callable[[], Sequence[Member]] = tuple

    def user_events(self) -> Iterable[UserEvent]:
        """Return the user events among the waiting ones."""
        return (event for event in self.waiting() if isinstance(event, UserEvent))


class Ledger:
    """One node's knowledge of the calls of one plugin."""

    def __init__(self, own_name: str, now: float) -> None:
        self._started_at = now
        self._own_name = own_name
        self.history = ChangeHistory(own_name)
        self._receipts: BoundedMap[bytes, list[Item]] = BoundedMap(SUBJECTS_MAX)
        """By subject, in the order of their calls."""
        self._first_to_ask: BoundedMap[bytes, str] = BoundedMap(SUBJECTS_MAX)
        """By digest, the member that is probably making the call."""
        self._best_rival_claims: BoundedMap[bytes, tuple[_Rank, float]] = BoundedMap(SUBJECTS_MAX)
        """By digest, the best claim of another member, and the time until which it counts."""
        self._member_in_call = ""
        """The answers have last named this member; empty if they name none."""
        self.peers = Peers()
        self.replacements = Replacements()
        self._own_claim = Poll(Purpose.CLAIM, [], is_over=True)

    # Asking.

    def begin(self, purpose: Purpose, event: MemberEvent | UserEvent, now: float) -> Poll:
        """Return a new poll about an event."""
        items = self.history.items_of(event, now)
        # A user event is unique, even if it comes from both a durable mailbox and the network.
        if isinstance(event, UserEvent):
            items[0].is_replaceable = items[0].digest in self.replacements.replaceable
            # If it has a receipt already, that takes the item's place, and nothing is open.
            items = self._receipts.get(items[0].subject, items)[:1]
        poll = Poll(purpose, items)
        if purpose is Purpose.CLAIM:
            # Another attempt at the same event inherits the count. If the last attempt reached the
            # hook and left the item open, the hook has failed or postponed it.
            if any(item.digest == items[0].digest for item in self._own_claim.open_items):
                failures = self._own_claim.failures + int(self._own_claim.is_calling)
                poll.failures = min(failures, NUMBER_MAX)
            self._own_claim = poll
        return poll

    def whom_to_ask(self, poll: Poll, living: Set[str]) -> list[str]:
        """Return the other living members, the most promising one first."""
        self.peers.keep_only(living)
        if self._member_in_call not in living:
            self._member_in_call = ""
        # Only the first open item's lead counts. The others follow by name.
        lead = next((self._first_to_ask.get(item.digest) for item in poll.open_items), None)
        return sorted(living, key=lambda name: (name != lead, name))

    def question(
        self, poll: Poll, items: Iterable[Item], now: float, *, is_stopping: bool = False
    ) -> OnceQuestion:
        """Return the question about some of a poll's items."""
        entries = [
            ItemQuestion(
                subject=item.subject,
                digest=item.digest,
                last_call=self._last_call(item.subject),
                age=max(0.0, now - item.seen_at),
                is_stopping=is_stopping,
                ltime=item.ltime,
                name=item.name,
                is_replaceable=item.is_replaceable,
                up_for=max(0.0, now - self._started_at) if item.is_chosen else None,
                is_skip=item.is_skip,
            )
            for item in items
        ]
        return OnceQuestion(poll.purpose, entries, poll.failures)

    def apply_receipts(self, poll: Poll) -> None:
        """Give a poll about a user event the receipt that has come by another way meanwhile."""
        for item in poll.open_items:
            receipts = self._receipts.get(item.subject)
            if item.ltime is not None and receipts:
                item.call = receipts[0].call
                item.caller = receipts[0].caller

    def was_silent(self, poll: Poll, member: str) -> None:
        """Note that a member has sent no readable answer in time."""
        poll.asked.add(member)
        if self.peers.is_awaited(member):
            poll.wait_for(member, is_silent=True)

    def answered(
        self, poll: Poll, member: str, items: Sequence[Item], answer: OnceAnswer | None, now: float
    ) -> None:
        """Take a member's answer about `items`; None if it has no such plugin with `once`."""
        # An answer that does not fit the question is malformed, and counts as silence.
        if answer is not None and len(answer.items) != len(items):
            self.was_silent(poll, member)
            return
        poll.asked.add(member)
        self.peers.answered(member, has_plugin=answer is not None)
        if answer is None:
            return
        if poll.purpose is Purpose.CLAIM:
            self.peers.set_declining(member, declines=any(entry.declines for entry in answer.items))
        for item, entry in zip(items, answer.items, strict=True):
            poll.last_call = max(poll.last_call, entry.last_call)
            # The answer of another member that was asked at the same time may have settled it.
            if item.call is not None:
                continue
            if not entry.receipt and poll.purpose is Purpose.CLAIM:  # a check asks for no name
                self._update_member_in_call(member, entry.caller.decode(errors="replace"))
                poll.is_superseded |= entry.is_superseded
                poll.passed = max(poll.passed, answer.passed)
                if entry.refusal:
                    poll.refusals[member] = entry.refusal
            # If the item is about the answering member itself, that member also knows when it
            # joined.
            alive_since = joined_at = now - entry.alive_for
            if item.member is not None and item.member.name == member:
                joined_at = now - answer.member_for
                item.is_probably_old = False
            elif now - answer.member_for < self._started_at - MEETING_TIME:
                item.is_probably_old = False  # it has met all before this node's start
            if entry.receipt:
                item.is_skip = entry.refusal is RefusalKind.BY_OPERATOR
                self._settle(item, entry.receipt, entry.caller)
                # The receipt is that of a newer event, which has replaced this one.
                if entry.is_superseded:
                    self.replacements.set_borrowed(item)
            elif self._was_never_away(item, alive_since) or self._was_there_before(item, joined_at):
                item.call = NO_CALL
            # If this node knows of calls for all the member's older events, that member only lags,
            # and is no reason to wait.
            elif entry.is_busy or not all(map(self._was_called, entry.older)):
                # The member in a call, if one is known, will be the first to have a receipt.
                self._first_to_ask[item.digest] = self._member_in_call or member
                poll.wait_for(self._first_to_ask[item.digest])
                poll.is_early = not entry.is_busy

    def _was_called(self, digest: bytes) -> bool:
        """Whether an event has had its call. A skip comes out of turn, so it does not count."""
        receipts = self._receipts.get(digest, [])
        return bool(receipts) and receipts[-1].call != SKIPPED

    def drop_old_joins(self, poll: Poll) -> None:
        """After all have answered, drop the joins that nobody has shown to be news."""
        for item in poll.open_items:
            if item.is_probably_old:
                item.call = NO_CALL

    def called(self, poll: Poll, items: Sequence[Item], date: float) -> None:
        """Note that this node's hook has handled `items`, at `date` in seconds since 1970.

        The date orders the calls and events of the two sides of a partition.
        """
        for item in items:
            number = max(poll.last_call, self._last_call(item.subject), int(date * 1000)) + 1
            item.is_skip = False
            self._settle(item, min(number, NUMBER_MAX), as_bytes(self._own_name))

    def skip(self, event: UserEvent) -> None:
        """Give a user event a receipt without a call, unless it has one."""
        if self.receipt_of(event) is None:
            self._settle(user_item(event), SKIPPED, as_bytes(self._own_name))

    def skip_notice(self, notice: MemberEvent, now: float, date: float) -> None:
        """Give a notice receipts without a call. They are numbered as calls, to stay in order."""
        poll = self.begin(Purpose.DONE, notice, now)
        skipped = [item for item in poll.open_items if not _is_withdrawn(item)]
        self.called(poll, skipped, date)
        for item in skipped:
            item.is_skip = True

    def receipt_of(self, event: object) -> Item | None:
        """Return a user event's last receipt. A call that has outlasted a skip comes after it."""
        receipts = self._receipts.get(digest_of(event)) if isinstance(event, UserEvent) else None
        return receipts[-1] if receipts else None

    def handled_at(self, event: object) -> float:
        """Return the date on which a user event was handled; infinity without a receipt."""
        receipt = self.receipt_of(event)
        return inf if receipt is None else date_of(receipt)

    def receipts_that_fit(self, event: object) -> list[Item]:
        """Return a user event's receipt; for a stored result, all with its Lamport time.

        A stored result lacks the payload, from which the digest is made.
        """
        if isinstance(event, PastEvent) and event.kind == "user":
            return [it for it in self.replacements.receipts() if it.ltime == event.ltime]
        receipt = self.receipt_of(event)
        return [] if receipt is None else [receipt]

    def restore(self, receipts: Iterable[Item]) -> None:
        """Take back the receipts that `Replacements.receipts` has returned before a restart."""
        for receipt in receipts:
            self._settle(receipt, _call_number(receipt), receipt.caller)

    def keep_receipts(self, subject: bytes) -> None:
        """Make the receipts of a subject the last to be forgotten."""
        if receipts := self._receipts.get(subject):
            self._receipts.renew(subject, receipts)

    def correction(self, late: Item, now: float) -> MemberEvent | None:
        """Return a member's present state as a new event, if the call for `late` has belied it.

        Returns None if the event with that state is still open, and so follows in any case.
        """
        current = self.history.latest.get(late.subject)
        if current is None or current.call is None or current.digest == late.digest:
            return None
        if current.kind is None or current.kind in NOTICES:  # `Notices` corrects these
            return None
        # n1's slow call reports n3 as failed after n2 has reported its return. The last word is now
        # wrong, so the join must be delivered again.
        assert current.member is not None
        # A copy, because `ChangeHistory` tells changes apart by the identity of their `Member`.
        member = structs.replace(current.member)
        self.history.add(current.kind, member, now)
        return MemberEvent.merged(current.kind, [member], {member.name: late.member or member})

    # Answering.

    def answer(self, asker: str, question: OnceQuestion, own: Position, now: float) -> OnceAnswer:
        """Answer a claim or a check. `own` says what this node's plugin is doing."""
        # The asker of a check wants to know whether anybody will still try the item. So this node
        # is also busy with the events in its mailbox, and with those that it may be coalescing.
        to_try = set()
        if question.purpose is Purpose.CHECK and own.can_run:
            to_try = {item.digest for item in self.items_in(own.waiting(), now)}
            to_try |= {
                asked.digest for asked in question.items if (asked.ltime or 0) >= own.held_from
            }
        entries = []
        for asked in question.items:
            self._update_declining(asker, asked, question.purpose)
            entry = ItemAnswer(
                receipt=NO_CALL,
                caller=b"",
                last_call=self._last_call(asked.subject),
                is_busy=asked.digest in to_try or self._is_busy(asked),
                alive_for=self.history.alive_for(asked.subject, now),
                declines=own.is_stopping or not own.can_run,
            )
            # The item's own receipt, or else that of a newer event which may replace it.
            if receipt := self._receipt_for(asked, now) or self.replacements.receipt_for(asked):
                entry.receipt = _call_number(receipt)
                entry.caller = receipt.caller
                if receipt.is_skip:
                    entry.refusal = RefusalKind.BY_OPERATOR
                if question.purpose is Purpose.CHECK:
                    entry.is_superseded = self.replacements.is_borrowed(receipt)
            elif theirs := turns.find(asked, own.for_others):
                entry.declines = True
                if question.purpose is Purpose.CLAIM:
                    self._judge_foreign_claim(asker, theirs, asked, entry, own)
            elif question.purpose is Purpose.CLAIM:
                self._judge_claim(_Rank(question.failures, asker), asked, entry, own, now)
            entries.append(entry)
        return OnceAnswer(entries, member_for=max(0.0, now - self.history.met_at))

    def has_claimed(self, member: str, digest: bytes) -> bool:
        """Return whether the last claim of an item that this node has let pass is that member's.

        If that member now claims a later event, it is probably done with the item, and this node
        only lags. Any other member that has claimed the item may have stepped back, and be pausing.
        """
        return (
            digest in self._best_rival_claims and self._best_rival_claims[digest][0].name == member
        )

    def end_claim_of(self, member: str, digest: bytes) -> None:
        """Turn nobody away any more for a member that has declined the item."""
        if self.has_claimed(member, digest):
            del self._best_rival_claims[digest]
        if self._member_in_call == member:
            self._member_in_call = ""

    @property
    def is_early(self) -> bool:
        """Whether this node's last claim has had to wait only for older events."""
        return self._own_claim.is_early

    def items_in(self, events: Iterable[MemberEvent | UserEvent], now: float) -> Iterable[Item]:
        """Return the items of events from the mailbox, one after the other."""
        return (item for event in events for item in self.history.items_of(event, now))

    def told(
        self, caller: str, done: ItemQuestion, waiting: Iterable[Item], now: float
    ) -> MemberEvent | None:
        """Note a call that a member has just made; return the `correction` if it was late."""
        # Here `last_call` is the number of the call just made. This node may know of it already, or
        # of a later one.
        if done.last_call <= self._last_call(done.subject):
            return None
        number = done.last_call
        name = as_bytes(caller)
        # A change that this node saw after `seen_by` is a later one than the caller has handled.
        seen_by = now - done.age + GOSSIP_LAG
        is_user_event = done.subject == done.digest
        items = chain(self._own_claim.items, () if is_user_event else waiting)
        open_items = (item for item in items if item.call is None and not _is_withdrawn(item))
        # This node's oldest open item about the subject, and the subject's present state.
        own = next((item for item in open_items if item.subject == done.subject), None)
        current = self.history.latest.get(done.subject)
        if is_user_event:  # it may not have arrived here yet
            told = Item(done.subject, done.digest, ltime=done.ltime, name=done.name)
            self._settle(own or told, number, name)
        elif own is not None and own.digest == done.digest and own.kind in NOTICES:
            # Whenever the caller saw the change, the last word is now the right one.
            own.is_skip = done.is_skip
            self._settle(own, number, name)
        elif own is not None and own.digest == done.digest and own.seen_at <= seen_by:
            # The usual case: n1 has reported the failure of n3 that waits here too.
            self._settle(own, number, name)
        elif current is not None and current.seen_at > seen_by:
            # The call was late: n1 has reported n3's failure, but n3 has returned since.
            late = Item(done.subject, done.digest, ended_at=current.seen_at)
            event = self.correction(late, now)
            if event is not None:
                # With the late call's number as its last, this node refuses the earlier receipt for
                # n3's return. Otherwise that receipt could settle the correction without a call.
                # If there is no correction, the late call is not stored.
                self._settle(late, number, name)
            return event
        # In all other cases nothing is stored, as when this node has yet to see the change. If it
        # needs the receipt later, its own poll fetches it.
        return None

    def _update_member_in_call(self, member: str, in_call: str) -> None:
        """Take the answer of `member`, which names `in_call` as the member in a call."""
        # who answers          whom it names          the member in a call then
        # anybody              another member         is that member
        # the noted member     nobody, or this node   is empty: its call is over
        # any other member     nobody, or this node   stays: that member may just not know
        if member == self._member_in_call or in_call not in ("", self._own_name):
            self._member_in_call = "" if in_call == self._own_name else in_call

    def _update_declining(self, asker: str, asked: ItemQuestion, purpose: Purpose) -> None:
        """Note whether the asker would take over this node's events, if its question shows it."""
        # It would if it claims the same item as this node, and would not if it is stopping.
        is_rival = any(item.digest == asked.digest for item in self._own_claim.items)
        if asked.is_stopping or (is_rival and purpose is Purpose.CLAIM):
            self.peers.set_declining(asker, declines=asked.is_stopping)

    def _judge_claim(
        self, asker: _Rank, asked: ItemQuestion, entry: ItemAnswer, own: Position, now: float
    ) -> None:
        """Complete the answer to a claim of an item without a receipt; step back if need be."""
        claim = self._own_claim
        open_items = [] if claim.is_over else claim.open_items
        # 1. Is this node in a call that the asker's must not overlap? A call goes on even if its
        # receipt comes meanwhile, as from a member that was leaving. So a claim's only item counts
        # even when it is no longer open. Of several items, only the open ones count, since those
        # with a receipt may have been left out of the call.
        called = claim.items if len(claim.items) == 1 and not claim.is_over else open_items
        # Calls in one lane must not overlap. All user events share a lane, and each other subject
        # has its own.
        is_calling = claim.is_calling and any(_lane(item) == _lane(asked) for item in called)
        if asked.ltime is not None:
            # This node cannot take over a user event that it does not have.
            entry.declines |= turns.find(asked, own.user_events()) is None
        if is_calling or own.has_script:
            entry.is_busy = True
            entry.caller = as_bytes(self._own_name)[:CALLER_MAX]
            return
        # 2. Whose turn is it? If the two members claim different user events, the one with the
        # later event waits: this node through `wait_for`, or the asker through `older`.
        if any(turns.precedes(asked, item) for item in open_items):
            claim.wait_for(asker.name)
        # Even without its turn, this node may begin a call now, which the asker's must not overlap.
        older = [item.digest for item in open_items if turns.precedes(item, asked)]
        if own.keeps_turn:
            older += self._to_name(turns.older_than(asked, own.user_events(), self._receipts))
        entry.older = list(dict.fromkeys(older))
        # 3. Who gets this item? So far, `is_busy` says that this node claims it too. If the asker's
        # rank is better, this node steps back, and is no longer busy.
        entry.is_busy = entry.is_busy and not self._steps_back(asker)
        # Even if this node is no rival, it turns the asker away for a third member that ranks
        # better.
        entry.is_busy = entry.is_busy or not self._admits(asker, asked.digest, now)
        if entry.is_busy or entry.older:
            # Tell an asker that may have to wait who is in a call, so that it asks that one first.
            entry.caller = as_bytes(self._member_in_call)[:CALLER_MAX]

    def _judge_foreign_claim(
        self, asker: str, event: UserEvent, asked: ItemQuestion, entry: ItemAnswer, own: Position
    ) -> None:
        """Complete the answer to a claim of an event for which this member was not chosen."""
        claim = self._own_claim
        is_calling = claim.is_calling and not claim.is_over
        older = []
        # If this node's own claim shares a member with the asker's, the calls must not overlap.
        for item in () if claim.is_over else claim.items[:1]:
            claimed = turns.find(item, own.user_events())
            if claimed is None or not any(turns.sharing_a_member(event, [claimed], own.members)):
                continue
            if is_calling:
                entry.is_busy = True
            elif turns.precedes(asked, item):
                claim.wait_for(asker)
            else:
                older.append(item.digest)
        # The asker may have failed at an older event for both, and left it to this member.
        if own.keeps_turn:
            queued = turns.older_than(asked, own.user_events(), self._receipts)
            older += self._to_name(turns.sharing_a_member(event, queued, own.members))
        entry.older = list(dict.fromkeys(older))
        if entry.is_busy or entry.older:
            caller = self._own_name if is_calling else self._member_in_call
            entry.caller = as_bytes(caller)[:CALLER_MAX]

    def _to_name(self, older: Iterable[UserEvent]) -> list[bytes]:
        """Return the digests that stand in an answer for the older events that wait here."""
        # An answer has no room for all of them, and the asker waits if it lacks the receipt of
        # any that is named. The first is this node's next event. The last holds the asker back
        # if it has got only part of the way. The first unclaimed one may be an event that only
        # this node has, between two that the others have handled.
        queued = list(map(digest_of, older))
        unclaimed = [digest for digest in queued if digest not in self._best_rival_claims]
        return queued[:1] + unclaimed[:1] + queued[-1:]

    def _is_busy(self, asked: ItemQuestion) -> bool:
        """Whether this node claims the item, or is in a call about its subject."""
        claim = self._own_claim
        return not claim.is_over and any(
            item.digest == asked.digest or (claim.is_calling and item.subject == asked.subject)
            for item in claim.open_items
        )

    def _steps_back(self, asker: _Rank) -> bool:
        """Give up this node's claim if the asker's goes first; return whether it is given up."""
        claim = self._own_claim
        if claim.is_calling or asker > _Rank(claim.failures, self._own_name):
            return False
        claim.wait_for(asker.name)
        return True

    def _admits(self, asker: _Rank, digest: bytes, now: float) -> bool:
        """Note a claim, unless one that goes first has just been noted; return whether it is.

        This only saves questions: the asker would go on until it met that rival itself.
        """
        rival, until = self._best_rival_claims.get(digest, (asker, now))
        # A member's rank worsens with each failure, and its own earlier claim must not block it.
        if rival < asker and rival.name != asker.name and now < until:
            return False
        self._best_rival_claims[digest] = (asker, now + PAUSE)
        self._first_to_ask[digest] = asker.name
        return True

    def _receipt_for(self, asked: ItemQuestion, now: float) -> Item | None:
        """Return a receipt that covers the asked item and is new to the asker, or None."""
        for receipt in self._receipts.get(asked.subject, ()):
            # A member that has missed n3's first failure must not take its receipt for the second.
            was_still_true = receipt.ended_at + GOSSIP_LAG > now - asked.age
            is_new_to_asker = _call_number(receipt) > asked.last_call
            if receipt.digest == asked.digest and is_new_to_asker and was_still_true:
                return receipt
        return None

    def _was_never_away(self, item: Item, alive_since: float) -> bool:
        """Whether a member's failure, or its return, needs no call because it never was away."""
        # n1 is cut off, sees n3 fail, and then sees it return. n2 answers that it has seen n3 alive
        # since before that failure, so n1 drops both events.
        failure = item.doubtful_failure_before or item
        current = self.history.latest.get(item.subject)
        is_back = current is not None and current.kind is MemberEventKind.JOIN
        # If a hook has been told of the failure, the return needs its call too.
        is_unreported = failure.may_be_false_failure and not failure.call
        return is_back and is_unreported and alive_since < failure.seen_at

    def _was_there_before(self, item: Item, joined_at: float) -> bool:
        """Whether a member seems to join only because the cluster has found this new node."""
        # n4 starts, and then sees n1 for the first time. If n1 had joined before n4 started, that
        # is no news to the cluster.
        is_met = item.kind is MemberEventKind.JOIN and item.is_first_seen
        return is_met and joined_at < self._started_at <= item.seen_at

    def _last_call(self, subject: bytes) -> int:
        """Return the number of the last call about a subject, or `NO_CALL`."""
        receipts = self._receipts.get(subject)
        return _call_number(receipts[-1]) if receipts else NO_CALL

    def _settle(self, item: Item, number: int, caller: bytes) -> None:
        """Store an item as the receipt of a call, and likewise the events that it replaces."""
        item.call = number
        item.caller = caller[:CALLER_MAX]
        receipts = sorted([*self._receipts.get(item.subject, ()), item], key=_call_number)
        self._receipts.renew(item.subject, receipts[-RECEIPTS_MAX:])
        self._first_to_ask.pop(item.digest, None)
        self._member_in_call = ""
        self._best_rival_claims.pop(item.digest, None)
        for replaced in self.replacements.settled(item):
            if replaced.subject not in self._receipts:
                self._settle(replaced, number, caller)


def _lane(item: Item | ItemQuestion) -> bytes:
    """Return what the calls that exclude each other share: a subject, or being a user event."""
    return b"" if item.subject == item.digest else item.subject


def _is_withdrawn(item: Item) -> bool:
    """Whether an item is a notice that is no longer true, and so must not use up a receipt."""
    return item.kind in NOTICES and item.ended_at < inf


def date_of(receipt: Item) -> float:
    """Return the date of a receipt's call, which `Ledger.called` has made its number."""
    return receipt.call / 1000 if receipt.call else inf


def _call_number(receipt: Item) -> int:
    return receipt.call or NO_CALL

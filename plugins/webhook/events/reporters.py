"""`Reporters`: finds out, for each event, whether this node has to post it.

All members rank each other in the same order for an event, say n1, n2, n3. Then n2 and n3 ask n1
until it answers *done*. If n1 answers *unknown* or fails, n3 asks n2 instead; n2 has nobody left
before it, and so it posts. A member relies on an answer *waiting* only from one that comes before
it, so no two members ever wait for each other.

The event may still reach n1 afterwards. So before a member posts, it asks the next few in the
order, and whoever has asked it too early, whether they are posting already.

The reporter of a `Round` is found in the same way, but the search ends at the first member that
says that it is able to report.
"""

import heapq
import math
from collections import defaultdict
from collections.abc import Callable, Mapping
from itertools import count, islice

from msgspec import field

from serfd.hooks import Agent, Backlog, Member, Rendezvous, Status, Struct, Timer, Trust, Wakeup

from ..questions import Answer, Questions, State
from ..reports import ROUND, SERVICE_CHANGED, Round, Subject
from .ledger import ENTRIES_MAX, Entry, Ledger, Stage, digest_of, key_of
from .older_releases import OlderReleases

INTERVAL = 2.0
"""Seconds that a member waits after an event before it asks the member ranked first whether that
one has posted it, and between repetitions of the question."""
ANSWER_TIME = 5 * INTERVAL
"""Seconds for which a node waits for a member to answer whether it has posted an event."""
QUESTIONS_RATE = 100
"""The most members per second that begin to ask one member whether it has posted an event. The
further back a member is ranked, the longer it waits."""
CLAIM_TIME = INTERVAL / 4
"""Seconds for which a member that is about to post an event waits to hear whether another member is
posting it already."""
CLAIM_QUESTIONS = 3
"""How many times within `CLAIM_TIME` a member that is about to post asks one that does not answer.
A question may be lost, or ignored by a member that does not yet list the asker as alive again."""
NEXT_MAX = 3
"""Before a node posts an event, it asks this many members ranked after it whether they already
do."""
UNAWARE_MAX = 8
"""When this many members have turned out not to know an event, a node stops asking those ranked
before it, and prepares to post the event itself."""
SILENCES_MAX = 60
"""A node stops expecting a living member to post an event after this many unanswered questions."""
STEPS_MAX = 20
"""The most events whose search for a reporter advances in one call of the timer. Each may need all
members sorted, which holds up the reactor."""
STEP_PAUSE = CLAIM_TIME / 25
"""Seconds between two batches of `STEPS_MAX` events, in which the reactor can do other work. A step
may be taken this much too early, so it must be a small part of the shortest wait, `CLAIM_TIME`."""


class _Inquiry(Struct, eq=False):
    """The state of this node's search for the member that posts one event, its reporter."""

    entry: Entry
    digest: bytes
    asked: dict[str, bool] = field(default_factory=dict)
    """The members that may post the event, in order; each maps to whether it ranks before this
    node."""
    unaware: set[str] = field(default_factory=set)
    """The members that are not expected to post the event, mostly because they do not know it."""
    silent: set[str] = field(default_factory=set)
    """The members that are no longer expected to post the event because they did not answer."""
    askers: set[str] = field(default_factory=set)
    """The members that searched for the event's reporter before this node did."""
    interval: float = INTERVAL
    due: float = math.inf
    silences: int = 0
    """How many questions the first member of `asked` has left unanswered in a row."""
    is_shared: bool = False
    """Whether another member has said that it knows the event."""
    reporter: str = ""
    """In a search for the member that posts the cluster's problems: the one that says that it
    does."""


class Reporters:
    """Decides for each event whether this node must post it, or another member has posted it."""

    def __init__(
        self,
        agent: Agent,
        ledger: Ledger,
        tags: Mapping[str, str],
        backlog: Backlog,
        decided: Callable[[Entry], None],
    ) -> None:
        """Set up the searches; `decided` gets an event's entry once its poster is known."""
        self._agent = agent
        self._backlog = backlog
        self._decided = decided
        self.ranking = Rendezvous(agent, tags)
        self._questions = Questions(agent, ledger, self._answered)
        self._older = OlderReleases(agent)
        self._inquiries: dict[Entry, _Inquiry] = {}
        self._by_digest: dict[bytes, list[_Inquiry]] = {}
        self._guessed: dict[str, dict[_Inquiry, None]] = {}
        """By the name of a member before 0.4.0, which cannot be asked about single events: the
        searches that wait for it to say whether it still has events to post."""
        self._agenda: list[tuple[float, int, _Inquiry]] = []
        """When each search takes its next step, as a heap by time. An item is outdated, and
        skipped, if its time differs from the search's `due`."""
        self._numbers = count()
        # The reactor's own timer, because those of the agent end before the mailbox is empty.
        self._timer = Timer(agent.reactor, self._work)
        self.changes = Wakeup(agent.reactor)
        """Wakes its waiters when an event's `stage`, or `is_unexplored` for it, may have
        changed."""
        self._informants: list[str] = []
        """The two members that this node asks whether the joins that it sees as a newcomer have
        been posted already."""

    def close(self) -> None:
        """Stop all searches for reporters, and stop answering the questions of other members."""
        self._questions.close()
        for entry in [each for each in self._inquiries if each.event == ROUND]:
            self.abandon(entry)
        self._agenda.clear()
        self._timer.cancel()

    def entries(self) -> list[Entry]:
        """Return the entries of the events for which it is still undecided who posts them."""
        return [each for each in self._inquiries if each.event != ROUND]

    def order(self, subject: Subject, event: str = ROUND, *, besides: str = "") -> list[str]:
        """Return the members that may post an event or the cluster's problems, in rank order."""
        ranked = self.ranking.of(key_of(event, subject), besides=besides)
        if isinstance(subject, Round) and subject.among is not None:
            return [name for name in ranked if name in subject.among]
        return ranked

    def answer_rounds(self, stage: Callable[[], Stage]) -> None:
        """Have `stage()` answer members that ask if this node posts the cluster's problems."""
        self._questions.stage_of_round = stage

    async def search(self, entry: Entry) -> tuple[str, set[str]]:
        """Find the member that is to post the cluster's problems, which may be this node.

        Returns its name, and the names of the members that did not answer during the search.
        """
        self.inquire(entry)
        inquiry = self._inquiries[entry]
        try:
            await self.changes.until(lambda: entry not in self._inquiries)
        finally:
            self.abandon(entry)
        return self._agent.name if entry.stage is Stage.OWN else inquiry.reporter, inquiry.silent

    def leave_to(self, member: str, entry: Entry) -> None:
        """Let `member` post an event instead of this node.

        If that member dies or does not take the event on, this node looks for another reporter.
        """
        entry.has_yielded = True
        self.inquire(entry, delay=INTERVAL)
        self._inquiries[entry].asked = {member: True}

    def is_unexplored(self, entry: Entry) -> bool:
        """Whether there is no reason yet to think that another member will post a waiting event.

        A member that comes first will have got a new event too, but perhaps not a replayed one.
        """
        inquiry = self._inquiries[entry]
        return not (inquiry.is_shared or (inquiry.asked and not entry.is_replayed))

    def abandon(self, entry: Entry) -> None:
        """End the search for the member that posts an event, if one is under way."""
        if entry in self._inquiries:
            self._decide(self._inquiries[entry], Stage.IGNORED)

    def inquire(self, entry: Entry, *, delay: float = 0.0) -> None:
        """Begin to search, after `delay` seconds, for the member that posts an event."""
        if len(self._inquiries) >= ENTRIES_MAX:
            self._decide(next(iter(self._inquiries.values())), Stage.OWN)
        entry.stage = Stage.WAITING
        inquiry = self._inquiries[entry] = _Inquiry(entry, digest_of(entry.event, entry.subject))
        self._by_digest.setdefault(inquiry.digest, []).append(inquiry)
        subject = entry.subject
        if isinstance(subject, Member) and subject.since is None and entry.event == "member-join":
            # A node that starts sees all members join. One older member can tell it that this
            # is no news, which saves it a ranking and a question for each.
            self._ask_informant(inquiry)
        self._plan(inquiry, delay)

    def backlog_answered(self, member: str, intact: float, *, is_idle: bool) -> None:
        """Guess from the backlog of a member before 0.4.0 what it has done with each event."""
        for inquiry in self._guessed.pop(member, ()):
            if inquiry.entry in self._inquiries:
                answer = self._older.guess(inquiry.entry, member, intact=intact, is_idle=is_idle)
                self._consider(inquiry, member, answer)

    # Questions.

    def _ask_informant(self, inquiry: _Inquiry) -> None:
        if sum(map(self._may_answer, self._informants)) < 2:
            self._informants = self.ranking.of(b"", besides=self._agent.name)[:2]
        others = [name for name in self._informants if name != inquiry.entry.about]
        inquiry.asked = dict.fromkeys(others[:1], False)

    def _plan(self, inquiry: _Inquiry, delay: float) -> None:
        inquiry.due = self._agent.reactor.seconds() + delay
        heapq.heappush(self._agenda, (inquiry.due, next(self._numbers), inquiry))
        if inquiry.due < self._timer.due - STEP_PAUSE:
            self._timer.set(delay)

    def _work(self) -> None:
        now, steps = self._agent.reactor.seconds(), 0
        questions: dict[tuple[str, Stage], list[bytes]] = defaultdict(list)
        # A little ahead of time, so that events that came together share their questions.
        while self._agenda and self._agenda[0][0] <= now + STEP_PAUSE and steps < STEPS_MAX:
            due, _, inquiry = heapq.heappop(self._agenda)
            if due == inquiry.due:
                steps += 1
                for member in self._step(inquiry):
                    questions[member, inquiry.entry.stage].append(inquiry.digest)
        if self._agenda:
            self._timer.set(max(STEP_PAUSE, self._agenda[0][0] - now))
        self.changes.wake()
        for (member, stage), digests in questions.items():
            if stage is Stage.CLAIMING:
                self._questions.ask(member, digests, timeout=CLAIM_TIME, times=CLAIM_QUESTIONS)
            else:
                self._questions.ask(member, digests, timeout=ANSWER_TIME, times=1)

    def _step(self, inquiry: _Inquiry) -> list[str]:
        """Advance the search for the member that posts an event; return the members to ask now."""
        if inquiry.entry.stage is Stage.CLAIMING:
            self._decide(inquiry, Stage.OWN)
            return []
        is_round = inquiry.entry.event == ROUND  # its reporter can be replaced without a loss
        if inquiry.silences >= (CLAIM_QUESTIONS if is_round else SILENCES_MAX):
            inquiry.silent.add(first := next(iter(inquiry.asked)))
            self._pass(inquiry, first)
        for member in list(inquiry.asked):
            if not self._may_answer(member):
                self._drop(inquiry, member)
        if not inquiry.asked:
            is_new = not (inquiry.unaware or inquiry.is_shared or inquiry.entry.is_replayed)
            self._choose(inquiry)
            if inquiry.entry.stage is not Stage.WAITING:
                return list(inquiry.asked)
            wait = inquiry.entry.arrived + inquiry.interval - self._agent.reactor.seconds()
            if is_new and wait > STEP_PAUSE:
                self._plan(inquiry, wait)
                return []
        inquiry.silences += 1
        self._plan(inquiry, CLAIM_TIME if is_round else inquiry.interval)
        # While the first member is silent, the next ones may know that it has posted.
        return list(islice(inquiry.asked, min(inquiry.silences, NEXT_MAX)))

    def _choose(self, inquiry: _Inquiry) -> None:
        """Choose the members ranked before this node that are expected to post the event.

        If there are none, prepare to post it from this node.
        """
        entry, me = inquiry.entry, self._agent.name
        ranked = self.order(entry.subject, entry.event, besides=entry.about)
        if inquiry.unaware:
            ranked = [name for name in ranked if name not in inquiry.unaware]
        place = ranked.index(me) if me in ranked else len(ranked)
        inquiry.interval = INTERVAL + place / QUESTIONS_RATE
        if before := ranked[: min(place, max(0, UNAWARE_MAX - len(inquiry.unaware)))]:
            inquiry.asked = dict.fromkeys(before, True)
            return
        if isinstance(entry.subject, Round) and not entry.subject.is_claim:
            self._decide(inquiry, Stage.OWN)
            return
        askers = {*inquiry.askers, self._questions.take_asker(inquiry.digest)} - inquiry.unaware
        others = [*ranked[place + 1 : place + 1 + NEXT_MAX], *sorted(askers - {me})]
        others = [*filter(self._may_answer, others), *self._doubted(besides=entry.about)]
        inquiry.asked = dict.fromkeys(others, False)
        if inquiry.asked:
            entry.stage = Stage.CLAIMING
            self._plan(inquiry, CLAIM_TIME)
        else:
            self._decide(inquiry, Stage.OWN)

    def _doubted(self, *, besides: str) -> list[str]:
        """Return some members that may only seem to have failed.

        n4 returns from a partition. The state that brings it the events which n1 has posted
        meanwhile does not yet bring n1 back to life, so n4 is the only reporter that it knows.
        """
        if self._agent.trust not in (Trust.ISOLATED, Trust.RECOVERING):
            return []
        failed = (member.name for member in self._agent.members(status=Status.FAILED))
        return list(islice((name for name in failed if name != besides), NEXT_MAX))

    def _may_answer(self, name: str) -> bool:
        member = self._agent.member(name)
        return member is not None and member.status in (Status.ALIVE, Status.LEAVING)

    # Answers.

    def _answered(self, member: str, digest: bytes, answer: Answer | None) -> None:
        for inquiry in list(self._by_digest.get(digest, ())):
            if answer is not None:
                self._consider(inquiry, member, answer)
            elif (
                inquiry.entry.stage is Stage.CLAIMING
                or inquiry.unaware
                or inquiry.entry.event in (SERVICE_CHANGED, ROUND)
            ):
                # An older release may have left the event to a member that does not know it, and
                # knows no changes of instances.
                self._consider(inquiry, member, Answer(State.UNKNOWN))
            elif member == next(iter(inquiry.asked), None):
                waiting = self._guessed.setdefault(member, {})
                if not waiting or inquiry in waiting:
                    self._backlog.ask([member])
                waiting[inquiry] = None

    def _consider(self, inquiry: _Inquiry, member: str, answer: Answer) -> None:
        if member not in inquiry.asked:
            return
        self.changes.wake()
        entry, now = inquiry.entry, self._agent.reactor.seconds()
        arrived = now - answer.arrived / 1000
        is_first = member == next(iter(inquiry.asked))
        is_relied_on = answer.state is State.POSTING or (
            answer.state is State.WAITING and inquiry.asked[member]
        )
        if entry.event == ROUND and is_relied_on:
            inquiry.reporter = member
            self._decide(inquiry, Stage.DONE)
        elif answer.state is State.DONE and arrived >= entry.not_before:
            entry.arrived, entry.posted = min(entry.arrived, arrived), now - answer.posted / 1000
            self._decide(inquiry, Stage.DONE)
        elif answer.state is State.POSTING and entry.stage is Stage.CLAIMING:
            entry.stage, inquiry.is_shared = Stage.WAITING, True
            inquiry.asked = {member: False}
            self._plan(inquiry, inquiry.interval)
        elif is_relied_on:
            inquiry.is_shared = True
            if is_first:
                inquiry.silences = 0
        else:
            if answer.asker and len(inquiry.askers) < NEXT_MAX:
                inquiry.askers.add(answer.asker.decode("utf-8", "surrogateescape"))
            if answer.state is State.WAITING:
                self._drop(inquiry, member)
            else:
                self._pass(inquiry, member)
            if entry.stage is Stage.CLAIMING:
                if not inquiry.asked:
                    self._decide(inquiry, Stage.OWN)
            elif is_first:
                self._plan(inquiry, 0)

    def _pass(self, inquiry: _Inquiry, member: str) -> None:
        """Stop expecting `member` to post the event of this search, and do not choose it again."""
        inquiry.unaware.add(member)
        self._drop(inquiry, member)

    def _drop(self, inquiry: _Inquiry, member: str) -> None:
        if member == next(iter(inquiry.asked)):
            inquiry.silences = 0
        del inquiry.asked[member]
        self._guessed.get(member, {}).pop(inquiry, None)

    def _decide(self, inquiry: _Inquiry, stage: Stage) -> None:
        for member in list(inquiry.asked):
            self._drop(inquiry, member)
        inquiry.entry.stage, inquiry.due = stage, math.inf
        if stage is Stage.DONE:  # then it no longer matters who has asked too early
            self._questions.take_asker(inquiry.digest)
        del self._inquiries[inquiry.entry]
        self._by_digest[inquiry.digest].remove(inquiry)
        if not self._by_digest[inquiry.digest]:
            del self._by_digest[inquiry.digest]
        self.changes.wake()
        if inquiry.entry.event != ROUND:
            self._decided(inquiry.entry)

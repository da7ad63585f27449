"""`Recursors`: the other DNS servers, which serfd asks for names that are not its own."""

from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred, succeed

from serfd.hooks import Address, Agent, NodeProblem, ProblemSlot

from .lookup import LOOKUP_TIME_MAX, SILENT, Lookup
from .loops import LoopTest
from .messages import Code
from .replies import Question, Reply

LOOKUPS_MAX = 128
"""Different questions that the recursors are asked at the same time; further ones get SERVFAIL."""
WAITING_MAX = 1024
"""Queries of clients that wait for the recursors; further ones get SERVFAIL."""
FAILURES_MAX = 3
"""Questions in a row that no recursor answers before that is a problem in `status`."""
DEMOTION_TIME = 30.0
"""Seconds for which a recursor that was silent is asked last."""


@dataclass(eq=False, repr=False)
class Recursors:
    """Asks each question once, however many clients wait for it. It keeps no answers.

    That also ends a loop. n1 and n2 name each other in `recursors`. n1 asks n2, and n2 asks n1,
    where the query only joins the one that waits. When n1's time is up, a last repetition from n2
    could begin it all again. So n1 fails that question for as long as n2 may still ask.
    """

    agent: Agent
    reactor: Any
    addresses: Sequence[Address]

    def __post_init__(self) -> None:
        self._loop_tests = {
            address: LoopTest(self.agent, self.reactor, address) for address in self.addresses
        }
        self._lookups: dict[Question, tuple[Lookup, list[Deferred[Reply | None]]]] = {}
        self._waiting_queries = 0
        self._failed_until: OrderedDict[Question, float] = OrderedDict()
        """The questions whose time was up lately, the oldest first."""
        self._demoted_until: dict[Address, float] = {}
        self._failures_in_a_row = 0
        self._problem = ProblemSlot(self.agent.report_problem)

    def ask(self, question: Question) -> Deferred[Reply | None]:
        """Return a recursor's answer; None if there is none."""
        now = self.reactor.seconds()
        while self._failed_until and next(iter(self._failed_until.values())) <= now:
            self._failed_until.popitem(last=False)
        has_come_back = any(
            loop_test.recognizes(question.name) for loop_test in self._loop_tests.values()
        )
        if has_come_back or question in self._failed_until:
            return succeed(None)
        is_new = question not in self._lookups
        if self._waiting_queries >= WAITING_MAX or (is_new and len(self._lookups) >= LOOKUPS_MAX):
            self.agent.metrics.count("recursors_busy")
            return succeed(None)
        if is_new:
            order = sorted(self.addresses, key=self._is_demoted)
            self._lookups[question] = Lookup(self.reactor, order, question, self._ended), []
        lookup, waiting = self._lookups[question]
        answered: Deferred[Reply | None] = Deferred()
        waiting.append(answered)
        self._waiting_queries += 1
        if is_new:
            self.agent.metrics.count("lookups")
            lookup.start()
        return answered

    def close(self) -> None:
        """Close all sockets, and fail the queries that wait, so that their clients ask again."""
        for test in self._loop_tests.values():
            test.close()
        for lookup, _ in list(self._lookups.values()):
            lookup.close()
            self._answer(lookup)

    def _is_demoted(self, recursor: Address) -> bool:
        is_silent = self.reactor.seconds() < self._demoted_until.get(recursor, 0.0)
        return is_silent or self._loop_tests[recursor].has_found_loop

    def _ended(self, lookup: Lookup) -> None:
        now = self.reactor.seconds()
        silent = [recursor for recursor, why in lookup.failures.items() if why == SILENT]
        if silent and lookup.reply is None:
            self._failed_until[lookup.question] = now + LOOKUP_TIME_MAX
        for recursor in silent:
            self._demoted_until[recursor] = now + DEMOTION_TIME
            self._loop_tests[recursor].suspect(lookup.question)  # may start a test for a loop
        self._count_outcome(lookup)
        self._answer(lookup)

    def _count_outcome(self, lookup: Lookup) -> None:
        if lookup.reply is not None:
            self._failures_in_a_row = 0
            self._problem.set(None)
            return
        self.agent.metrics.count("failed_lookups")
        if Code.SERVFAIL.name in lookup.failures.values():
            return  # that recursor works; the fault is in the domain that was asked for
        self._failures_in_a_row += 1
        if self._failures_in_a_row == FAILURES_MAX:
            whys = ", ".join(f"{recursor}: {why}" for recursor, why in lookup.failures.items())
            self.agent.logger.warning("no recursor answers (%s)", whys)
            cause = f"{self.agent.plugin}: no recursor answers ({whys})"
            remedy = "check that the servers in recursors run, and that this machine may ask them"
            self._problem.set(NodeProblem("recursor", cause, remedy))

    def _answer(self, lookup: Lookup) -> None:
        _, waiting = self._lookups.pop(lookup.question)
        self._waiting_queries -= len(waiting)
        for answered in waiting:
            answered.callback(lookup.reply)

"""`LoopTest`: finds out whether a recursor passes queries back to serfd.

dnsmasq asks serfd for the reverse names of 10.0.0.0/8, and is itself named in `recursors`. Then
each waits for the other, and to serfd the recursor only seems silent. So serfd asks it for a random
name below the one that got no reply. If a query for that name arrives here, it has come back.
"""

import math
import secrets
from dataclasses import dataclass
from typing import Any

from serfd.hooks import Address, Agent, NodeProblem, ProblemSlot, Timer

from .lookup import Lookup
from .messages import NAME_SIZE_MAX, Name, encode_labels
from .replies import Question

TEST_INTERVAL = 30.0
"""Seconds between two tests of one recursor."""


@dataclass(eq=False, repr=False)
class LoopTest:
    """Tests one recursor. A loop is a problem in `status` until a later test finds none."""

    agent: Agent
    reactor: Any
    recursor: Address

    def __post_init__(self) -> None:
        self._problem = ProblemSlot(self.agent.report_problem)
        self._tested_at = -math.inf
        self._lookup: Lookup | None = None
        self._has_come_back = False
        self._unanswered: Question
        """The question that has raised the suspicion."""
        self._repetition = Timer(self.reactor, self._test)

    @property
    def has_found_loop(self) -> bool:
        """Whether the last test has come back."""
        return self._problem.current is not None

    def suspect(self, question: Question) -> None:
        """The recursor has not answered this question: test it, unless that was just done."""
        if not self.has_found_loop and self.reactor.seconds() >= self._tested_at + TEST_INTERVAL:
            self._unanswered = question
            self._test()

    def recognizes(self, name: Name) -> bool:
        """Return whether an incoming query is the current test; if so, note that it came back."""
        if self._lookup is None or name != self._lookup.question.name:
            return False
        self._has_come_back = True
        return True

    def close(self) -> None:
        """Stop testing."""
        if self._lookup is not None:
            self._lookup.close()
        self._repetition.cancel()

    def _test(self) -> None:
        name = (secrets.token_hex(8).encode(), *self._unanswered.name)
        if len(encode_labels(name)) < NAME_SIZE_MAX:
            self._tested_at = self.reactor.seconds()
            self._has_come_back = False
            test = Question(name, self._unanswered.kind)
            self._lookup = Lookup(self.reactor, [self.recursor], test, self._tested)
            self._lookup.start()

    def _tested(self, lookup: Lookup) -> None:
        self._lookup = None
        if not self._has_come_back:
            self._problem.set(None)
            return
        cause = f"{self.agent.plugin}: the recursor {self.recursor} passes queries back to serfd"
        if not self.has_found_loop:
            self.agent.logger.warning("the recursor %s passes queries back", self.recursor)
        remedy = "in recursors, name the servers of your network, not a resolver that asks serfd"
        self._problem.set(NodeProblem("recursor", cause, remedy))
        self._repetition.set(TEST_INTERVAL)  # to see the loop end

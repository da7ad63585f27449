"""`BuiltInQueries`: the queries that serfd answers if no plugin does.

Every name outside Serf's prefix `_serf_` belongs to users, whose plugins may have answered it since
before serfd did. So a part of serfd never responds to a query by itself: it adds its answer here.
"""

import logging
from collections.abc import Callable
from typing import TypeAlias

from msgspec import Struct
from twisted.internet.defer import Deferred

from serfd.events import Query

BUILT_IN_QUERIES = frozenset({"_checks"})
"""The names of the queries that serfd answers if the `query` hook of no plugin does."""

Answer: TypeAlias = Callable[[Query], bytes]

_log = logging.getLogger("serfd.agent")


class BuiltInQueries(Struct, eq=False):
    """serfd's own answers, by the name of the query."""

    _respond: Callable[[Query, bytes], Deferred[None]]
    _answers: dict[str, Answer] = {}
    plugins_come_first: bool = False
    """Set by the plugin host, which then calls `answer` after it has asked the plugins."""

    def add(self, name: str, answer: Answer) -> None:
        """Respond to queries of this name with the result of `answer`."""
        assert name in BUILT_IN_QUERIES, f"add {name} there, so that scripts come first too"
        self._answers[name] = answer

    def received(self, query: Query) -> None:
        """Answer a query that has just arrived, unless plugins are asked first."""
        if not self.plugins_come_first:
            self.answer(query)

    def answer(self, query: Query) -> None:
        """Respond if the query is built in. This has no effect if somebody has responded."""
        if (answer := self._answers.get(query.name)) is not None:
            _ = self._respond(query, answer(query)).addErrback(
                lambda why: _log.debug("not answering %s: %s", query.name, why.getErrorMessage())
            )

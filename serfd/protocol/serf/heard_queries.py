"""The queries that can still be answered: a limited number, with a share for each asker.

A query without an answer keeps its place until its deadline, which its sender chose. So a query
that finds no free place displaces another one: the oldest of its own asker, if that asker has used
up its share, else the oldest of the asker with the most open queries. Queries that were answered
are displaced first.
"""

from collections import OrderedDict
from collections.abc import Hashable

from serfd.protocol.serf.query_values import HeardQuery

HEARD_MAX = 1024
"""Queries that can be answered at the same time."""
HEARD_EACH_MAX = 512
"""Queries of one asker among these."""

QueryKey = tuple[int, int]
"""A query's Lamport time and id."""


class HeardQueries:
    """Open queries by their Lamport time and id."""

    def __init__(self) -> None:
        self._queries: dict[QueryKey, HeardQuery] = {}
        self._askers: dict[QueryKey, Hashable] = {}
        self._by_asker: dict[Hashable, OrderedDict[QueryKey, None]] = {}
        """The keys of each asker's open queries, in the order in which they are displaced."""

    def __len__(self) -> int:
        return len(self._queries)

    def get(self, key: QueryKey) -> HeardQuery | None:
        return self._queries.get(key)

    def add(self, key: QueryKey, query: HeardQuery, asker: Hashable) -> QueryKey | None:
        """Open a query. Return the key of the query that it displaced, if any."""
        displaced = None
        if len(self._by_asker.get(asker, ())) >= HEARD_EACH_MAX:
            displaced = next(iter(self._by_asker[asker]))
        elif len(self._queries) >= HEARD_MAX:
            most = max(self._by_asker, key=lambda asker: len(self._by_asker[asker]))
            displaced = next(iter(self._by_asker[most]))
        if displaced is not None:
            self.remove(displaced)
        self._queries[key] = query
        self._askers[key] = asker
        self._by_asker.setdefault(asker, OrderedDict())[key] = None
        return displaced

    def answered(self, key: QueryKey) -> None:
        """This node has answered a query; it is displaced before the others of its asker."""
        if key in self._queries:
            self._by_asker[self._askers[key]].move_to_end(key, last=False)

    def remove(self, key: QueryKey) -> bool:
        """Close a query. Return whether it was open."""
        if self._queries.pop(key, None) is None:
            return False
        asker = self._askers.pop(key)
        held = self._by_asker[asker]
        del held[key]
        if not held:
            del self._by_asker[asker]
        return True

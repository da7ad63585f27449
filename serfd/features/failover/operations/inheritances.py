"""`Inheritances`: what a lease that holds leaves to the one that replaces it in a reload.

Say n1 is drained, but still holds because no other member can take over. A reload replaces its
lease. The new lease inherits the old one's place, so n1 takes the resource again. Otherwise the
drain would keep n1 from taking it, and the resource would run nowhere.

A plugin's own process ends with the reload, so this object lives in the daemon.
"""

from typing import Literal, NamedTuple

from msgspec import Struct

Mark = Literal["given up", "comparing"]
"""This node has given a resource up and not started it since; or its scores were still being
compared when this node last held it."""


class Inheritance(NamedTuple):
    """This node has held the resource until its plugin let go of it."""

    until: float
    """A lease that begins later does not count as the replacement."""
    is_chosen: bool
    """Whether this node held because an operator had moved the resource here."""


class Inheritances(Struct, eq=False):
    """One for each resource that this node has recently let go of, by plugin and key."""

    _left: dict[tuple[str, str], Inheritance] = {}
    _marks: set[tuple[Mark, str, str]] = set()

    def leave(self, plugin: str, key: str, inheritance: Inheritance, *, now: float) -> None:
        """Remember that a plugin lets go of a resource."""
        self._left = {slot: left for slot, left in self._left.items() if left.until > now}
        self._left[plugin, key] = inheritance

    def take(self, plugin: str, key: str, *, now: float) -> Inheritance | None:
        """Return what a new lease inherits, and forget it."""
        left = self._left.pop((plugin, key), None)
        return left if left is not None and left.until > now else None

    def mark(self, plugin: str, key: str, mark: Mark, *, is_set: bool) -> None:
        """Set or clear a mark, which lasts until then."""
        if is_set:
            self._marks.add((mark, plugin, key))
        else:
            self._marks.discard((mark, plugin, key))

    def is_marked(self, plugin: str, key: str, mark: Mark) -> bool:
        """Whether a resource has a mark."""
        return (mark, plugin, key) in self._marks

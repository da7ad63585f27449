"""`Inheritances`: what a lease that holds leaves to the one that replaces it in a reload.

Say n1 is drained, but still holds because no other member can take over. A reload replaces its
lease. The new lease inherits the old one's place, so n1 takes the resource again. Otherwise the
drain would keep n1 from taking it, and the resource would run nowhere.
"""

from typing import NamedTuple


class Inheritance(NamedTuple):
    """This node has held the resource until its plugin let go of it."""

    until: float
    """A lease that begins later does not count as the replacement."""
    is_chosen: bool
    """Whether this node held because an operator had moved the resource here."""


class Inheritances:
    """One for each resource that this node has recently let go of, by plugin and key."""

    def __init__(self) -> None:
        self._left: dict[tuple[str, str], Inheritance] = {}

    def leave(self, plugin: str, key: str, inheritance: Inheritance, *, now: float) -> None:
        """Remember that a plugin lets go of a resource."""
        self._left = {slot: left for slot, left in self._left.items() if left.until > now}
        self._left[plugin, key] = inheritance

    def take(self, plugin: str, key: str, *, now: float) -> Inheritance | None:
        """Return what a new lease inherits, and forget it."""
        left = self._left.pop((plugin, key), None)
        return left if left is not None and left.until > now else None

"""What gossip says about problems: who listens for them, and who has some (spec/questions 5).

A listener is a plugin that follows the problems of all members, to raise alerts. The signs are no
part of a `Member`, and a change of them is no event.
"""

from collections.abc import Callable
from typing import NamedTuple

from serfd.protocol.context import Context
from serfd.protocol.serf.members import SIGNS_TAG, MemberRecord, Members
from serfd.protocol.wire.serf_messages import decode_tags

_TAG_BYTES = SIGNS_TAG.encode()


class Signs(NamedTuple):
    """What one member announces."""

    problems: str = ""
    """A digest of the member's problems; empty if it has none."""
    listeners: tuple[str, ...] = ()
    """A short hash of the name of each plugin that follows all members' problems there."""

    def encode(self) -> str:
        """Return the value of the tag; it is empty if there is nothing to announce."""
        return ",".join((self.problems, *self.listeners))


class ProblemSigns:
    """Keeps the signs of the living members, this node included."""

    def __init__(self, context: Context, members: Members) -> None:
        self._context = context
        self.problems: dict[str, str] = {}
        """By member that has problems, their digest."""
        self.listeners: dict[str, tuple[str, ...]] = {}
        """By member that has listeners, their hashes."""
        self.on_change: Callable[[], None] | None = None
        """The node's owner sets this to be called after each change."""
        context.sizes.add("members with problems", self.problems, lambda: len(members))
        context.sizes.add("members that listen for problems", self.listeners, lambda: len(members))

    def of(self, member: str) -> Signs:
        """Return what a member announces."""
        return Signs(self.problems.get(member, ""), self.listeners.get(member, ()))

    def follow(self, record: MemberRecord) -> None:
        """Read the signs of a member that has joined or changed."""
        name = record.peer.name
        meta = record.peer.meta
        if _TAG_BYTES in meta:
            problems, *listeners = decode_tags(meta).get(SIGNS_TAG, "").split(",")
            self._set(name, Signs(problems, tuple(listeners)))
        else:
            self.forget(name)

    def forget(self, member: str) -> None:
        """Drop the signs of a member that has failed or left, or that announces none."""
        if member in self.problems or member in self.listeners:
            self._set(member, Signs())

    def _set(self, member: str, signs: Signs) -> None:
        if signs == self.of(member):
            return
        self.problems.pop(member, None)
        self.listeners.pop(member, None)
        if signs.problems:
            self.problems[member] = signs.problems
        if signs.listeners:
            self.listeners[member] = signs.listeners
        self._context.notify(self.on_change)

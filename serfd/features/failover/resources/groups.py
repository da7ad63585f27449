"""`Groups`: the resources of all plugins in one process, so that one can follow another.

A follower runs only on the member on which the resource that it `follows` has started. That
resource may follow another in turn. The one at the end of this chain is the leader.

Say the plugin `owner` has the resource "db", and the address 10.0.0.9/24 of `vip` follows it.

1. Neither plugin knows the other, so both list their resources in `Groups.resources`.
2. The address asks `followed_by`, which finds "db". With a misspelt name it would raise
   NoLeaderError, and the address would not run.
3. "db" starts. Each change makes the group take a step. A step can cause further changes, so `step`
   queues their steps: none begins in the middle of another.
"""

from collections.abc import Callable
from typing import Protocol

from msgspec import Struct

from serfd.features.member_names import did_you_mean


class _Named(Protocol):
    """What `Groups` needs to know about a resource."""

    plugin: str
    name: str
    follows: str
    """The name of the resource that this one follows; empty for a leader."""


class NoLeaderError(Exception):
    """What a resource follows cannot be found; the message says why."""


class Groups[R: _Named](Struct, eq=False):
    """Finds resources by name, and lets them take their steps one at a time."""

    resources: list[R] = []
    """The resources whose plugins run."""
    stopping: list[R] = []
    """The resources that their plugins have closed, and that still run."""
    _queued_steps: dict[Callable[[], None], None] = {}
    """The steps that wait for their turn, oldest first; an ordered set."""
    _is_stepping: bool = False

    def step(self, step: Callable[[], None]) -> None:
        """Call `step` now, or after the steps that are running or queued.

        A step that is queued already keeps its place, and is called once.
        """
        self._queued_steps[step] = None
        if self._is_stepping:
            return
        self._is_stepping = True
        try:
            while self._queued_steps:
                oldest_step = next(iter(self._queued_steps))
                # Removed before the call, so that the step can queue itself again.
                del self._queued_steps[oldest_step]
                oldest_step()
        finally:
            self._is_stepping = False

    def followed_by(self, resource: R) -> R:
        """Return the resource that a follower names in `follows`.

        Raises NoLeaderError unless the chain from there ends at a leader.
        """
        chain = [resource]
        while chain[-1].follows:
            followed = self._resolve_follows(chain[-1])
            if followed in chain:
                circle = " follows ".join(link.name for link in (*chain, followed))
                raise NoLeaderError(f"{circle}, which is a circle")
            chain.append(followed)
        return chain[1]

    def _resolve_follows(self, follower: R) -> R:
        """Return the only resource that `follower.follows` names. Raises NoLeaderError."""
        wanted = follower.follows
        matches = [resource for resource in self.resources if wanted in _spellings(resource)]
        if not matches:
            other_names = [resource.name for resource in self.resources if resource is not follower]
            hint = did_you_mean(wanted, other_names) or ", or not in this process"
            raise NoLeaderError(f"this node has no resource {wanted!r}{hint}")
        if len(matches) > 1:
            choices = " or ".join(repr(f"{match.plugin}:{match.name}") for match in matches)
            raise NoLeaderError(f"{wanted!r} is ambiguous: write {choices}")
        return matches[0]


def _spellings(resource: _Named) -> list[str]:
    """Return the texts by which `follows` can name a resource.

    The plugin is optional, and so is the length of an address's prefix: "vip:10.0.0.9/24" may also
    be written as "vip:10.0.0.9", "10.0.0.9/24" or "10.0.0.9".
    """
    without_prefix_length = resource.name.partition("/")[0]
    names = [resource.name, without_prefix_length]
    return names + [f"{resource.plugin}:{name}" for name in names]

"""`Groups`: the resources of all plugins in one process, so that one can follow another."""

from collections.abc import Callable
from typing import Generic, Protocol, TypeVar

from serfd.text import nearest


class _Named(Protocol):
    plugin: str
    name: str
    follows: str


R = TypeVar("R", bound=_Named)


class NoLeaderError(Exception):
    """What a resource follows cannot be found; the message says why."""


class Groups(Generic[R]):
    """Finds resources by name, and lets them take their steps one at a time."""

    def __init__(self) -> None:
        self.resources: list[R] = []
        """Those whose plugins run."""
        self.stopping: list[R] = []
        """Those that their plugins have closed, and that still run."""
        self._steps: dict[Callable[[], None], None] = {}
        self._is_stepping = False

    def followed_by(self, resource: R) -> R:
        """Return what a resource follows. Raises NoLeaderError unless a leader is at the end."""
        chain = [resource]
        while chain[-1].follows:
            found = self._find(chain[-1])
            if found in chain:
                names = " follows ".join(part.name for part in (*chain, found))
                raise NoLeaderError(f"{names}, which is a circle")
            chain.append(found)
        return chain[1]

    def step(self, step: Callable[[], None]) -> None:
        """Call a function now, or after the one that is running."""
        self._steps[step] = None
        if self._is_stepping:
            return
        self._is_stepping = True
        try:
            while self._steps:
                del self._steps[step := next(iter(self._steps))]
                step()
        finally:
            self._is_stepping = False

    def _find(self, follower: R) -> R:
        wanted = follower.follows
        found = [resource for resource in self.resources if wanted in _spellings(resource)]
        if len(found) == 1:
            return found[0]
        if found:
            names = " or ".join(repr(f"{resource.plugin}:{resource.name}") for resource in found)
            raise NoLeaderError(f"{wanted!r} is ambiguous: write {names}")
        near = nearest(
            wanted, [resource.name for resource in self.resources if resource is not follower]
        )
        hint = f"; did you mean {near!r}?" if near else ", or its plugin has its own process"
        raise NoLeaderError(f"this node has no resource {wanted!r}{hint}")


def _spellings(resource: _Named) -> list[str]:
    """An address may be named without the length of its prefix."""
    names = {resource.name, resource.name.partition("/")[0]}
    return [*names, *(f"{resource.plugin}:{name}" for name in names)]

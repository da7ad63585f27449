"""`HeldResources`: what a drain needs to know of the resources that this node holds."""

from collections.abc import Collection
from typing import NamedTuple, Protocol


class DrainObstacle(NamedTuple):
    """A member that a drain waits for before it changes anything."""

    member: str
    why: str
    keeps_claim: bool
    """Whether this node still says that it is deciding, and so makes the others wait."""


class HeldResources(Protocol):
    """`Resources` implements these members, and describes them."""

    deciding: set[int]

    async def handed_over(self, timeout: float) -> list[str]: ...

    async def drain_obstacles(self) -> list[DrainObstacle]: ...

    async def needed_votes(self, in_maintenance: Collection[str]) -> list[str]: ...

    def kept_in_maintenance(self) -> list[str]: ...

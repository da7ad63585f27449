"""`Ended`: the details of the labelled containers that exist but do not run.

The plugin needs them to tell crashes from stops. The *follower* keeps up with the container engine.
*The list* is the engine's list of running containers, and a *comparison* is one reading of it.
"""

from collections.abc import Collection

from serfd.hooks import BoundedMap

from .engine import Container

ENDED_MAX = 1024
"""Containers that do not run and whose details are kept. One more displaces the oldest."""


class Ended:
    """Keeps those details, and says which ones the follower must read from the engine.

    A container that has just left the list keeps its old details, with the status `running`, until
    the engine has described it again.
    """

    def __init__(self) -> None:
        self.containers: BoundedMap[str, Container] = BoundedMap(ENDED_MAX)
        """By id."""
        self.urgent: set[str] = set()
        """The ids whose details the next comparison must read, unless the engine lists them."""
        self.backlog: set[str] = set()
        """The ids whose details are read when there is nothing else to do."""
        self.removed: list[str] = []
        """The ids that the engine no longer has. Whoever acts on them empties the list."""
        self._surveyed: Collection[str] = ()
        """The ids that `surveyed` was last given."""

    def left_the_list(self, container: Container) -> None:
        """Note that the engine no longer lists a container, which ran with these details."""
        if container.has_labels:
            self.containers[container.id] = container
            self.urgent.add(container.id)

    def described(self, identity: str, details: Container | None) -> None:
        """Take the engine's answer about a container; None means that it has been removed."""
        self.urgent.discard(identity)
        self.backlog.discard(identity)
        if details is None:
            self.containers.pop(identity, None)
            self.removed.append(identity)
        elif details.has_labels and not details.is_running:
            if known := self.containers.get(identity):  # Docker forgets the ports that it chose
                details = details._replace(published=known.published or details.published)
            self.containers[identity] = details

    def not_described(self, identity: str) -> None:
        """Note that the engine has failed to describe a container that it does not list."""
        self.urgent.discard(identity)
        self.backlog.discard(identity)
        known = self.containers.get(identity)
        # It has left the list, so its old status `running` is wrong, but the true one is unknown.
        if known and known.is_running:
            self.containers[identity] = known._replace(run=known.run._replace(status="unknown"))

    def surveyed(self, identities: Collection[str]) -> None:
        """Take the engine's periodic list of ended containers, which makes up for lost events."""
        # Read those that are new since the last survey, and again all whose details are kept.
        self.backlog |= {*identities}.difference(self._surveyed) | self.containers.keys()
        self._surveyed = frozenset(identities)

    def keep_only_ended(self, running: Collection[str]) -> None:
        """Forget the containers that run again."""
        for identity in self.containers.keys() & running:
            del self.containers[identity]

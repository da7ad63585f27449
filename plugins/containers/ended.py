"""`Ended`: the details of the labelled containers that exist but do not run.

The plugin needs them to tell crashes from stops.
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
        self.to_read_next: set[str] = set()
        """The next comparison reads their details, unless the engine lists them again."""
        self.to_read_when_idle: set[str] = set()
        self.removed: list[str] = []
        """The ids that the engine no longer has. Whoever acts on them empties the list."""
        self._last_survey: Collection[str] = ()

    def left_the_list(self, container: Container) -> None:
        """Note that the engine no longer lists a container, which ran with these details."""
        if container.has_labels:
            self.containers[container.id] = container
            self.to_read_next.add(container.id)

    def described(self, identity: str, details: Container | None) -> None:
        """Take the engine's answer about a container; None means that it has been removed."""
        self.to_read_next.discard(identity)
        self.to_read_when_idle.discard(identity)
        if details is None:
            self.containers.pop(identity, None)
            self.removed.append(identity)
        elif details.has_labels and not details.is_running:
            if known := self.containers.get(identity):  # Docker forgets the ports that it chose
                details = details._replace(published=known.published or details.published)
            self.containers[identity] = details

    def not_described(self, identity: str) -> None:
        """Note that the engine has failed to describe a container that it does not list."""
        self.to_read_next.discard(identity)
        self.to_read_when_idle.discard(identity)
        known = self.containers.get(identity)
        # It has left the list, so its old status `running` is wrong, but the true one is unknown.
        if known and known.is_running:
            self.containers[identity] = known._replace(run=known.run._replace(status="unknown"))

    def surveyed(self, identities: Collection[str]) -> None:
        """Take the engine's periodic list of ended containers, which makes up for lost events."""
        new = {*identities}.difference(self._last_survey)
        self.to_read_when_idle |= new | self.containers.keys()
        self._last_survey = frozenset(identities)

    def keep_only_ended(self, running: Collection[str]) -> None:
        """Forget the containers that run again."""
        for identity in self.containers.keys() & running:
            del self.containers[identity]

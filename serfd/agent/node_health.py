"""`NodeHealth`: puts the node's registered checks and its maintenance into the tag `health`."""

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from serfd.agent.agent import Agent

TAG = "health"
MAINTENANCE: Final = "maint"

_log = logging.getLogger("serfd.services")


class NodeHealth:
    """The tag has one writer: the `health` plugin while it follows the status, else this."""

    def __init__(self, agent: "Agent") -> None:
        self._agent = agent
        self._status = ""
        """The worst status of the node's registered checks; empty without any."""
        self._listeners: list[Callable[[str], object]] = []

    @property
    def is_in_maintenance(self) -> bool:
        """Whether anybody has set health=maint."""
        return self._agent.tags.get(TAG) == MAINTENANCE

    def follow(self, listener: Callable[[str], object]) -> Callable[[], None]:
        """Leave the tag to `listener`, which gets each status; the result ends that."""
        self._listeners.append(listener)
        listener(self._status)
        return lambda: self._listeners.remove(listener)

    def announce(self, status: str) -> None:
        """Announce the status of the registered checks, unless there is maintenance."""
        before, self._status = self._status, status
        if status != before:
            for listener in self._listeners:
                listener(status)
        if (status or before) and not self._listeners and not self.is_in_maintenance:
            self._write(status)

    def restore(self) -> None:
        """Set the tag again if somebody has deleted it."""
        if TAG not in self._agent.tags:
            self.announce(self._status)

    def set_maintenance(self, *, enable: bool) -> None:
        """Begin or end maintenance."""
        if enable != self.is_in_maintenance:
            # A listener corrects this at once; without the tag the node would seem healthy.
            after = "critical" if self._listeners else self._status
            self._write(MAINTENANCE if enable else after)

    def _write(self, value: str) -> None:
        if self._agent.tags.get(TAG, "") != value:
            _ = self._agent.update_tags({TAG: value} if value else {}, delete=[TAG]).addErrback(
                lambda why: _log.error("cannot set the tag health: %s", why.getErrorMessage())
            )

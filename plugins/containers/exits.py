"""`Exits`: notices at once when the main process of a container ends.

Podman sends its event only when it cleans up, some tenths of a second later. Like an event, an exit
is only a reason to ask the engine: if serfd runs in a container itself, the process id is that of
another process, or of none.
"""

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any

WATCHED_MAX = 256
"""The most processes that are watched, each by a file descriptor. The end of any further one is
noticed only by the engine's event."""


@dataclass(eq=False, repr=False)
class Exits:
    """Watches processes, and calls `exited` with a container's id when its process ends."""

    _reactor: Any
    _exited: Callable[[str], None]
    _processes: dict[tuple[str, int], _Process] = field(default_factory=dict)

    def watch(self, pids: Mapping[str, int]) -> None:
        """Watch exactly these processes, given by the ids of their containers."""
        wanted = set(islice(pids.items(), WATCHED_MAX))
        for key in self._processes.keys() - wanted:
            self._processes.pop(key).close()
        for container, pid in wanted - self._processes.keys():
            # The process may be gone, and old kernels and some builds of Python lack pidfd_open.
            with suppress(OSError, OverflowError, AttributeError):
                exited = partial(self._exited, container)
                self._processes[container, pid] = _Process(
                    self._reactor, os.pidfd_open(pid), exited
                )


@dataclass(eq=False, repr=False)
class _Process:
    """Twisted's IReadDescriptor for a pidfd, which becomes readable when its process ends."""

    reactor: Any
    descriptor: int
    exited: Callable[[], None]

    def __post_init__(self) -> None:
        self.reactor.addReader(self)

    def close(self) -> None:
        if self.descriptor >= 0:
            self.reactor.removeReader(self)
            os.close(self.descriptor)
            self.descriptor = -1

    def fileno(self) -> int:
        return self.descriptor

    def doRead(self) -> None:
        self.close()
        self.exited()

    def connectionLost(self, reason: object) -> None:
        """The reactor stops, or newer kernels say that the process has been reaped already."""
        self.doRead()

    def logPrefix(self) -> str:
        return "containers"

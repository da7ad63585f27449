"""A stand-in for the threads that write the snapshot."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from tests.threads import threads_on

SLOW = ("write_copy", "sync_directory")


class Threads:
    """Keeps the writing of copies until the test runs it, and with `hang` all other work too."""

    def __init__(self, clock: Any) -> None:
        self._clock = clock
        self._in_thread = threads_on(clock)
        self.waiting: list[tuple[Callable[[], Any], Deferred[Any]]] = []
        self.hang = False

    def defer(self, function: Callable[[], Any]) -> Deferred[Any]:
        if not self.hang and getattr(function, "func", function).__name__ not in SLOW:
            return self._in_thread(function)
        result: Deferred[Any] = Deferred()
        self.waiting.append((function, result))
        return result

    def run_one(self) -> None:
        function, result = self.waiting.pop(0)
        self._in_thread(function).chainDeferred(result)
        self._clock.advance(0)

    def run(self) -> None:
        self._clock.advance(0)
        while self.waiting:
            self.run_one()

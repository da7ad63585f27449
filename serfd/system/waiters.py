"""Ways to wait: `gathered`; and `Waiters` and `shielded`, whose cancellation spares the work."""

from collections.abc import Iterable

from twisted.internet.defer import Deferred, FirstError, gatherResults
from twisted.python.failure import Failure


class Waiters[T]:
    """Gives each caller a Deferred of its own, so that cancelling one ends only that wait.

    Unlike with a `Wakeup`, the callers go on at once, inside `fire`.
    """

    def __init__(self) -> None:
        self._waiting: list[Deferred[T]] = []

    def wait(self) -> Deferred[T]:
        """Wait for the next `fire`."""
        waiter: Deferred[T] = Deferred(self._waiting.remove)
        self._waiting.append(waiter)
        return waiter

    def fire(self, outcome: T | Failure) -> None:
        """End the waits that have begun so far."""
        waiting, self._waiting = self._waiting, []
        # A caller that goes on may cancel a later one, which then leaves this list.
        while waiting:
            waiting.pop(0).callback(outcome)


async def gathered[T](work: Iterable[Deferred[T]]) -> list[T]:
    """Return the results of all the work, or raise the first error as it is."""
    try:
        return await gatherResults(work, consumeErrors=True)
    except FirstError as error:
        error.subFailure.raiseException()


def shielded[T](work: Deferred[T]) -> Deferred[T]:
    """Return a Deferred that takes over the outcome of `work`, but does not cancel it."""
    outcome: Deferred[T] = Deferred()
    _ = work.chainDeferred(outcome)
    return outcome

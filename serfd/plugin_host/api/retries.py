"""`Retries`: repeats a plugin's function that follows the cluster, until a call succeeds."""

import math
from collections.abc import Awaitable, Callable
from functools import wraps
from inspect import isawaitable

from serfd.base.limits import Backoff
from serfd.plugin_host.api.subscriptions import FailuresInARow
from serfd.plugin_host.hook_calls import RetryLater
from serfd.system.timer import Timer

RETRY = Backoff(first=1.0, longest=30.0)
"""Seconds until a function that has failed is called again."""


def pause_after(error: BaseException, failures: int) -> float:
    """Return the seconds until the next attempt, after so many failures in a row."""
    if isinstance(error, RetryLater) and 0 < error.seconds < math.inf:
        return error.seconds
    return RETRY.pause(failures)


class Retries:
    """Counts the failures of one function in a row, and sets a timer for the next attempt."""

    def __init__(self, timer: Timer, failures: FailuresInARow) -> None:
        """The function of `timer` must cause another call."""
        self._timer = timer
        self._failures = failures
        self._unsuccessful_in_a_row = 0
        self.end = failures.end
        """Ends the plugin's problem, if any, because the function is no longer used."""

    def around(self, function: Callable[[], object]) -> Callable[[], object]:
        """Return a function that calls `function`, and sets the timer if it fails or is cancelled.

        Exceptions pass through, except for `RetryLater`, which is no error.
        """

        @wraps(function)
        def attempt() -> object:
            self._timer.cancel()
            try:
                result = function()
                if isawaitable(result):
                    return self.awaited(result)
                self._succeeded()
            except BaseException as error:
                if not self._postpones(error):
                    raise
            return None

        return attempt

    async def awaited(self, call: Awaitable[object]) -> None:
        """Await one call, and treat its outcome as `around` does."""
        self._timer.cancel()
        try:
            await call
            self._succeeded()
        except GeneratorExit:
            raise
        except BaseException as error:
            if not self._postpones(error):
                raise

    def _succeeded(self) -> None:
        self._unsuccessful_in_a_row = 0
        self._failures.record_call(has_failed=False)

    def _postpones(self, error: BaseException) -> bool:
        """Plan the next attempt, and return whether the function has only asked for that."""
        self._unsuccessful_in_a_row += 1
        self._timer.set(pause_after(error, self._unsuccessful_in_a_row))
        self._failures.record_call(has_failed=not isinstance(error, RetryLater))
        return isinstance(error, RetryLater)

"""`HoldUp`: notices that a plugin has postponed one event for a long time.

A hook that raises `RetryLater` gets its event again later, and all other events wait behind it.
`Results` reports each postponement here, and the plugin's statistics show `hook`.
"""

import logging

from twisted.internet.interfaces import IReactorTime

from serfd.system.timer import Timer

HOLD_UP_MAX = 60.0
"""Seconds for which a hook may postpone an event with `RetryLater` before that is a problem."""

log = logging.getLogger("serfd.hooks.runner")


class HoldUp:
    """Measures the time from the first `RetryLater` of an event until that event is done."""

    def __init__(self, plugin: str, clock: IReactorTime) -> None:
        self._plugin = plugin
        self._timer = Timer(clock, self._report)
        self._postponing = ""
        self.hook = ""
        """The hook that has postponed its event for too long; empty if none has."""

    def postponed(self, hook: str) -> None:
        """Note that this hook has raised `RetryLater`."""
        if not self._postponing:
            self._timer.set(HOLD_UP_MAX)
        self._postponing = hook

    def ended(self) -> None:
        """Note that the plugin is done with an event."""
        if self.hook:
            log.info("plugin %s: its events are no longer held up", self._plugin)
        self.cancel()

    def cancel(self) -> None:
        """Forget the postponed event."""
        self._timer.cancel()
        self._postponing = self.hook = ""

    def _report(self) -> None:
        self.hook = self._postponing
        log.warning(
            "plugin %s: its events are held up, %s has postponed one with RetryLater for %g s",
            self._plugin,
            self.hook,
            HOLD_UP_MAX,
        )

"""`Feeder`: keeps systemd from killing a daemon whose reactor a plugin blocks only for a while.

systemd restarts a service that stops feeding its watchdog with regular messages. Usually the
reactor sends them. While a plugin blocks the reactor within its time limit, the daemon will
recover, so the feeder sends them instead. After that limit it sends none, and systemd may step in.

It feeds in two ways, from the handler of SIGALRM and from a thread: a library that waits in C runs
no handlers, and one that computes in C may run handlers but no other thread.
"""

import math
import sys
import threading
from collections.abc import Callable

from serfd.host.interpreter.attribution import Authors
from serfd.host.interpreter.timed_steps import Step


class Feeder:
    """Feeds the service manager's watchdog in the reactor's place."""

    def __init__(
        self,
        authors: Authors,
        seconds: Callable[[], float],
        activity: Callable[[], tuple[Step | None, float | None]],
    ) -> None:
        """Call this in the reactor's thread. Nothing is fed before `start`.

        Args:
            authors: tells which code is a plugin's.
            seconds: the clock.
            activity: returns the run of plugin code that is known to be under way, if any, and the
                time at which the reactor's iteration began, or None while the reactor waits.
        """
        self._authors = authors
        self._seconds = seconds
        self._activity = activity
        self._reactor_thread = threading.get_ident()
        self._feed: Callable[[], None] = lambda: None
        self.interval = math.inf
        """The most seconds that may pass between two feedings."""

    def start(self, feed: Callable[[], None], interval: float) -> Callable[[], None]:
        """Feed with `feed`, every `interval` seconds; return a function that ends the thread."""
        self._feed = feed
        self.interval = interval
        is_over = threading.Event()

        def feed_in_thread() -> None:
            while not is_over.wait(interval):
                if self._will_recover():
                    feed()

        threading.Thread(target=feed_in_thread, name="watchdog", daemon=True).start()
        return is_over.set

    def feed_from_handler(self, step: Step, took: float) -> None:
        """Feed once, if plugin code that has blocked for `took` seconds is within its limit."""
        if took < step.feeding_time_max:
            self._feed()

    def _will_recover(self) -> bool:
        """Whether code of a plugin is running, and is not yet due to be interrupted."""
        now = self._seconds()
        step, iteration_began = self._activity()
        if step is not None:
            return now - step.began < step.feeding_time_max
        if iteration_began is None:
            return False
        # A plugin's callback may be waiting in C, where the signal's handler could not find it.
        calls = self._authors.on_stack(sys._current_frames().get(self._reactor_thread))
        return bool(calls) and now - iteration_began < calls[-1][1].time_max

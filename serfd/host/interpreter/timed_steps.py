"""`Step`: the watchdog's record of one run of a plugin's code, and of the time that it has taken.

A step is the time for which the code holds the reactor: a plain hook, a callback, or a coroutine
from one `await` to the next. Not all of that time is the plugin's fault, because a busy machine may
keep the process waiting for a CPU. `Step.own_time` leaves that waiting out.
"""

import logging
from types import FrameType

from serfd.host.hook_calls import HookCall
from serfd.host.interpreter.attribution import Author, call_of
from serfd.host.interpreter.off_cpu import OffCpu, Reading


class Step:
    """One run of a plugin's code, during which the reactor does nothing else."""

    place = ""
    """The stack, as text, when this plugin code was first found to block too long; else empty."""
    last_place = ""
    """The stack, as text, when the watchdog interrupted this plugin code; empty if it did not."""
    _reading: Reading | None = None
    """The thread's scheduling counters when this plugin code began, or when `_excused` last grew.
    They show how long the code has waited for a CPU since."""
    _excused = 0.0
    """Seconds that this plugin code had waited for a CPU before `_reading` was taken. They do not
    count as blocking."""
    _own_before = 0.0
    """The seconds before `_reading` that do count as blocking."""
    next_report = 0.0
    """The seconds of blocking after which the log next says that this plugin code still blocks."""
    report_level = logging.ERROR
    advice = "set own_process = true"
    """The advice that the error message gives if this plugin code is interrupted for blocking."""

    def __init__(
        self, plugin: str, call: HookCall, time_max: float, began: float, off_cpu: OffCpu | None
    ) -> None:
        """Without `off_cpu`, which reads the kernel's counters, all time counts as blocking."""
        self.plugin = plugin
        self.call = call
        self.time_max = time_max
        """Seconds after which this plugin code is interrupted."""
        self.fed_for = time_max
        """Seconds for which serfd keeps feeding systemd's watchdog while this plugin code
        blocks."""
        self.began = began
        self._off_cpu = off_cpu

    def take_reading(self, now: float) -> None:
        """Read the scheduling counters, so that waiting for a CPU from `now` on is recognized."""
        if self._off_cpu is not None:
            self._reading = reading = self._off_cpu.reading(now)
            # The process may have been held up just before the reading, which then misses that.
            if reading.at > now:
                self._excused += reading.at - now

    def own_time(self, took: float) -> float:
        """Return the `took` seconds since this code began, less the time it waited for a CPU."""
        if self._off_cpu is None or self._reading is None:
            return took
        # `seconds_since` is how long the thread was kept from running since the reading. It may
        # include waits just before or after the run, which are not in `took`, so `own` can be too
        # low. The CPU time that the thread has used, `computed_since`, gives a lower bound.
        whole = took - self._excused
        own = whole - self._off_cpu.seconds_since(self._reading)
        at_least = self._own_before + self._off_cpu.computed_since(self._reading)
        return max(0.0, own, min(whole, at_least))

    def excuse(self, now: float, *, own: float) -> None:
        """Settle that only `own` seconds of the time until `now` count as blocking."""
        # The watchdog calls this when a step looks too slow, but only for lack of a CPU.
        self._excused = now - self.began - own
        self._own_before = own
        self.take_reading(now)


class UnannouncedStep(Step):
    """A run of plugin code that serfd did not call itself, such as a Twisted callback.

    The watchdog finds it by inspecting the stack periodically. Its start is estimated as halfway
    between the inspection that found it and the one before.
    """

    def __init__(
        self, entry: FrameType, author: Author, now: float, interval: float, off_cpu: OffCpu | None
    ) -> None:
        """`author` is the plugin, and `interval` the seconds between two inspections."""
        super().__init__(author.name, call_of(entry), author.time_max, now - interval / 2, off_cpu)
        self._interval = interval
        self.entry = entry
        """The outermost stack frame of the plugin's code, by which the same run is recognized
        again."""
        self.author = author
        self.seen_at = now
        """The time of the latest inspection that has found this run."""

    @property
    def took(self) -> float:
        """The estimated seconds for which this plugin code has run."""
        return self.seen_at + self._interval / 2 - self.began

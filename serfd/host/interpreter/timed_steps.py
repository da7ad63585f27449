"""`Step`: the watchdog's record of one step, and of the time that it has taken.

Not all of a step's time is the plugin's fault, because a busy machine may keep the process waiting
for a CPU. `Step.own_time` leaves that waiting out.
"""

import logging
from types import FrameType

from serfd.host.hook_calls import HookCall
from serfd.host.interpreter.attribution import Author, call_of
from serfd.host.interpreter.off_cpu import OffCpu, Reading


class Step:
    """One run of a plugin's code, during which the reactor does nothing else."""

    place = ""
    """The stack, as text, when the step was first found to stall; empty until then."""
    stack_at_interruption = ""
    """Empty unless the watchdog has interrupted the step."""
    _reading: Reading | None = None
    """The thread's scheduling counters at the step's start, or at its last `excuse`."""
    _cpu_wait_before_reading = 0.0
    _own_time_before_reading = 0.0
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
        self.feeding_time_max = time_max
        """Seconds for which serfd keeps feeding systemd's watchdog while the step blocks."""
        self.began = began
        self._off_cpu = off_cpu

    def take_reading(self, now: float) -> None:
        """Read the scheduling counters, so that waiting for a CPU from `now` on is recognized."""
        if self._off_cpu is not None:
            self._reading = reading = self._off_cpu.reading(now)
            # The process may have been held up just before the reading, which then misses that.
            if reading.at > now:
                self._cpu_wait_before_reading += reading.at - now

    def own_time(self, took: float) -> float:
        """Return the `took` seconds since this code began, less the time it waited for a CPU."""
        if self._off_cpu is None or self._reading is None:
            return took
        # The time off the CPU may include waits just before or after the step, which are not in
        # `took`, so `own` can be too low. The CPU time that the thread has used gives a lower
        # bound.
        whole = took - self._cpu_wait_before_reading
        own = whole - self._off_cpu.seconds_since(self._reading)
        at_least = self._own_time_before_reading + self._off_cpu.computed_since(self._reading)
        return max(0.0, own, min(whole, at_least))

    def excuse(self, now: float, *, own: float) -> None:
        """Settle that only `own` seconds of the time until `now` count as blocking."""
        # The watchdog calls this when a step looks too slow, but only for lack of a CPU.
        self._cpu_wait_before_reading = now - self.began - own
        self._own_time_before_reading = own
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

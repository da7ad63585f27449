"""`Watchdog`: measures how long code of a plugin blocks the process, and acts if it is too long.

Time for which the machine has kept the process off the CPU makes no step a stall.

serfd announces most steps with `begin` and `end`. But a plugin can also give a function to Twisted,
which calls it unannounced. To find those, the watchdog looks at the stack whenever an iteration of
the reactor has taken another `LOOK_INTERVAL`.

While a step runs, a `SignalTimer` calls `Watchdog._look` from the handler of SIGALRM. That method
decides what is due, and leaves the details to other modules:

| the step has taken | what happens | module |
|---|---|---|
| `BLOCKING_MAX` | its stack is noted, for the report of the stall | stack_text |
| from then until its limit | systemd is told that the daemon is alive | feeder |
| `STUCK`, and twice as long each time | the log says where it is | stack_text |
| its limit | an exception is raised in it, as soon as that is safe | interruption |

Where the timer cannot ring (outside the main thread, or if other code uses the signal), steps are
measured but neither located nor interrupted.
"""

import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType

from serfd.config.durations import Seconds
from serfd.errors import UnavailableError
from serfd.host.hook_calls import HookCall
from serfd.host.interpreter.attribution import Authors
from serfd.host.interpreter.feeder import Feeder
from serfd.host.interpreter.interruption import Catcher, safe_catcher
from serfd.host.interpreter.off_cpu import OffCpu
from serfd.host.interpreter.signal_timer import SignalTimer
from serfd.host.interpreter.stack_text import place_of
from serfd.host.interpreter.timed_steps import Step, UnannouncedStep

BLOCKING_MAX = Seconds(0.1)
"""Seconds for which a plugin may hold the reactor before that counts as a stall."""
STALL_SHOWN = Seconds(300.0)
"""Seconds after a plugin has blocked the daemon for which that is still shown as a problem."""
STARVED_STEPS = 3
"""The machine counts as overloaded if, within `STALL_SHOWN` seconds, plugin code was slow this many
times only because the process got no CPU."""
LOAD_TIME = Seconds(30.0)
"""The fewest seconds that a plugin gets for its import or `__init__`, without a `load_timeout`."""
LOAD_ADVICE = "raise load_timeout if it needs longer"
STUCK = Seconds(5.0)
"""Seconds after which plugin code that still blocks the daemon is logged; the message is repeated
at growing intervals."""
LOOK_INTERVAL = Seconds(BLOCKING_MAX / 2)
"""Seconds between two inspections of the stack for plugin code that serfd has not called itself,
such as a Twisted callback. The duration of such code is known only this precisely."""

_RETRY = 0.0005
_CLEANUP_TIME = 1.0
"""Seconds until the watchdog tries again to interrupt a blocking plugin: the first if serfd's own
code was running and had to be spared, the second after it has raised an exception, which the plugin
may be handling."""

log = logging.getLogger("serfd.hooks.hook_caller")


def load_time(load_timeout: float, hook_timeout: float) -> float:
    """Return the seconds within which serfd expects a plugin to be imported or built.

    Afterwards it kills a plugin's own process, and stops feeding the service manager's watchdog.
    """
    return load_timeout or max(LOAD_TIME, hook_timeout)


class Interrupted(BaseException):
    """Raised in plugin code that has blocked too long. `except Exception` does not catch it."""


class Watchdog:
    """Measures how long each step blocks the reactor, and interrupts it.

    If one step runs inside another, the time limit of the outer one applies.
    """

    def __init__(
        self,
        authors: Authors,
        seconds: Callable[[], float] = time.monotonic,
        *,
        blocking_max: float = BLOCKING_MAX,
        stuck_after: float = STUCK,
        load_timeout: float = 0.0,
    ) -> None:
        """Set up the watchdog, with the function `seconds` as its clock.

        `load_timeout` is the limit, in seconds, for importing or building a plugin; 0 for none.
        """
        self._load_timeout = load_timeout
        self._authors = authors
        self._seconds = seconds
        self._blocking_max = blocking_max
        self._stuck_after = stuck_after
        self._announced: Step | None = None
        """Of nested steps, this is the outermost."""
        self._unannounced: UnannouncedStep | None = None
        """The run of plugin code that the latest look at the stack has found."""
        self._unannounced_stalls: list[UnannouncedStep] = []
        """They are reported at the end of the reactor's iteration."""
        self._iteration_began: float | None = None
        """When the reactor's iteration began; None while it waits, or if it reports no
        iterations."""
        self._timer = SignalTimer(self._look)
        self._feeder = Feeder(authors, seconds, self._activity)
        is_main = threading.current_thread() is threading.main_thread()
        can_measure = is_main and seconds is time.monotonic
        self._off_cpu = OffCpu(blocking_max / 10) if can_measure else None
        self._starved_at: deque[float] = deque(maxlen=STARVED_STEPS)
        """The end times of the latest runs of plugin code that were slow only for lack of a CPU."""
        self._blocked_time = 0.0
        """Seconds for which plugins have blocked the process since `take_blocked_time`."""

    @property
    def is_starved(self) -> bool:
        """Whether plugin code has lately often been slow because the process got no CPU."""
        times = self._starved_at
        return len(times) == STARVED_STEPS and self._seconds() - times[0] < STALL_SHOWN

    @property
    def since_starved(self) -> float:
        """Seconds since the machine last held up plugin code; 0 unless the process `is_starved`."""
        return self._seconds() - self._starved_at[-1] if self.is_starved else 0.0

    def take_blocked_time(self) -> float:
        """Return the seconds for which plugins have blocked the process since the last call.

        Time in which their code has waited for a CPU is left out. No plugin code may be running.
        """
        if self._unannounced is not None:
            self._end_unannounced()
        seconds, self._blocked_time = self._blocked_time, 0.0
        return seconds

    def begin(self, plugin: str, call: HookCall, time_max: float) -> Step:
        """Begin to time a run of plugin code, which is interrupted after `time_max` seconds."""
        step = Step(plugin, call, time_max, self._seconds(), self._off_cpu)
        step.take_reading(step.began)
        if self._announced is None:
            self._announced = step
            self._timer.set_within(self._blocking_max)
        return step

    def end(self, step: Step) -> float:
        """Stop timing a run of plugin code; return the seconds for which it held up the daemon."""
        took = self._seconds() - step.began
        if self._announced is step:
            self._announced = None
            self._set_idle_timer()
            if took > self._blocking_max / 10:  # `OffCpu` cannot judge a shorter time
                self._blocked_time += step.own_time(took)
        elif self._announced is not None:
            # Only the outermost step is looked at, so an inner one reports the stack noted there.
            step.place = self._announced.place
        return took if took <= self._blocking_max else self._seconds_to_blame(step, took)

    @contextmanager
    def loading(
        self, plugin: str, what: str, hook_timeout: float, *, must_end: bool = False
    ) -> Iterator[None]:
        """Run code that imports or builds a plugin; raise UnavailableError after `load_timeout`.

        With `must_end` there is a limit even without that setting: the one of `load_time`.
        """
        limit = load_time(self._load_timeout, hook_timeout) if must_end else self._load_timeout
        step = self.begin(plugin, HookCall(what), limit or math.inf)
        step.report_level = logging.WARNING  # a slow start is no failure
        step.advice = LOAD_ADVICE
        # Without a limit, only the service manager can end a daemon whose reload hangs.
        step.feeding_time_max = load_time(self._load_timeout, hook_timeout)
        try:
            yield
        except Interrupted as error:
            place = " ".join(step.stack_at_interruption.split()[-40:])
            raise UnavailableError(f"plugin {plugin!r}: {what} {error}; at {place}") from None
        finally:
            self.end(step)

    def keep_fed(self, feed: Callable[[], None], interval: float) -> Callable[[], None]:
        """Call `feed` at least every `interval` seconds while plugin code blocks within its limit.

        `feed` feeds systemd's watchdog. Return a function that ends the feeder's thread.
        """
        return self._feeder.start(feed, interval)

    # For the reactor.

    def iteration_began(self) -> None:
        """Note that a reactor iteration begins, and watch it for plugin code that blocks."""
        self._iteration_began = self._seconds()
        self._set_idle_timer()

    def iteration_ended(self, *, will_wait: bool) -> None:
        """Note that a reactor iteration has ended, and report plugin callbacks that blocked it.

        If the reactor `will_wait`, switch the timer off, so that it does not wake an idle process.
        """
        self._iteration_began = None
        if will_wait:
            self._set_idle_timer()
        self._end_unannounced()
        while self._unannounced_stalls:
            step = self._unannounced_stalls.pop(0)
            took = self._seconds_to_blame(step, step.took)
            step.author.blocked(
                step.call, took, step.place, was_interrupted=bool(step.stack_at_interruption)
            )

    def _seconds_to_blame(self, step: Step, took: float) -> float:
        """Return how many of the `took` seconds of a run of plugin code to blame on the plugin.

        Time spent waiting for a CPU is left out, unless the code was too slow even without it.
        """
        if took <= self._blocking_max:
            return took
        own = step.own_time(took)
        if own >= self._blocking_max:
            return took
        # The machine is to blame only if the wait for a CPU would have been a stall by itself.
        if took - own > self._blocking_max:
            self._starved_at.append(self._seconds())
        return own

    def _activity(self) -> tuple[Step | None, float | None]:
        """Return the step that is under way, and when the reactor's iteration began."""
        return self._announced or self._unannounced, self._iteration_began

    def _set_idle_timer(self) -> None:
        """Set the timer for the next inspection of the stack, or off if the reactor is idle."""
        if self._iteration_began is None:
            self._timer.set(math.inf)
        else:
            self._timer.set_within(LOOK_INTERVAL)

    # In the signal's handler.

    def _look(self, frame: FrameType | None) -> None:
        """Note plugin code that blocks, interrupt it if its time is up, and set the timer again."""
        now = self._seconds()
        if self._announced is None and self._iteration_began is not None:
            self._look_for_unannounced(frame, now)
        step = self._announced or self._unannounced
        if step is None:
            self._set_idle_timer()
            return
        took = now - step.began
        if took < self._blocking_max:
            wait = self._blocking_max - took
        # So far this step is slow only for lack of a CPU, so look again when its own time could
        # have reached the threshold.
        elif not step.place and (own := step.own_time(took)) < self._blocking_max:
            step.excuse(now, own=own)
            wait = self._blocking_max - own
        else:
            self._note_stall(step, took, frame)
            # Until the next log line, the limit or the next feeding. Past the limit this is
            # negative, so an interruption that was not safe is tried again after `_RETRY`.
            wait = min(min(step.next_report, step.time_max) - took, self._feeder.interval)
            if took >= step.time_max:
                self._interrupt_if_safe(step, took, frame)
        if step is self._unannounced:
            wait = min(wait, LOOK_INTERVAL)  # only a look shows that it has ended
        self._timer.set(max(wait, _RETRY))

    def _note_stall(self, step: Step, took: float, frame: FrameType | None) -> None:
        """Keep the place of a step that stalls, feed systemd, and log the step if that is due."""
        if not step.place:
            step.place = place_of(frame)
            step.next_report = self._stuck_after
        if step is self._announced:
            self._feeder.feed_from_handler(step, took)
        if took >= step.next_report:
            step.next_report = 2 * took
            log.log(
                step.report_level,
                "plugin %s: %s holds up the daemon, for %.0f s so far; it is here:",
                step.plugin,
                step.call,
                took,
                extra={"details": place_of(frame)},
            )

    def _interrupt_if_safe(self, step: Step, took: float, frame: FrameType | None) -> None:
        """Raise an exception, which appears in the code at `frame`; return if that is not safe."""
        catcher = safe_catcher(frame, self._authors)
        if catcher is None:
            return
        # Only serfd's prepared modules and Twisted cope with `Interrupted`; others expect an
        # `Exception`. A callback of Twisted first gets the milder TimeoutError, and `Interrupted`
        # if it has swallowed that.
        is_repeated = catcher is Catcher.TWISTED and bool(step.stack_at_interruption)
        error = Interrupted if catcher is Catcher.PREPARED or is_repeated else TimeoutError
        step.stack_at_interruption = place_of(frame)
        self._timer.set(_CLEANUP_TIME)
        raise error(f"blocked the daemon for {took:.1f} s; {step.advice}")

    def _look_for_unannounced(self, frame: FrameType | None, now: float) -> None:
        """Follow the outermost call of a plugin's code on the stack as a step, if there is one."""
        calls = self._authors.on_stack(frame)  # pairs of a frame and a plugin, the innermost first
        # The same frame as at the last look means that the same call still runs.
        if self._unannounced is not None and calls and calls[-1][0] is self._unannounced.entry:
            self._unannounced.seen_at = now
            return
        self._end_unannounced()
        if calls:
            self._unannounced = UnannouncedStep(*calls[-1], now, LOOK_INTERVAL, self._off_cpu)
            self._unannounced.take_reading(now)

    def _end_unannounced(self) -> None:
        step, self._unannounced = self._unannounced, None
        if step is not None and step.place:
            self._unannounced_stalls.append(step)
            self._blocked_time += step.own_time(step.took)

"""`Watchdog`: measures how long code of a plugin blocks the process, and interrupts it.

A step is one run of a plugin's code, and a stall is a step that blocks the reactor too long.

Only a signal can interrupt a thread that does not return from C code, so the watchdog uses SIGALRM.
Where that is not possible (outside the main thread, or if other code uses the signal), steps are
measured but neither located nor interrupted.

serfd announces most steps with `begin`. But a plugin can also give a function to Twisted, which
calls it unannounced. To find those, the watchdog looks at the stack whenever an iteration of the
reactor has taken another `LOOK_INTERVAL`.

Time for which the machine has kept the process off the CPU does not make a step a stall.
"""

import _signal  # type: ignore[import-not-found]
import logging
import math
import os
import re
import signal
import sys
import threading
import time
import tokenize
import traceback
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from types import FrameType
from typing import ClassVar

from serfd.config.durations import Seconds
from serfd.errors import UnavailableError
from serfd.host.hook_calls import HookCall
from serfd.host.interpreter.attribution import Author, Authors, call_of
from serfd.host.interpreter.off_cpu import OffCpu, Reading
from serfd.host.interpreter.plugin_code import callers, module_of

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
FRAMES_MAX = 8
"""The most stack frames that are logged for a plugin that blocks; the innermost are kept."""
_HOST = os.path.dirname(os.path.dirname(__file__)) + os.sep

_RETRY, _CLEANUP_TIME = 0.0005, 1.0
"""Seconds until the watchdog tries again to interrupt a blocking plugin: the first if serfd's own
code was running and had to be spared, the second after it has raised an exception, which the plugin
may be handling."""
_NOT_INTERRUPTED = ("serfd", "twisted", "logging", "bdb")
"""The packages whose code is never interrupted: the debugger, and those whose state serfd needs."""
_CALLERS = re.compile(
    r"serfd\.host\.(\w+\.)?"
    r"(hook_caller|guest_loop|guest_tasks|plugin_ports|finding|plugin_modules|checking|building)"
)
"""The modules of serfd that call plugins' code, and are prepared for it to raise `Interrupted`."""

log = logging.getLogger("serfd.hooks.hook_caller")


def load_time(load_timeout: float, hook_timeout: float) -> float:
    """Return the seconds within which serfd expects a plugin to be imported or built.

    Afterwards it kills a plugin's own process, and stops feeding the service manager's watchdog.
    """
    return load_timeout or max(LOAD_TIME, hook_timeout)


class Interrupted(BaseException):
    """Raised in plugin code that has blocked too long. `except Exception` does not catch it."""


class Step:
    """One run of a plugin's code, during which the reactor does nothing else."""

    place = ""
    """The stack, as text, when this plugin code was first found to block too long; else empty."""
    last_place = ""
    """The stack, as text, when the watchdog interrupted this plugin code; empty if it did not."""
    reading: Reading | None = None
    """The thread's scheduling counters when this plugin code began, or when `excused` last grew.
    They show how long the code has waited for a CPU since."""
    excused = 0.0
    """Seconds that this plugin code had waited for a CPU before `reading` was taken. They do not
    count as blocking."""
    own_before = 0.0
    """The seconds before `reading` that do count as blocking."""
    next_report = 0.0
    report_level = logging.ERROR
    advice = "set own_process = true"
    """The advice that the error message gives if this plugin code is interrupted for blocking."""

    def __init__(self, plugin: str, call: HookCall, time_max: float, began: float) -> None:
        self.plugin = plugin
        self.call = call
        self.time_max = time_max
        self.fed_for = time_max
        """Seconds for which serfd keeps feeding systemd's watchdog while this plugin code
        blocks."""
        self.began = began


class _Unannounced(Step):
    """A run of plugin code that serfd did not call itself, such as a Twisted callback.

    The watchdog finds it by inspecting the stack periodically. Its start is estimated as halfway
    between the inspection that found it and the one before.
    """

    def __init__(self, entry: FrameType, author: Author, now: float) -> None:
        super().__init__(author.name, call_of(entry), author.time_max, now - LOOK_INTERVAL / 2)
        self.entry = entry
        """The outermost stack frame of the plugin's code, by which the same run is recognized
        again."""
        self.author = author
        self.seen_at = now

    @property
    def took(self) -> float:
        """The estimated seconds for which this plugin code has run."""
        return self.seen_at + LOOK_INTERVAL / 2 - self.began


class Watchdog:
    """Measures how long each run of plugin code (a step) blocks the reactor, and interrupts it.

    If one step runs inside another, the time limit of the outer one applies.
    """

    _ringing: "ClassVar[Watchdog | None]" = None
    """The watchdog that has last set the process's timer, and that SIGALRM is therefore for."""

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
        self._step: Step | None = None
        """The outermost run of plugin code that `begin` has announced and that has not ended."""
        self._unannounced: _Unannounced | None = None
        self._to_report: list[_Unannounced] = []
        self._iteration_began: float | None = None
        """When the reactor's iteration began; None while it waits, or if it reports no
        iterations."""
        self._timer = math.inf
        """The delay, in seconds, to which the SIGALRM timer was set; infinite if it has rung or is
        off."""
        self._feed: Callable[[], None] = lambda: None
        self._feed_interval = math.inf
        self._thread = threading.current_thread()
        self._is_main = self._thread is threading.main_thread()
        if self._is_main and not signal.getsignal(signal.SIGALRM):
            signal.signal(signal.SIGALRM, _rung)
        can_measure = self._is_main and seconds is time.monotonic
        self._off_cpu = OffCpu(blocking_max / 10) if can_measure else None
        self._starved_at: deque[float] = deque(maxlen=STARVED_STEPS)
        """The end times of the latest runs of plugin code that were slow only for lack of a CPU."""
        self._blocked_time = 0.0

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
        step = Step(plugin, call, time_max, self._seconds())
        self._take_reading(step, step.began)
        if self._step is None:
            self._step = step
            if self._timer > self._blocking_max:
                self._set_timer(self._blocking_max)
        return step

    def end(self, step: Step) -> float:
        """Stop timing a run of plugin code; return the seconds for which it held up the daemon."""
        took = self._seconds() - step.began
        if self._step is step:
            self._step = None
            self._set_idle_timer()
            if took > self._blocking_max / 10:  # `OffCpu` cannot judge a shorter time
                self._blocked_time += self._own_time(step, took)
        elif self._step is not None:
            step.place = self._step.place
        return self._charged(step, took)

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
        step.fed_for = load_time(self._load_timeout, hook_timeout)
        try:
            yield
        except Interrupted as error:
            place = " ".join(step.last_place.split()[-40:])
            raise UnavailableError(f"plugin {plugin!r}: {what} {error}; at {place}") from None
        finally:
            self.end(step)

    def keep_fed(self, feed: Callable[[], None], interval: float) -> Callable[[], None]:
        """Call `feed` at least every `interval` seconds while plugin code blocks within its limit.

        The reactor cannot feed the service manager's watchdog then, though the daemon will recover.
        The signal's handler does it, and so does a thread: a library that waits in C runs no
        handlers, and one that computes in C may run handlers but no other thread.

        Return a function that ends the thread.
        """
        self._feed, self._feed_interval = feed, interval
        is_over = threading.Event()

        def feed_in_thread() -> None:
            while not is_over.wait(interval):
                if self._will_recover():
                    feed()

        threading.Thread(target=feed_in_thread, name="watchdog", daemon=True).start()
        return is_over.set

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
        while self._to_report:
            step = self._to_report.pop(0)
            took = self._charged(step, step.took)
            step.author.blocked(step.call, took, step.place, was_interrupted=bool(step.last_place))

    # Time off the CPU.

    def _take_reading(self, step: Step, now: float) -> None:
        if self._off_cpu is not None:
            step.reading = self._off_cpu.reading(now)
            # The process may have been held up just before the reading, which then misses that.
            if step.reading.at > now:
                step.excused += step.reading.at - now

    def _own_time(self, step: Step, took: float) -> float:
        """Return the `took` seconds of a run of plugin code, less the time it waited for a CPU."""
        if self._off_cpu is None or step.reading is None:
            return took
        # The thread may have waited for a CPU just before or after the run, which is not in `took`.
        whole = took - step.excused
        own = whole - self._off_cpu.seconds_since(step.reading)
        at_least = step.own_before + self._off_cpu.computed_since(step.reading)
        return max(0.0, own, min(whole, at_least))

    def _charged(self, step: Step, took: float) -> float:
        """Return how many of the `took` seconds of a run of plugin code to blame on the plugin.

        Time spent waiting for a CPU is left out, unless the code was too slow even without it.
        """
        if took <= self._blocking_max:
            return took
        own = self._own_time(step, took)
        if own >= self._blocking_max:
            return took
        if took - own > self._blocking_max:
            self._starved_at.append(self._seconds())
        return own

    # The timer.

    def _set_idle_timer(self) -> None:
        """Set SIGALRM for the next inspection of the stack, or off if the reactor is idle."""
        if self._iteration_began is None:
            self._set_timer(math.inf)
        elif self._timer > LOOK_INTERVAL:
            self._set_timer(LOOK_INTERVAL)

    def _set_timer(self, seconds: float) -> None:
        # A plugin may have taken the signal. `signal.getsignal` would take ten times as long.
        if _signal.getsignal(signal.SIGALRM) is _rung and self._is_main:
            Watchdog._ringing, self._timer = self, seconds
            signal.setitimer(signal.ITIMER_REAL, 0 if seconds == math.inf else seconds)

    def _ring(self, frame: FrameType | None) -> None:
        """Handle SIGALRM: note plugin code that blocks, and interrupt it if its time is up."""
        self._timer = math.inf
        now = self._seconds()
        if self._step is None and self._iteration_began is not None:
            self._look_for_unannounced(frame, now)
        step = self._step or self._unannounced
        if step is None:
            self._set_idle_timer()
            return
        took = now - step.began
        if took < self._blocking_max:
            wait = self._blocking_max - took
        elif not step.place and (own := self._own_time(step, took)) < self._blocking_max:
            step.excused, step.own_before, wait = took - own, own, self._blocking_max - own
            self._take_reading(step, now)
        else:
            self._note_stall(step, took, frame)
            wait = min(min(step.next_report, step.time_max) - took, self._feed_interval)
            if took >= step.time_max and (error := self._safe_error(step, frame)) is not None:
                step.last_place = _place(frame)
                self._set_timer(_CLEANUP_TIME)
                raise error(f"blocked the daemon for {took:.1f} s; {step.advice}")
        if step is self._unannounced:
            wait = min(wait, LOOK_INTERVAL)  # only a look shows that it has ended
        self._set_timer(max(wait, _RETRY))

    def _note_stall(self, step: Step, took: float, frame: FrameType | None) -> None:
        if not step.place:
            step.place, step.next_report = _place(frame), self._stuck_after
        if step is self._step and took < step.fed_for:
            self._feed()
        if took >= step.next_report:
            step.next_report = 2 * took
            log.log(
                step.report_level,
                "plugin %s: %s holds up the daemon, for %.0f s so far; it is here:",
                step.plugin, step.call, took, extra={"details": _place(frame)},
            )  # fmt: skip

    def _look_for_unannounced(self, frame: FrameType | None, now: float) -> None:
        calls = self._authors.on_stack(frame)
        if self._unannounced is not None and calls and calls[-1][0] is self._unannounced.entry:
            self._unannounced.seen_at = now
            return
        self._end_unannounced()
        if calls:
            self._unannounced = _Unannounced(*calls[-1], now)
            self._take_reading(self._unannounced, now)

    def _end_unannounced(self) -> None:
        step, self._unannounced = self._unannounced, None
        if step is not None and step.place:
            self._to_report.append(step)
            self._blocked_time += self._own_time(step, step.took)

    def _safe_error(self, step: Step, frame: FrameType | None) -> type[BaseException] | None:
        """Return the exception with which to interrupt the code at `frame`.

        Return None if an exception raised there would pass through serfd's own code, other than at
        a place where serfd has called the plugin and expects errors.
        """
        is_foreign = is_plugin = False
        callee = ""
        for each in callers(frame):
            module = module_of(each)
            package = module.partition(".")[0]
            if module == "serfd.host.interpreter.nested_loops" and callee.startswith("asyncio."):
                package = "asyncio"
            if _CALLERS.fullmatch(module):
                return Interrupted if is_foreign else None
            if package in _NOT_INTERRUPTED:
                if not is_plugin:
                    return None
                # Those who call a plugin's functions, such as `Watches`, expect an Exception.
                # Twisted catches everything, so a callback that has swallowed that gets the other.
                return Interrupted if package == "twisted" and step.last_place else TimeoutError
            is_generated = each.f_code.co_filename.startswith("<")
            is_foreign |= package not in sys.stdlib_module_names and not is_generated
            is_plugin |= module.startswith("serfd_plugin_") or self._authors.of(each) is not None
            callee = module
        return None

    # The thread.

    def _will_recover(self) -> bool:
        """Whether code of a plugin is running, and is not yet due to be interrupted."""
        now, step, began = self._seconds(), self._step or self._unannounced, self._iteration_began
        if step is not None:
            return now - step.began < step.fed_for
        if began is None:
            return False
        calls = self._authors.on_stack(sys._current_frames().get(self._thread.ident or 0))
        return bool(calls) and now - began < calls[-1][1].time_max


def _rung(number: int, frame: FrameType | None) -> None:
    if Watchdog._ringing is not None:
        Watchdog._ringing._ring(frame)


def _place(frame: FrameType | None) -> str:
    """Return the innermost frames of a stack as text, without serfd's own that call the plugin."""
    calls = []
    for each in islice(callers(frame or sys._getframe(1)), FRAMES_MAX):
        if (file := each.f_code.co_filename).startswith(_HOST):
            break
        calls.append((file, each.f_lineno, each.f_code.co_name, _source_line(file, each.f_lineno)))
    return "".join(traceback.format_list(calls[::-1]))


def _source_line(file: str, number: int | None) -> str:
    """Return a line of a source file, or nothing. `traceback` would keep the whole file forever."""
    with suppress(OSError, SyntaxError, ValueError), tokenize.open(file) as lines:
        return next(islice(lines, (number or 0) - 1, None), "")
    return ""

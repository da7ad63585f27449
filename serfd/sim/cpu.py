"""One CPU that all processes of a simulated cluster share, so that their work delays each other."""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from serfd.sim.agenda import Agenda, Step
from serfd.sim.process import Process

TIME_SLICE = 0.003
"""Seconds of CPU time after which a process gives way to the next, as in Linux."""
INPUTS_BEFORE_ALARM = 64
"""Waiting inputs that a process handles before its timers, as in the daemon."""
BYTES_LIKE_A_PACKET = 500
"""Bytes on a stream that take as long to encode, compress and decode as one packet takes."""


class SharedCpu:
    """Lets the processes that have inputs take turns. Each input and sent packet takes time."""

    def __init__(self, agenda: Agenda, cost: float) -> None:
        """`cost`: seconds of CPU time to send a packet, or to handle a packet or other input."""
        self._agenda = agenda
        self._seconds_per_packet = cost
        self._share_left = 1.0
        """What other programs leave of the CPU."""
        self._inputs: dict[Process, deque[Step]] = {}
        """The inputs that wait, by process. The first process is the one that runs."""
        self._alarms: dict[Process, Step] = {}
        """Of these inputs, the ones that run the timers of a process."""
        self._used_at_slice_end = TIME_SLICE
        self.used = 0.0
        """The seconds of CPU time that all processes have had."""

    @contextmanager
    def taken(self, share: float) -> Iterator[None]:
        """Let other programs take this share of the CPU, which must be less than 1."""
        self._share_left = 1 - share
        yield
        self._share_left = 1.0

    def waiting(self, process: Process) -> int:
        """Return the number of inputs that a process has yet to handle."""
        return len(self._inputs.get(process, ()))

    def queue(self, process: Process, step: Step) -> None:
        """Call `step` when the process has the CPU and has handled its earlier inputs."""
        self._inputs_of(process).append(step)

    def ring(self, process: Process, step: Step) -> None:
        """Queue the step that runs a process's timers, unless such a step waits already."""
        inputs = self._inputs_of(process)
        if self._alarms.get(process) not in inputs:
            self._alarms[process] = step
            inputs.insert(INPUTS_BEFORE_ALARM, step)

    def charge(self, packets: float = 1) -> None:
        """Count the CPU time of this many inputs or sent packets."""
        self.used += packets * self._seconds_per_packet

    def _inputs_of(self, process: Process) -> deque[Step]:
        if not self._inputs:  # the CPU is idle, and must be started
            self._agenda.after(0.0, self._run_next)
        return self._inputs.setdefault(process, deque())

    def _run_next(self) -> None:
        """Handle the running process's next input, then let the time pass that this has cost."""
        process, inputs = next(iter(self._inputs.items()))
        began = self.used
        self.charge()
        inputs.popleft()()
        self._agenda.after((self.used - began) / self._share_left, self._input_done, process)

    def _input_done(self, process: Process) -> None:
        """Go on with the next input; switch processes if this one is idle or its slice is over."""
        if not self._inputs[process] or self.used >= self._used_at_slice_end:
            self._used_at_slice_end = self.used + TIME_SLICE
            if inputs := self._inputs.pop(process):
                self._inputs[process] = inputs  # moves the process to the end of the line
        if self._inputs:
            self._run_next()

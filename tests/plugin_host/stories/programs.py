"""Programs on virtual time, which can outlast their hook, a reload and their daemon."""

import errno
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from typing import NamedTuple

from twisted.internet.defer import Deferred, fail

from serfd.system.subprocesses.process import ProcessResult
from tests.plugin_host.stories.machine import StoryMachine
from tests.plugin_host.stories.record import Event, Life

FIRST_PID = 2**22 + 1
"""Above Linux's highest id, so that no signal could reach a real process."""


class Plan(NamedTuple):
    """What a program does if nobody ends it."""

    seconds: float = 0.2
    works: bool = True
    dying_time: float = 0.05
    """Seconds from SIGTERM to its end."""


@dataclass(eq=False)
class Program:
    pid: int
    life: Life
    script: str
    event: Event
    plan: Plan
    began: float
    deadline: float
    pid_file: str
    exit_file: tuple[str, str] | None
    """The token and the file to which the shell around the program writes its status."""
    ended: float = inf
    has_worked: bool = False
    is_signalled: bool = False
    result: Deferred = field(default_factory=Deferred)

    def __repr__(self):
        return f"{self.script} of {self.life} for {self.event}, begun at {self.began:.2f}"

    def runs_at(self, moment):
        return self.began <= moment < self.ended


class ScriptMachine(StoryMachine):
    """Runs the programs of one daemon. Their pid files are real."""

    def __init__(self, fleet, process, life):
        super().__init__(fleet.sim, process, slow_share=fleet.setup.slow_share)
        self._fleet, self._life = fleet, life

    def run_program(self, argv, *, stdin, timeout, pid_file, exit_file=None, **_):
        fleet, now, member = self._fleet, self.cluster.now, self._life.member
        if self.running_for(pid_file) is not None:
            return fail(BlockingIOError(errno.EAGAIN, "it is still running"))
        script = next(path.name for path in fleet.scripts_of(member) if str(path) in str(argv))
        event = fleet.record.events[int(stdin)]
        program = Program(
            pid=FIRST_PID + len(fleet.programs),
            life=self._life,
            script=script,
            event=event,
            plan=fleet.plan_for(member, script, event),
            began=now,
            deadline=now + (timeout or inf),
            pid_file=pid_file,
            exit_file=exit_file,
        )
        fleet.programs.append(program)
        fleet.record.note(member, "RUNS", script, event, program.plan)
        self.cluster.after(program.plan.seconds, self._end, program, program.plan.works)
        self._end_at_deadline(program)
        if pid_file:
            fleet.agent(member).pid_files.remember(pid_file, program.pid, timeout)
        program.result.pid = program.pid
        return program.result

    def running_for(self, pid_file):
        for program in self._fleet.programs:
            if pid_file and program.pid_file == pid_file and program.ended == inf:
                self._end_at_deadline(program)  # a daemon adopts the program when it asks
                return self.cluster.now - program.began
        return None

    def terminate(self, program):
        if not program.is_signalled and program.ended == inf:
            program.is_signalled = True
            self.cluster.after(program.plan.dying_time, program_ends, self._fleet, program, -15)

    def _end_at_deadline(self, program):
        # The timer is the daemon's, and ends with it.
        if program.deadline < inf:
            left = max(0, program.deadline - self.cluster.now)
            self.reactor.callLater(left, self.terminate, program)

    def _end(self, program, works):
        if not program.is_signalled:
            program_ends(self._fleet, program, 0 if works else 3)


def program_ends(fleet, program, status):
    """End a program, and tell its daemon if that still runs."""
    if program.ended < inf:
        return
    program.ended, program.has_worked = fleet.sim.now, status == 0
    fleet.record.note(program.life, "ENDS", program.script, program.event, "with", status)
    if program.exit_file and status >= 0:  # a script that is cut off leaves no status
        token, file, _ = program.exit_file
        Path(file).write_text(f"{token} {status}\n")
    if program.life.ended == inf:
        output = b"output-%d" % program.event.number
        seconds = program.ended - program.began
        result = ProcessResult(status, b"", output, program.is_signalled, seconds)
        fleet.machine(program.life.member).call_soon(program.result.callback, result)

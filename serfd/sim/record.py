"""What was seen of a run: its history, the trace of all effects, and how to repeat the run."""

import struct
from collections import deque
from hashlib import sha256

from serfd.sim.agenda import Agenda
from serfd.sim.process import Happening, Process

HISTORY_MAX = 200_000
"""Happenings kept; the oldest are discarded."""

_HEAD = struct.Struct("<dIc")
"""What precedes an effect's content in the hash: time, number of the process, and kind."""


class CheckFailed(AssertionError):
    """Something that must hold in every run does not."""


class Record:
    """The record of one run. Two runs with the same seed have the same trace."""

    def __init__(self, agenda: Agenda, *, replay: str) -> None:
        """`replay`: how to repeat the run, for error messages."""
        self.replay = replay
        self.history: deque[Happening] = deque(maxlen=HISTORY_MAX)
        self.changed_at = 0.0
        """When a fault or a change last started or ended."""
        self._agenda = agenda
        self._hash = sha256()

    def note(self, who: str, what: str, about: str = "") -> None:
        """Add an entry to the history."""
        self.history.append(Happening(self._agenda.now, who, what, about))

    def changed(self) -> None:
        """Note that a fault or a change starts or ends now."""
        self.changed_at = self._agenda.now

    def effect(self, process: Process, kind: bytes, content: bytes) -> None:
        """Add an effect to the trace. `kind` is one byte."""
        self._hash.update(_HEAD.pack(self._agenda.now, process.number, kind) + content)

    @property
    def trace(self) -> str:
        """The hash of every effect so far."""
        return self._hash.hexdigest()[:16]

    def failure(self, fault: str) -> CheckFailed:
        """Make an error that says what is wrong, when, and how to repeat the run."""
        now = self._agenda.now
        return CheckFailed(f"{fault}; at {now:.3f} s of {self.replay}, trace {self.trace}")

    def fail_on(self, fault: str | None) -> None:
        """Raise CheckFailed if there is a fault."""
        if fault is not None:
            raise self.failure(fault)

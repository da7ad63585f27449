"""Runs the nodes of a simulated cluster: gives them their inputs and carries out their effects.

It does what `serfd.system.net.driver` does for one node on a real network. The codec, sizes and
encryption are the real ones.
"""

import math
from dataclasses import dataclass
from functools import partial
from typing import Any

from serfd.events import MemberEvent
from serfd.protocol.effects import (
    Address,
    Answer,
    Close,
    Command,
    Connect,
    Effect,
    Emit,
    Finish,
    Notify,
    SaveKeyring,
    SendPacket,
    Stop,
    Write,
    WriteSnapshot,
)
from serfd.sim import checks
from serfd.sim.agenda import Agenda, Step
from serfd.sim.cpu import BYTES_LIKE_A_PACKET, SharedCpu
from serfd.sim.faults import Network
from serfd.sim.process import End, IssuedCommand, Process
from serfd.sim.record import Record
from serfd.sim.streams import Streams

RECEIVE_BUFFER = 1_800
"""Inputs that wait for a paused or busy process at most; further packets are lost."""


@dataclass(eq=False, repr=False)
class Interpreter:
    """Runs all processes of one cluster."""

    agenda: Agenda
    network: Network
    record: Record
    packets_max: float = math.inf

    def __post_init__(self) -> None:
        self.processes: dict[str, Process] = {}
        """The latest process of each place, by its key."""
        self.unfinished: dict[Command[Any], IssuedCommand] = {}
        self.snapshots: dict[str, list[str]] = {}
        """The lines of the snapshot files, by place; a place without an entry has no file."""
        self.packets = 0
        self.packet_bytes = 0
        self.cpu: SharedCpu | None = None
        """The CPU that all processes share; None: their work takes no time."""
        self._at_address: dict[Address, Process] = {}
        self.streams = Streams(self.agenda, self.network, self._at_address, self._give_input)

    # Processes and commands.

    def start(self, process: Process) -> None:
        """Run a new process in its place."""
        self.processes[process.key] = process
        self._at_address[process.address] = process
        self.record.changed()
        self.settle(process)

    def stop(self, process: Process, end: End) -> None:
        """End a process: its connections break, and its commands stay without a result."""
        process.end = end
        process.ended_at = self.agenda.now
        self.record.note(process.key, end.value)
        process.suspects = ()
        process.backlog = None
        self.streams.reset(process)
        for command, issued in list(self.unfinished.items()):
            if issued.process is process:
                del self.unfinished[command]
        self.record.changed()

    def pause(self, process: Process, seconds: float) -> None:
        """Let the inputs of a process wait for this long."""
        process.backlog = []
        self.record.note(process.key, "is paused", f"for {seconds:.1f} s")
        self.agenda.after(seconds, self._resume, process)

    def issue(self, process: Process, command: Command[Any]) -> IssuedCommand:
        """Register a command that the node of a process has accepted."""
        assert process.is_running, f"{process.key} does not run"
        assert not process.is_paused, f"{process.key} is paused"
        issued = IssuedCommand(process, command, self.agenda.now)
        self.unfinished[command] = issued
        self.record.changed()
        # Effects are carried out in the next step, so that the caller can wait for the result.
        self.agenda.after(0.0, self.settle, process)
        return issued

    def forget(self, issued: IssuedCommand) -> None:
        """End a query without a result; any other command runs to completion."""
        if issued.process.node.forget(self.agenda.now, issued.command):
            del self.unfinished[issued.command]

    def packet_arrives(self, to: Address, data: bytes, source: Address) -> None:
        """Give a packet to the process at an address, unless it has ended."""
        process = self._at_address[to]
        waiting = len(process.backlog or ()) + (self.cpu.waiting(process) if self.cpu else 0)
        if waiting < RECEIVE_BUFFER:
            self._give_input(process, self._receive, data, source)

    def settle(self, process: Process) -> None:
        """Carry out the effects of a node, and record how its state changed."""
        if process.end is not None:
            return
        for effect in process.node.take_effects():
            self._carry_out(process, effect)
        if not process.is_running:
            return
        # The process keeps what was last seen, so that only changes are recorded.
        memberlist = process.machine
        if memberlist.suspects or process.suspects:
            self._compare_suspects(process)
        if memberlist.awareness.score > process.score_max:
            process.score_max = memberlist.awareness.score
        if memberlist.local.incarnation != process.incarnation:
            process.incarnation = memberlist.local.incarnation
            self.record.note(process.key, "raises its incarnation", str(process.incarnation))
        self._set_alarm(process)

    # Inputs.

    def _give_input(self, process: Process, step: Step, *args: Any) -> None:
        """Call `step(process, *args)` as an input of the process, once that has the CPU."""
        if self.cpu is None:
            self._handle(process, step, *args)
        elif process.end is None:
            self.cpu.queue(process, partial(self._handle, process, step, *args))

    def _handle(self, process: Process, step: Step, *args: Any) -> None:
        """Call `step(process, *args)` now, or at the end of the process's pause."""
        if process.end is not None:
            return
        if process.backlog is not None:
            process.backlog.append((self._handle, (process, step, *args)))
            return
        step(process, *args)
        self.settle(process)

    def _receive(self, process: Process, data: bytes, source: Address) -> None:
        process.node.packet_received(self.agenda.now, data, source)

    def _resume(self, process: Process) -> None:
        if not process.is_running:
            return
        backlog, process.backlog = process.backlog, None
        assert backlog is not None
        self.record.note(process.key, "goes on")
        self.record.changed()
        # As the driver does: waiting inputs are read before timers are looked at.
        for step, args in backlog:
            step(*args)
        process.wake_at = None
        self._set_alarm(process)

    def _set_alarm(self, process: Process) -> None:
        """Schedule the node's next wake-up. An earlier entry stays, but `_ring` ignores it."""
        due = process.node.next_wakeup()
        if due is not None and due != process.wake_at:
            process.wake_at = due
            self.agenda.push(max(due, self.agenda.now), self._ring, process, due)

    def _ring(self, process: Process, due: float) -> None:
        """Run the node's timers, unless this alarm is outdated or the process is paused or over."""
        if process.wake_at != due or process.end is not None or process.backlog is not None:
            return
        if self.cpu is None:
            self._handle(process, self._wake)
        else:
            self.cpu.ring(process, partial(self._handle, process, self._wake))

    def _wake(self, process: Process) -> None:
        process.wake_at = None
        process.node.wake(self.agenda.now)

    def _keyring_saved(self, process: Process) -> None:
        if process.is_running:
            process.node.keyring_saved(self.agenda.now, None)
            self.settle(process)

    def _compare_suspects(self, process: Process) -> None:
        """Note in the history which suspicions of a node have begun or ended."""
        before = process.suspects
        current = tuple(process.machine.suspects)
        if current != before:
            process.suspects = current
            for name in current:
                if name not in before:
                    self.record.note(process.key, "suspects", name)
            for name in before:
                if name not in current:
                    self.record.note(process.key, "clears", name)

    # Effects.

    def _carry_out(self, process: Process, effect: Effect) -> None:
        """Carry out one effect of a node as the driver would, and add it to the record.

        Two runs with the same seed must produce the same record.
        """
        trace = partial(self.record.effect, process)
        match effect:
            case SendPacket(data, to):
                trace(b"p", data)
                self._send(process, data, to)
            case Emit(event):
                trace(b"e", repr(event).encode())
                self._emit(process, event)
            case Notify(listener):
                listener()
            case Finish(command, result):
                trace(b"f", f"{command!r} {result!r}".encode(errors="backslashreplace"))
                self._finish(process, command, result)
            case Answer(command, answer):
                trace(b"a", repr(answer).encode())
                self._answer(command, answer)
            case WriteSnapshot(lines, replace=replace):
                trace(b"r", repr(lines).encode())
                snapshot = self.snapshots.get(process.key)
                if snapshot is not None:
                    snapshot[:] = [*([] if replace else snapshot), *lines]
            case SaveKeyring(keys):
                trace(b"k", b"%d" % len(keys))
                self.agenda.after(0.0, self._keyring_saved, process)
            case Stop(reason):
                trace(b"s", reason.encode())
                self.stop(process, End.STOPPED)
            case Connect(stream, to):
                trace(b"o", str(to).encode())
                self.streams.connect(process, stream, to)
            case Write(stream, data):
                trace(b"w", data)
                sealed = process.sealed_part(data)
                if sealed is not None:
                    self.record.fail_on(checks.stream_secrecy(sealed, self.processes))
                if self.cpu is not None:
                    self.cpu.charge(len(data) / BYTES_LIKE_A_PACKET)
                self.streams.write(process, stream, data)
            case Close(stream):
                trace(b"c", b"%d" % stream)
                self.streams.close(process, stream)

    def _send(self, process: Process, data: bytes, to: Address) -> None:
        self.packets += 1
        self.packet_bytes += len(data)
        if self.cpu is not None:
            self.cpu.charge()
        if self.packets > self.packets_max:
            raise self.record.failure(f"a flood of {self.packets} packets")
        sealed = process.sealed_part(data)
        if sealed is not None:
            self.record.fail_on(checks.packet_secrecy(sealed, self.processes))
        network = self.network
        target = self._at_address.get(to)
        if target is None or network.loses() or not network.passes(process.key, target.key):
            return
        due = self.agenda.now + network.delay(process.key, target.key, self.agenda.now)
        for extra_delay in network.detours():
            self.agenda.push(due + extra_delay, self.packet_arrives, to, data, process.address)

    def _emit(self, process: Process, event: Any) -> None:
        process.events.append((self.agenda.now, event))
        if isinstance(event, MemberEvent):
            for member in event.members:
                self.record.note(process.key, event.name, member.name)
        for listener in process.listeners:
            listener(event)

    def _finish(self, process: Process, command: Command[Any], result: Any) -> None:
        issued = self.unfinished.pop(command, None)
        assert issued is not None, f"{command} of {process.key} finished twice, or was not issued"
        issued.finished_at = self.agenda.now
        issued.result = result
        for step in issued.on_finish:
            step(issued)

    def _answer(self, command: Command[Any], answer: Any) -> None:
        issued = self.unfinished.get(command)
        if issued is None:
            return  # it was forgotten at an answer just before
        issued.answers.append(answer)
        for step in issued.on_answer:
            step(answer)

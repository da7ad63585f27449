"""The simulator's TCP, with connections that are refused, slow, broken, or lead nowhere.

The interpreter passes the nodes' effects on streams to `Streams`, which schedules each segment.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TypeAlias

from serfd.protocol.effects import Address, StreamId
from serfd.sim.agenda import Agenda
from serfd.sim.faults import RETRANSMIT, Network
from serfd.sim.process import Process, Socket

SEGMENT_MAX = 14_480
"""Bytes of a stream that arrive together."""
SYN_RETRANSMIT = 1.0
"""Seconds after which a connection attempt is repeated, then doubled."""
TRIES_MAX = 8
"""How often a segment is sent again before the network gives up silently."""
PORTS_FROM = 32_768
PORTS = 28_000
"""The first port of callers, and the number of their ports."""

Ending: TypeAlias = tuple[str | None]
"""The end of a stream, with the error if there was one."""
Input: TypeAlias = Callable[..., None]
"""`input(process, step, *args)` calls `step(process, *args)` as soon as the process reads
inputs."""


@dataclass(eq=False, repr=False)
class Streams:
    """All connections of a cluster; the segments of a stream arrive in order or not at all."""

    agenda: Agenda
    network: Network
    listeners: Mapping[Address, Process]
    """The last process at each address, ended or not."""
    give_input: Input

    def __post_init__(self) -> None:
        self._opened = 0
        self.refusals: Counter[str] = Counter()
        """By the caller's key, how many attempts were refused because nothing listened."""

    # Effects of processes.

    def connect(self, process: Process, stream: StreamId, to: Address) -> None:
        """Open a connection, which an ended process refuses; an unreachable one does not answer."""
        socket = Socket(process, stream)
        process.sockets[stream] = socket
        self._send_syn(socket, to, 0)

    def write(self, process: Process, stream: StreamId, data: bytes) -> None:
        """Send these bytes as soon as the connection is established."""
        socket = process.sockets.get(stream)
        if socket is None:
            return
        for start in range(0, len(data), SEGMENT_MAX):
            segment = data[start : start + SEGMENT_MAX]
            if socket.is_connected:
                self._transmit(socket, segment)
            else:
                socket.unsent.append(segment)

    def close(self, process: Process, stream: StreamId, error: str | None = None) -> None:
        """Close the stream after what was written; this side gets no further inputs from it."""
        socket = process.sockets.get(stream)
        if socket is None:
            return
        self._forget(socket)
        if socket.is_connected:
            self._transmit(socket, (error,))

    def reset(self, process: Process) -> None:
        """Break all connections of a process that has ended."""
        for stream in list(process.sockets):
            self.close(process, stream, "read: connection reset by peer")

    # Connecting.

    def _send_syn(self, socket: Socket, to: Address, tries: int) -> None:
        """Send a SYN, and again if it or its answer is lost, until one side gives up."""
        if not socket.is_open or tries > TRIES_MAX:
            return
        target = self.listeners.get(to)
        if target is None or not self._get_through(socket.process, target):
            self.agenda.after(SYN_RETRANSMIT * 2**tries, self._send_syn, socket, to, tries + 1)
            return
        delay = self._delay(socket.process, target)
        self.agenda.after(delay, self._syn_arrived, socket, to)

    def _syn_arrived(self, caller: Socket, to: Address) -> None:
        """Accept the connection, or refuse it if the process has ended."""
        target = self.listeners[to]
        delay = self._delay(target, caller.process)
        if not target.is_running:
            self.agenda.after(delay, self._refused, caller, to)
            return
        accepted = Socket(target, None, peer=caller, is_connected=True)
        caller.peer = accepted
        self._opened += 1
        peer = Address(caller.process.address.host, PORTS_FROM + self._opened % PORTS)
        self.give_input(target, self._accept, accepted, peer)
        self.agenda.after(delay, self._connected, caller)

    def _refused(self, caller: Socket, to: Address) -> None:
        self.refusals[caller.process.key] += 1
        text = f"dial tcp {to}: connect: connection refused"
        self.give_input(caller.process, self._ended, caller, text)

    def _accept(self, process: Process, socket: Socket, peer: Address) -> None:
        socket.stream = process.node.stream_opened(self.agenda.now, peer)
        process.sockets[socket.stream] = socket

    def _connected(self, caller: Socket) -> None:
        caller.is_connected = True
        for data in caller.unsent:
            self._transmit(caller, data)
        caller.unsent.clear()
        if not caller.is_open:
            self._transmit(caller, (None,))

    # Segments.

    def _transmit(self, socket: Socket, segment: bytes | Ending) -> None:
        assert socket.peer is not None, "only a connected socket transmits"
        delay = self._delay(socket.process, socket.peer.process)
        socket.last_arrival_at = max(socket.last_arrival_at, self.agenda.now + delay)
        self.agenda.push(socket.last_arrival_at, self._deliver, socket, segment, 0)

    def _deliver(self, socket: Socket, segment: bytes | Ending, tries: int) -> None:
        """Pass a segment to the peer; while the link is cut, retry with growing pauses."""
        peer = socket.peer
        assert peer is not None
        now = self.agenda.now
        if not peer.is_open:
            return
        if now >= socket.held_until and not self._get_through(socket.process, peer.process):
            # The segment or its acknowledgement does not get through: later segments wait.
            if tries >= TRIES_MAX:
                return
            socket.held_until = now + RETRANSMIT * 2**tries
            tries += 1
        if now < socket.held_until:
            socket.last_arrival_at = max(socket.last_arrival_at, socket.held_until)
            self.agenda.push(socket.held_until, self._deliver, socket, segment, tries)
        elif isinstance(segment, bytes):
            self.give_input(peer.process, self._received, peer, segment)
        else:
            self.give_input(peer.process, self._ended, peer, segment[0])

    def _received(self, process: Process, socket: Socket, segment: bytes) -> None:
        if socket.is_open:
            assert socket.stream is not None
            process.node.stream_received(self.agenda.now, socket.stream, segment)

    def _ended(self, process: Process, socket: Socket, error: str | None) -> None:
        if socket.is_open:
            assert socket.stream is not None
            self._forget(socket)
            process.node.stream_closed(self.agenda.now, socket.stream, error)

    # Steps.

    def _get_through(self, one: Process, other: Process) -> bool:
        """Whether a segment gets from one process to the other, and its acknowledgement back."""
        passes = self.network.passes
        return passes(one.key, other.key, by_stream=True) and passes(
            other.key, one.key, by_stream=True
        )

    def _delay(self, source: Process, target: Process) -> float:
        return self.network.segment_delay(source.key, target.key, self.agenda.now)

    def _forget(self, socket: Socket) -> None:
        socket.is_open = False
        if socket.stream is not None:
            socket.process.sockets.pop(socket.stream, None)

"""The simulator's state for one life of a node: its `Process`, sockets and commands."""

from collections import deque
from collections.abc import Callable
from enum import Enum
from ipaddress import IPv4Address, IPv6Address
from typing import Any, NamedTuple

from serfd.events import Event, UserEvent
from serfd.protocol.effects import Address, Command, StreamId
from serfd.protocol.serf.node import Node
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.swim_messages import HAS_LABEL

MET = "list all"
"""In a history: all nodes have met, so that each lists all others as alive."""
STARTS = "starts again"
"""In a history: a node is restarted."""
EVENTS_MAX = 10_000
"""Events kept per process; the oldest are discarded."""


class End(Enum):
    """How a process ended."""

    CRASHED = "crashed"
    """The process ended without leaving, so the others must find out that it has failed."""
    LEFT = "left"
    """The process ended after its leave command had finished."""
    STOPPED = "stopped"
    """The process ended itself, because another node has its name."""


class Happening(NamedTuple):
    """An entry in the history of a run."""

    time: float
    who: str
    """The process that saw it, or to which it happened."""
    what: str
    """`suspects`, `clears`, the name of a member event, or a fault in words."""
    about: str
    """The member's name, or further words."""


class IssuedCommand:
    """A command that was given to a process, its answers and its result."""

    __slots__ = (
        "answers", "command", "finished_at", "issued_at", "on_answer", "on_finish", "process",
        "result",
    )  # fmt: skip

    def __init__(self, process: "Process", command: Command[Any], now: float) -> None:
        self.process = process
        self.command = command
        self.issued_at = now
        self.finished_at: float | None = None
        self.result: Any = None
        self.answers: list[Any] = []
        """The answers that arrived before the result."""
        self.on_answer: list[Callable[[Any], None]] = []
        """Called with each answer when it arrives."""
        self.on_finish: list[Callable[[IssuedCommand], None]] = []
        """Called when the command is finished."""

    @property
    def took(self) -> float:
        """Seconds from the command to its result; only once it is finished."""
        assert self.finished_at is not None, f"{self.command} of {self.process.key} is unfinished"
        return self.finished_at - self.issued_at


class Socket:
    """One side of a connection."""

    __slots__ = (
        "held_until", "is_connected", "is_open", "last_arrival_at", "peer", "process", "stream",
        "unsent",
    )  # fmt: skip

    def __init__(self, process: "Process", stream: StreamId | None) -> None:
        self.process = process
        self.stream = stream
        """None on the accepting side until the process has accepted the connection."""
        self.peer: Socket | None = None
        self.is_open = True
        self.is_connected = False
        self.unsent: list[bytes] = []
        """What was written before the connection was established."""
        self.last_arrival_at = 0.0
        """Later segments do not overtake the last one."""
        self.held_until = 0.0
        """Until then no segment gets through, and segments are sent again."""


def address_bytes(number: int) -> bytes:
    """Return the address of the process with this number: IPv4, mapped IPv4 and IPv6 in turn."""
    ipv4 = IPv4Address("10.0.0.1") + number
    forms = (ipv4.packed, bytes(10) + b"\xff\xff" + ipv4.packed)
    return (*forms, (IPv6Address("fd00::1") + number).packed)[number % 3]


class Process:
    """One life of a node."""

    __slots__ = (
        "addr", "address", "backlog", "end", "ended_at", "events", "incarnation", "is_joining",
        "is_sealed", "joined_at", "key", "keyring", "label", "listeners", "machine", "missed",
        "node", "number", "score_max", "sockets", "started_at", "suspects", "wake_at",
    )  # fmt: skip

    def __init__(
        self,
        key: str,
        node: Node,
        address: Address,
        addr: bytes,
        keyring: Keyring,
        *,
        number: int,
        now: float,
    ) -> None:
        self.key = key
        self.node = node
        self.machine = node.memberlist
        """The node's gossip layer, which probes and suspects members."""
        self.address = address
        self.addr = addr
        """The IP address of `address`, as the bytes that gossip carries."""
        self.keyring = keyring
        self.number = number
        """The number of processes started before this one."""
        self.started_at = now
        self.end: End | None = None
        self.ended_at = 0.0
        self.is_sealed = False
        """Whether everything it sends must be encrypted, whatever the node does."""
        self.label = b""
        """The cluster label, which precedes encrypted bytes."""
        self.is_joining = False
        """Whether it repeats its join until a node answers."""
        self.joined_at = now
        """When a node answered; the start of a process that did not have to join."""
        self.backlog: list[tuple[Callable[..., object], tuple[Any, ...]]] | None = None
        """The inputs that wait while the process is paused, as calls; None while it is not."""
        self.sockets: dict[StreamId, Socket] = {}
        self.missed: deque[UserEvent] = deque(maxlen=EVENTS_MAX)
        """The events that the node has reported as missed during its outage, and not emitted."""
        node.layer.event_receiver.notify_missed = self.missed.extend
        self.events: deque[tuple[float, Event]] = deque(maxlen=EVENTS_MAX)
        self.listeners: list[Callable[[Event], object]] = []
        """Called with each event when it happens."""
        self.wake_at: float | None = None
        """The virtual time for which the node's wake-up is scheduled; None if there is none."""
        self.suspects: tuple[str, ...] = ()
        """The members it suspected after its last input."""
        self.score_max = 0
        """The worst health score it ever had."""
        # The incarnation as last seen, by which the simulator notices that the node raises it.
        self.incarnation = self.machine.local.incarnation

    @property
    def name(self) -> str:
        """The node's name."""
        return self.node.name

    @property
    def is_running(self) -> bool:
        """Whether the process has not ended; a paused process is running."""
        return self.end is None

    @property
    def is_paused(self) -> bool:
        """Whether the process is paused: its inputs wait."""
        return self.backlog is not None

    def sealed_part(self, data: bytes) -> bytes | None:
        """Return the part of the data that must be encrypted, without the label; None: no part."""
        if not self.is_sealed:
            return None
        size = len(self.label)
        return data.removeprefix(bytes((HAS_LABEL, size)) + self.label) if size else data

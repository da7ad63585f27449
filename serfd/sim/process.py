"""The simulator's state for one life of a node: its `Process`, sockets and commands."""

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Address, IPv6Address
from typing import Any, NamedTuple

from msgspec import Struct

from serfd.events import Event, Member, MemberEvent, MemberEventKind, UserEvent
from serfd.protocol.effects import Address, Command, StreamId
from serfd.protocol.serf.node import Node
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.swim_messages import HAS_LABEL

MET = "list all"
"""In a history: all nodes have met, so that each lists all others as alive."""
STARTS = "starts again"
"""In a history: a node is restarted."""
FAILED = MemberEventKind.FAILED.value
"""In a history: a node reports that a member has failed."""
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


class IssuedCommand(Struct, eq=False):
    """A command that was given to a process, its answers and its result."""

    process: Process
    command: Command[Any]
    issued_at: float
    finished_at: float | None = None
    result: Any = None
    answers: list[Any] = []
    """The answers that arrived before the result."""
    on_answer: list[Callable[[Any], None]] = []
    """Called with each answer when it arrives."""
    on_finish: list[Callable[[IssuedCommand], None]] = []
    """Called when the command is finished."""

    @property
    def took(self) -> float:
        """Seconds from the command to its result; only once it is finished."""
        assert self.finished_at is not None, f"{self.command} of {self.process.key} is unfinished"
        return self.finished_at - self.issued_at


class Socket(Struct, eq=False):
    """One side of a connection."""

    process: Process
    stream: StreamId | None
    """None on the accepting side until the process has accepted the connection."""
    peer: Socket | None = None
    is_open: bool = True
    is_connected: bool = False
    unsent: list[bytes] = []
    """What was written before the connection was established."""
    last_arrival_at: float = 0.0
    """Later segments do not overtake the last one."""
    held_until: float = 0.0
    """Until then no segment gets through, and segments are sent again."""


def address_bytes(number: int) -> bytes:
    """Return the address of the process with this number: IPv4, mapped IPv4 and IPv6 in turn."""
    ipv4 = IPv4Address("10.0.0.1") + number
    forms = (ipv4.packed, bytes(10) + b"\xff\xff" + ipv4.packed)
    return (*forms, (IPv6Address("fd00::1") + number).packed)[number % 3]


@dataclass(eq=False, repr=False)
class Process:
    """One life of a node."""

    key: str
    node: Node
    address: Address
    addr: bytes
    """The IP address of `address`, as the bytes that gossip carries."""
    keyring: Keyring
    number: int
    """The number of processes started before this one."""
    started_at: float
    end: End | None = None
    ended_at: float = 0.0
    is_sealed: bool = False
    """Whether everything it sends must be encrypted, whatever the node does."""
    label: bytes = b""
    """The cluster label, which precedes encrypted bytes."""
    is_joining: bool = False
    """Whether it repeats its join until a node answers."""
    backlog: list[tuple[Callable[..., object], tuple[Any, ...]]] | None = None
    """The inputs that wait while the process is paused, as calls; None while it is not."""
    wake_at: float | None = None
    """The virtual time for which the node's wake-up is scheduled; None if there is none."""
    suspects: tuple[str, ...] = ()
    """The members it suspected after its last input."""
    score_max: int = 0
    """The worst health score it ever had."""

    def __post_init__(self) -> None:
        self.machine = self.node.memberlist
        """The node's gossip layer, which probes and suspects members."""
        self.joined_at = self.started_at
        """When a node answered; the start of a process that did not have to join."""
        self.sockets: dict[StreamId, Socket] = {}
        self.missed: deque[UserEvent] = deque(maxlen=EVENTS_MAX)
        """The events that the node has reported as missed during its outage, and not emitted."""
        self.node.layer.event_receiver.notify_missed = self.missed.extend
        self.events: deque[tuple[float, Event]] = deque(maxlen=EVENTS_MAX)
        self.listeners: list[Callable[[Event], object]] = []
        """Called with each event when it happens."""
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

    @property
    def user_events(self) -> list[UserEvent]:
        """The user events that the node has emitted, in order."""
        return [event for _, event in self.events if isinstance(event, UserEvent)]

    def member_changes(self) -> Iterator[tuple[float, MemberEventKind, Member]]:
        """Yield the time, the kind and each member of the node's member events, in order."""
        for time, event in self.events:
            if isinstance(event, MemberEvent):
                for member in event.members:
                    yield time, event.kind, member

    def sealed_part(self, data: bytes) -> bytes | None:
        """Return the part of the data that must be encrypted, without the label; None: no part."""
        if not self.is_sealed:
            return None
        size = len(self.label)
        return data.removeprefix(bytes((HAS_LABEL, size)) + self.label) if size else data

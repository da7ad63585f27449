"""Effects: what the protocol asks the driver to do.

The protocol only computes, logs and counts. Everything else leaves it as one of these effects,
in one ordered list. They are named tuples because a busy node creates thousands of them per second.
"""

from collections.abc import Callable
from typing import Any, NamedTuple, TypeAlias

from serfd.base.errors import CommandError
from serfd.events import Event, QueryAnswer, QueryDone

StreamId: TypeAlias = int
"""The number of a TCP connection. The protocol numbers all streams, both opened and accepted."""

NonceSource: TypeAlias = Callable[[], bytes]
"""A function that returns 12 new random bytes per call."""


class Address(NamedTuple):
    """An IP address and a port."""

    host: str
    """An IP address as a string, never a name; IPv6 without brackets."""
    port: int

    def __str__(self) -> str:
        """Return `127.0.0.1:7946` or `[::1]:7946`."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class OwnAddress(Address):
    """The source of a packet that a node has passed to itself, without the network.

    This is a type of its own, since a NAT can give a neighbour's packets the same address.
    """


class Command[T]:
    """Identifies a command of the node's owner. `Finish` carries its result, of type T."""

    __slots__ = ("what",)

    def __init__(self, what: str) -> None:
        self.what = what

    def __repr__(self) -> str:
        """Include the description of the command."""
        return f"<Command {self.what}>"


class SendPacket(NamedTuple):
    """Send one datagram."""

    data: bytes
    to: Address


class Connect(NamedTuple):
    """Open a TCP connection. When it fails or ends, the protocol gets `stream_closed`."""

    stream: StreamId
    to: Address


class Write(NamedTuple):
    """Write to a stream as soon as it is open."""

    stream: StreamId
    data: bytes


class Close(NamedTuple):
    """Close a stream after the last write. The protocol gets no more input about this stream."""

    stream: StreamId


class Emit(NamedTuple):
    """Pass an event to the node's owner."""

    event: Event


class Notify(NamedTuple):
    """Call a function of the node's owner, which has asked for that."""

    listener: Callable[[], None]


class Finish[T](NamedTuple):
    """Report the result of a command to the node's owner."""

    command: Command[T]
    result: T | CommandError


class Answer(NamedTuple):
    """Pass a member's answer to the owner, whose query is still open."""

    command: Command[QueryDone]
    answer: QueryAnswer


class SaveKeyring(NamedTuple):
    """Replace the keyring file. The protocol gets the outcome by `keyring_saved`."""

    keys: tuple[bytes, ...]

    def __repr__(self) -> str:
        """Show the number of keys, not the keys."""
        return f"SaveKeyring({len(self.keys)} keys)"


class WriteSnapshot(NamedTuple):
    """Write lines to the snapshot file; with `sync`, before any later effect is carried out."""

    lines: tuple[str, ...]
    sync: bool = False
    """Whether the lines must survive a power failure."""
    replace: bool = False
    """Whether these lines replace all lines of the file."""


class Stop(NamedTuple):
    """End the process without leaving the cluster, because this node must not continue."""

    reason: str


Effect: TypeAlias = (
    SendPacket
    | Connect
    | Write
    | Close
    | Emit
    | Notify
    | Finish[Any]
    | Answer
    | SaveKeyring
    | WriteSnapshot
    | Stop
)

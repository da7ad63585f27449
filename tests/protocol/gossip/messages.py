"""Messages and envelopes for tests of the gossip layer."""

from serfd.protocol.gossip.peer import State
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.swim_messages import (
    NodeState,
    Ping,
)
from tests.one_node import VSN

PING = Ping(5, "n1", b"\x0a\0\0\2", 7946, "n2")


def node_state(name: str, state: State = State.ALIVE, incarnation: int = 1) -> NodeState:
    host = bytes((10, 0, int(name[1:]) >> 8, int(name[1:]) & 255))
    return NodeState(name, host, 7946, b"\xff\x80", incarnation, state, VSN)


def sealed(*keys: bytes) -> Envelope:
    return Envelope(keyring=Keyring(keys), compress=False)

"""`WatchSender`: sends the messages of `fail_after`, each in an extra field of a ping."""

from dataclasses import dataclass

from serfd.protocol.gossip.peer import Peer
from serfd.protocol.gossip.sender import Sender
from serfd.protocol.wire import watch_messages
from serfd.protocol.wire.swim_messages import Ping, encode


@dataclass(eq=False, repr=False)
class WatchSender:
    """Sends this node's messages to its watchers, and to the members that it watches."""

    _sender: Sender
    _own_name: str

    def send(self, message: watch_messages.WatchMessage, to: Peer, seq: int = 0) -> None:
        """Send a message to a member, in a packet of its own."""
        self._sender.send((self.encode(message, to, seq),), to.address)

    def encode(self, message: watch_messages.WatchMessage, to: Peer, seq: int = 0) -> bytes:
        """Return the encoded ping that carries a message to a member."""
        watch = watch_messages.encode(message)
        return encode(Ping(seq, to.name, source_node=self._own_name, watch=watch))

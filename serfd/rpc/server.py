"""The RPC server: it accepts clients and sends events to their streams (spec/rpc)."""

from typing import Any

from twisted.internet.address import UNIXAddress
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import Factory

from serfd.agent.agent import Agent
from serfd.rpc.clients import Clients
from serfd.rpc.commands import COMMANDS, RpcCommand
from serfd.rpc.connection import RpcConnection
from serfd.rpc.connection_slots import LOCAL, source_of
from serfd.system.logs.ring import LogRing
from serfd.system.net.transport import peer_address


class RpcFactory(Factory):
    """Builds a connection for each client."""

    noisy = False

    def __init__(self, agent: Agent, logs: LogRing, *, auth: str, clock: IReactorTime) -> None:
        """`auth` is the key that clients must show, empty if none; `clock` is the reactor."""
        self.clients = Clients(agent, logs, auth=auth, clock=clock)
        self.commands = commands_of(agent)

    def startFactory(self) -> None:
        """The port was opened: start to send events."""
        clients = self.clients
        self._unsubscribe = clients.agent.subscribe(clients.subscriptions.publish)

    def stopFactory(self) -> None:
        """The port was closed: disconnect all clients."""
        self._unsubscribe()
        for connection in tuple(self.clients.connections):
            connection.hang_up()

    def buildProtocol(self, addr: Any) -> RpcConnection | None:
        """Return a connection for a client, or None, which closes it, if there are too many."""
        if isinstance(addr, UNIXAddress):
            peer = "a process of this machine"
            source = LOCAL
        else:
            peer = str(peer_address(addr.host, addr.port))
            source = source_of(addr.host)
        if not self.clients.make_room(peer, source):
            return None
        return RpcConnection(self.clients, self.commands, peer, source)


def commands_of(agent: Agent) -> dict[str, RpcCommand]:
    """Return the commands of the core and of the agent's features, by their name in requests."""
    commands = dict(COMMANDS)
    for added in agent.features.hook.rpc_commands():
        taken = sorted(commands.keys() & added.keys())
        assert not taken, f"these RPC commands are defined twice: {taken}"
        commands.update(added)
    return commands

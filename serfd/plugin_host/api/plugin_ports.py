"""`PluginPorts`: the ports at which one plugin listens.

It carries out `agent.listen` and `agent.listen_udp`. Each callback of the plugin's protocols runs
through a `Step`, so that its errors and its time count like those of a hook.
"""

from collections.abc import Callable
from typing import Any, TypeAlias

from msgspec import Struct
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.interfaces import IAddress, IProtocolFactory, IReactorTime
from twisted.internet.protocol import connectionDone
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.python.failure import Failure

from serfd.config.settings import TlsFiles
from serfd.plugin_host.hook_calls import HookCall
from serfd.protocol.effects import Address
from serfd.system.net.load_tls import load_tls
from serfd.system.net.ports import Opener, OpenPort, Received
lazy from serfd.system.net.server_tls import ServerTls

_DATAGRAM = HookCall("a datagram")
_CONNECTED = HookCall("a new connection")
_DATA = HookCall("data from a client")
_LOST = HookCall("the end of a connection")


Step: TypeAlias = Callable[..., bool]
"""Given a `HookCall`, a function of the plugin and its arguments, calls that function and counts
it; returns whether it has succeeded."""


class PluginPorts(Struct, eq=False):
    """The open ports of one plugin."""

    _key: str
    """The plugin's table, as errors name it."""
    _opener: Opener
    _step: Step
    _clock: IReactorTime
    _open: "list[tuple[OpenPort, _GuardedFactory | None]]" = []
    _tls: "list[tuple[TlsFiles, ServerTls]]" = []

    def listen(
        self, where: str, factory: IProtocolFactory, *, mode: int, group: str, tls: TlsFiles | None
    ) -> OpenPort:
        """Accept connections; see `PluginAgent.listen`."""
        state = None if tls is None else load_tls(tls, prefix=f"{self._key} ")
        guarded = _GuardedFactory(factory, self._step)
        served = guarded if state is None else state.wrap(guarded, self._clock)
        port = self._opener.listen(self._key, where, served, mode=mode, group=group)
        self._open.append((port, guarded))
        if tls is not None and state is not None:
            self._tls.append((tls, state))
        return port

    def read_certificates(self) -> None:
        """Read the files again, for new connections. Raises ConfigError; then nothing changes."""
        prefix = f"{self._key} "
        renewed = [(state, load_tls(files, prefix=prefix)) for files, state in self._tls]
        for state, new in renewed:
            assert new is not None
            state.replace_by(new)

    def listen_udp(self, where: str, received: Received) -> OpenPort:
        """Receive datagrams; see `PluginAgent.listen_udp`."""

        def guarded(data: bytes, source: Address) -> None:
            self._step(_DATAGRAM, received, data, source)

        port = self._opener.listen_udp(self._key, where, guarded)
        self._open.append((port, None))
        return port

    def close(self, *, keep: bool) -> "Deferred[None]":
        """Close all ports and connections; `keep` the sockets for the plugin's replacement."""
        ports, self._open = self._open, []
        closed = gatherResults([port.close(keep=keep) for port, _ in ports])
        for _, factory in ports:
            if factory is not None:
                factory.disconnect()
        return closed.addCallback(lambda _: None)


class _GuardedFactory(WrappingFactory[Any]):
    """Builds the plugin's protocols, each in a wrapper that guards its callbacks."""

    noisy = False

    def __init__(self, factory: IProtocolFactory, step: Step) -> None:
        super().__init__(factory)  # type: ignore[no-untyped-call]
        self.step = step

    def buildProtocol(self, addr: IAddress | None) -> Any:
        """Return None, which closes the connection, if the plugin refuses it or fails."""
        built: list[Any] = []
        self.step(_CONNECTED, lambda: built.append(self.wrappedFactory.buildProtocol(addr)))
        return _GuardedProtocol(self, built[0]) if built and built[0] is not None else None

    def disconnect(self) -> None:
        """Close all connections immediately."""
        for protocol in tuple(self.protocols):
            protocol.abortConnection()


class _GuardedProtocol(ProtocolWrapper):
    """Passes a connection's callbacks on to the plugin's protocol; an error closes it."""

    factory: _GuardedFactory
    transport: Any

    def makeConnection(self, transport: Any) -> None:
        if not self.factory.step(_CONNECTED, super().makeConnection, transport):
            transport.abortConnection()

    def dataReceived(self, data: bytes) -> None:
        if not self.factory.step(_DATA, self.wrappedProtocol.dataReceived, data):
            self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.factory.step(_LOST, super().connectionLost, reason)

"""A fake network in which agents join each other on virtual time."""

from collections import Counter
from random import Random
from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionDone, ConnectionRefusedError
from twisted.internet.task import Clock, deferLater
from twisted.python.failure import Failure

from serfd.agent.agent import Agent
from serfd.agent.joining import ClusterJoin
from serfd.config.load import load
from serfd.protocol.effects import Address
from serfd.protocol.serf.node import Node
from serfd.protocol.wire.sealing import Keyring
from serfd.system.net.driver import Driver
from serfd.system.net.transport import StreamProtocol
from tests.threads import answer_lookup

PORT = 7946


class Network(Clock):
    """A reactor that all agents share, with the addresses of names and the agents that listen."""

    def __init__(self, features=()) -> None:
        super().__init__()
        self.features = features
        self.drivers: dict[str, Driver] = {}
        self.names: dict[str, list[str]] = {}
        self.looked_up: Counter[str] = Counter()
        self.connected: Counter[str] = Counter()
        self.nameResolver = self
        self.snapshots: dict[str, SnapshotLines] = {}
        """The snapshots of the agents that have a `snapshot_path`, by that path."""

    def agent(self, name: str, host: str, **settings: Any) -> tuple[Agent, ClusterJoin]:
        """Start a node, and return it with its `ClusterJoin`, which has not started."""
        flags = {"profile": "local", "disable_coordinates": True, "reconnect_timeout": "1s"}
        # Only ClusterJoin may look for others.
        flags |= {"reconnect_interval": "24h", "gossip": {"push_pull_interval": "0s"}}
        config = load([], flags={**flags, **settings})
        addr = bytes(map(int, (config.advertise or host).split(".")))
        snapshot = None
        if config.snapshot_file:
            snapshot = self.snapshots.setdefault(config.snapshot_file, SnapshotLines(self))
        node = Node(
            config, name=name, addr=addr, port=PORT, keyring=Keyring(),
            now=self.seconds(), rng=Random(host), nonce=lambda: bytes(12),
            remembered=snapshot and list(snapshot.lines),
        )  # fmt: skip
        driver = Driver(node, self, snapshot=snapshot)
        agent = Agent(
            config, node, driver, self, port=PORT, shut_down=lambda: None, features=self.features
        )
        driver.start(Udp(self, host), agent.publish, is_ipv6=False)  # type: ignore[arg-type]
        self.drivers[host] = driver
        return agent, ClusterJoin(agent, config, self, rng=Random(1))

    def fail(self, host: str) -> None:
        """Crash the agent at this address."""
        self.drivers.pop(host).stop()

    def run(self, seconds: float) -> None:
        """Let time pass; every call that becomes due runs at its exact time."""
        end = self.seconds() + seconds
        while (calls := self.getDelayedCalls()) and (
            due := min(call.getTime() for call in calls)
        ) <= end:
            self.advance(max(0.0, due - self.seconds()))
        self.advance(end - self.seconds())

    # The reactor's interface

    def resolveHostName(self, receiver: Any, name: str) -> None:
        self.looked_up[name] += 1
        hosts = self.names.get(name, [name] if name[0].isdigit() else [])
        answer_lookup(self, receiver, name, hosts)

    def connectTCP(self, host: str, port: int, factory: Any, timeout: float) -> Any:
        self.connected[host] += 1
        self.callLater(0, self._connect, host, factory)

    def _connect(self, host: str, factory: Any) -> None:
        target = self.drivers.get(host)
        if target is None:
            refused = Failure(ConnectionRefusedError(111))
            factory.clientConnectionFailed(None, refused)
            return
        ours, theirs = factory.buildProtocol(None), StreamProtocol(target)
        near, far = Wire(self, ours, theirs), Wire(self, theirs, ours)
        theirs.makeConnection(far)
        ours.makeConnection(near)


class SnapshotLines:
    """A snapshot's file on a disk that answers in the reactor's next turn."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.lines: list[str] = []

    def append(self, lines: Any) -> None:
        self.lines += lines

    def replace(self, lines: Any) -> None:
        self.lines = list(lines)

    def flush(self, *, sync: bool) -> Any:
        return deferLater(self._clock, 0, lambda: "")

    def close(self) -> Any:
        return deferLater(self._clock, 0)


class Udp:
    def __init__(self, network: Network, host: str) -> None:
        self._network = network
        self._host = host

    def write(self, data: bytes, to: tuple[str, int]) -> None:
        self._network.callLater(0, self._arrive, data, to[0])

    def _arrive(self, data: bytes, host: str) -> None:
        target = self._network.drivers.get(host)
        if target is not None:
            target.packet_received(data, Address(self._host, PORT))


class Wire:
    """One end of a TCP connection."""

    def __init__(self, network: Network, near: Any, far: Any) -> None:
        self._network, self._near, self._far = network, near, far
        self._is_open = True

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Do nothing: nothing is delayed."""

    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", "10.0.0.99", 50_000)

    def write(self, data: bytes) -> None:
        self._network.callLater(0, self._far.dataReceived, data)

    def loseConnection(self) -> None:
        if self._is_open:
            self._is_open = False
            self._network.callLater(0, self._near.connectionLost, Failure(ConnectionDone()))
            self._network.callLater(0, self._far.transport.loseConnection)

    abortConnection = loseConnection

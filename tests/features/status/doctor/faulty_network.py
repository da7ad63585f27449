"""A fake network with faults for the doctor to find."""

import time
from random import Random
from types import SimpleNamespace

import pytest

from serfd.features.all_features import FEATURES
from serfd.features.services.feature import ServicesFeature
from serfd.features.status.doctor.doctor import Doctor
from serfd.protocol.effects import Address
from serfd.protocol.wire.swim_messages import Alive, encode
from serfd.system.net.wall_clock import WallClock
from tests.agent import network as joining
from tests.agent.network import PORT, Udp, Wire


class Network(joining.Network):
    """n1, n2 … at 10.0.0.1, 10.0.0.2 …"""

    def __init__(self):
        super().__init__(FEATURES)
        self.agents, self.doctors = {}, {}
        self.loses = lambda source, to, size: False
        self.closed = set()

    def grow(self, count, **settings):
        for number in range(len(self.agents) + 1, len(self.agents) + count + 1):
            agent, join = self.agent(f"n{number}", f"10.0.0.{number}", **settings)
            self.agents[number] = agent
            self.doctors[number] = Doctor(
                agent,
                ServicesFeature.of(agent).registry,
                agent._config.gossip,
                join,
                Random(number),
            )
            agent.history.start("")
            agent.join([f"10.0.0.{each}" for each in range(1, number)])
            self.run(1)

    def connectTCP(self, host, port, factory, timeout):
        if host not in self.closed:
            super().connectTCP(host, port, factory, timeout)
        return SimpleNamespace(disconnect=lambda: None)

    def examine(self, number, member="", within=9):
        found, end = [], self.seconds() + within
        self.doctors[number].examine(member, lambda _: None).addBoth(found.append)
        while not found and self.seconds() < end:
            self.run(0.5)
        return found[0]


@pytest.fixture
def network(monkeypatch):
    made, arrive = Network(), Udp._arrive

    def unless_lost(udp, data, host):
        if not made.loses(int(udp._host[-1]), int(host[-1]), len(data)):
            arrive(udp, data, host)

    monkeypatch.setattr(Udp, "_arrive", unless_lost)
    monkeypatch.setattr(Wire, "getPeer", lambda _: Address("10.0.0.3", 50_000))
    monkeypatch.setattr("time.time", made.seconds)
    monkeypatch.setattr(WallClock, "read", lambda _: time.time())
    return made


def announce(network, number, name, host):
    """Tell a node that a member is alive at this host."""
    versions = network.agents[number].table.local.versions
    alive = Alive(1, name, bytes(map(int, host.split("."))), PORT, b"", versions)
    network.drivers[f"10.0.0.{number}"].packet_received(encode(alive), Address("10.0.0.9", PORT))


def blamed(problems):
    return {(each.kind, *each.nodes) for each in problems}

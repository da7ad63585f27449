"""What the RPC's tests start from."""

import logging
from collections.abc import Callable
from typing import NamedTuple

import pytest
from twisted.internet.task import Clock

from serfd.events import QueryAnswer
from serfd.protocol.serf.query_values import QueryParams
from serfd.rpc.server import RpcFactory
from serfd.system.logs.ring import LogRing
from tests.rpc.client import Client
from tests.rpc.cluster import address_of, agent_of


@pytest.fixture
def clock():
    """The RPC server's own time: days can pass without simulating the cluster for as long."""
    return Clock()


@pytest.fixture
def cluster(serf_cluster):
    """n1 and n2. A command that needs the other node waits until the test lets time pass."""
    return serf_cluster(2, tags={"role": "web", "dc": "east"})


@pytest.fixture
def agent(cluster):
    return agent_of(cluster)


@pytest.fixture
def join_n2(cluster):
    """The body of a `join`, a command that takes time."""
    return {"Existing": [address_of(cluster, "n2")]}


@pytest.fixture
def logs():
    """A ring on serfd's logger, which lets everything through meanwhile."""
    ring, logger = LogRing(), logging.getLogger("serfd")
    level = logger.level
    logger.addHandler(ring)
    logger.setLevel(5)
    yield ring
    logger.removeHandler(ring)
    logger.setLevel(level)


@pytest.fixture
def lines(logs):
    """Every log line of the test, without its time."""
    heard = []
    detach = logs.attach(0, lambda line: heard.append(line[20:]))
    yield heard
    detach()


@pytest.fixture
def serve(agent, logs, clock):
    """Makes the factory; several in a test are several daemons."""
    running = []

    def serve(*, auth="", agent=agent, logs=logs, clock=clock):
        factory = RpcFactory(agent, logs, auth=auth, clock=clock)
        factory.startFactory()
        running.append(factory)
        return factory

    yield serve
    for factory in running:
        factory.stopFactory()


@pytest.fixture
def connect(serve, cluster):
    """Connects a client that has shaken hands to the one daemon of the test."""
    factory = serve()
    return lambda: Client(factory, cluster).shake_hands()


@pytest.fixture
def as_root(monkeypatch):
    """The kernel reports root as the user of every client."""
    monkeypatch.setattr("serfd.rpc.connection._socket_of", lambda transport: transport)
    monkeypatch.setattr("serfd.rpc.connection.peer_user", lambda _: 0)


class SentQuery(NamedTuple):
    """A query that the agent has sent."""

    params: QueryParams
    answered: Callable[[QueryAnswer], None]

    def answer(self, sender: str, payload: bytes = b"") -> None:
        """Add an answer that no node of the cluster would give."""
        self.answered(QueryAnswer(sender, payload, is_ack=False))


@pytest.fixture
def sent_queries(agent, monkeypatch):
    """Notes each query on its way to the agent."""
    sent, query = [], agent.query

    def note_and_send(*args, answered, params):
        sent.append(SentQuery(params, answered))
        return query(*args, answered=answered, params=params)

    monkeypatch.setattr(agent, "query", note_and_send)
    return sent

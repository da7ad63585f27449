"""The real agent of a simulated cluster, and members and events to tell it of."""

from random import Random

from serfd.agent.agent import Agent
from serfd.agent.joining import ClusterJoin
from serfd.events import Member, Query, Status, UserEvent
from serfd.features.services.feature import ServicesFeature
from serfd.features.status.doctor.doctor import Doctor
from serfd.features.status.feature import StatusFeature
from serfd.protocol.serf.query_values import QueryParams
from serfd.protocol.wire.serf_messages import encode_tags
from serfd.protocol.wire.swim_messages import Alive, Dead, encode
from serfd.testing import SerfCluster


def agent_of(cluster: SerfCluster) -> Agent:
    """Return the agent of n1, with the doctor that a real daemon gives it."""
    agent, config = cluster._hosts["n1"].daemon.agent, cluster.simulation.config
    join = ClusterJoin(agent, config, agent.reactor, rng=Random(1))
    StatusFeature.of(agent).examine = Doctor(
        agent, ServicesFeature.of(agent).registry, config.gossip, join, Random(1)
    ).examine
    return agent


def address_of(cluster: SerfCluster, name: str) -> str:
    return str(cluster.simulation.processes[name].address)


def stopped_node(cluster: SerfCluster, name: str = "stopped") -> str:
    """Return an address that refuses connections."""
    cluster.simulation.start(name)
    cluster.simulation.kill(name)
    return address_of(cluster, name)


def announce(cluster: SerfCluster, members: list[Member]) -> None:
    """Let n1 hear rumours of members that do not run; it lists them until time passes."""
    simulation = cluster.simulation
    source = simulation.processes["n1"].address
    for each in members:
        tags = encode_tags(each.tags, protocol=5)
        alive = Alive(1, each.name, each.addr, each.port, tags, each.versions)
        simulation.deliver("n1", encode(alive), source)
        if each.status is not Status.ALIVE:
            witness = each.name if each.status is Status.LEFT else "n1"
            simulation.deliver("n1", encode(Dead(1, each.name, witness)), source)


def query_from_n2(cluster: SerfCluster, name: str = "load", payload: bytes = b"", **params):
    """Let n2 send a query, and wait until n1 has it; return the command, which collects answers."""
    known = len(cluster.heard("n1"))
    issued = cluster.simulation.query("n2", name, payload, QueryParams(**params))
    cluster.simulation.run_until(lambda: len(cluster.heard("n1")) > known, 1.0, every=0.01)
    return issued


def member(
    name: str,
    *,
    port: int = 7946,
    status: Status = Status.ALIVE,
    addr: bytes = b"\x7f\0\0\1",
    **tags: str,
) -> Member:
    return Member(name, addr, port, tags, status, versions=bytes([1, 5, 2, 2, 5, 5]))


def query(
    name: str = "load",
    payload: bytes = b"",
    *,
    number: int = 1,
    ltime: int = 1,
    deadline: float = 10.0,
) -> Query:
    return Query(ltime, number, name, payload, source="n2", deadline=deadline)


def user(name: str = "deploy", payload: bytes = b"v1", ltime: int = 9) -> UserEvent:
    return UserEvent(ltime, name, payload, coalesce=False)

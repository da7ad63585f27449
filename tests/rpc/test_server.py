"""The RPC port opens and closes; whatever clients send, each is answered or disconnected."""

import msgpack
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from twisted.internet.task import Clock

from serfd.agent.surveys import ANSWER_TIME
from serfd.rpc.auth_throttle import DELAY_MAX
from serfd.rpc.connection import (
    CLOSE_TIME_MAX,
)
from serfd.rpc.records import (
    QUERY_END_DELAY,
)
from serfd.rpc.server import RpcFactory
from serfd.system.logs.ring import LogRing
from serfd.testing import SerfCluster
from tests.rpc.all_commands import COMMANDS
from tests.rpc.client import Client
from tests.rpc.cluster import agent_of, query, user


def test_all_gone_fires_when_the_last_client_is_gone(serve, clock):
    factory = serve()
    reader, other = Client(factory).shake_hands(), Client(factory).shake_hands()
    factory.stopFactory()
    gone: list[None] = []
    factory.clients.all_gone().addCallback(gone.append)
    reader.hang_up()
    assert gone == []
    clock.advance(CLOSE_TIME_MAX)
    assert other.transport.cut
    assert gone == []
    other.hang_up()
    assert gone == [None]
    factory.startFactory()  # the fixture stops it


def test_all_gone_fires_immediately_without_clients(serve):
    gone: list[None] = []
    serve().clients.all_gone().addCallback(gone.append)
    assert gone == [None]


def test_closing_the_port_disconnects_all_clients(agent, logs, clock):
    factory = RpcFactory(agent, logs, auth="", clock=clock)
    factory.startFactory()
    client = Client(factory).shake_hands()
    client.ask("stream", {})
    factory.stopFactory()
    assert client.hung_up_on
    subscriptions = factory.clients.subscriptions
    assert subscriptions.publish not in agent._listeners


FIELD_NAMES = sorted({name for row in COMMANDS.values() for name, _ in row.fields or ()})


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    requests=st.lists(
        st.tuples(
            st.sampled_from([*COMMANDS, "bogus", ""]),
            st.integers(0, 3),
            st.none()
            | st.dictionaries(
                st.sampled_from(FIELD_NAMES),
                st.sampled_from([0, 1, True, "", "*", "info", "n1", "(", ["n2"], {"a": "b"}]),
            ),
        )
        | st.binary(max_size=3)
    ),
    auth=st.sampled_from(["", "n1"]),
    cut=st.integers(1, 50),
)
def test_whatever_a_client_sends_it_is_answered_or_disconnected(requests, auth, cut):
    with SerfCluster(2) as cluster:
        cluster.answer("", {"n2": b""})
        converse(cluster, requests, auth, cut)


def converse(cluster, requests, auth, cut):
    clock, ring, agent = Clock(), LogRing(), agent_of(cluster)
    factory = RpcFactory(agent, ring, auth=auth, clock=clock)
    factory.startFactory()
    client = Client(factory, cluster).shake_hands()
    data = b""
    for request in requests:
        if isinstance(request, bytes):
            data += request
            continue
        name, seq, body = request
        data += msgpack.packb({"Command": name, "Seq": seq})
        data += b"" if body is None else msgpack.packb(body)
    for start in range(0, len(data), cut):
        client.send(data[start : start + cut])
        agent.publish(user())
        agent.publish(query())
        clock.advance(0)
        while cluster.simulation.unfinished:
            cluster.run(1)
        clock.advance(QUERY_END_DELAY)
    assert all("Error" not in o or "internal" not in o["Error"] for o in client.received())
    was_open = not client.hung_up_on
    if was_open:
        cluster.run(2 * ANSWER_TIME)  # A survey waits for silent members.
        clock.advance(DELAY_MAX)
        client.send(b"\xc0")  # the next request, or the rest of one
    assert client.hung_up_on or client.transport.producerState == "producing"
    factory.stopFactory()
    assert client.hung_up_on
    client.hang_up()
    assert not factory.clients.subscriptions.streams
    assert not ring._listeners

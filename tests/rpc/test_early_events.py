"""Just after the daemon's start, the command `event` waits for a join that is under way."""

import gc

import pytest
from twisted.internet.defer import DebugInfo, Deferred
from twisted.internet.task import deferLater

from serfd.agent.agent import STORE_WAIT_MAX
from serfd.base.errors import JoinFailed
from serfd.events import UserEvent
from serfd.hooks import hookimpl
from serfd.rpc.commands import JOIN_WAIT_MAX, JOIN_WAIT_UNTIL
from serfd.testing import plugin_node
from serfd.testing.virtual_daemon import JoinOnce
from tests.plugin_host.snapshots import snapshots
from tests.rpc.client import Client
from tests.rpc.cluster import stopped_node

__all__ = ["snapshots"]

SENT = [{"Error": "", "Seq": 1}]


@pytest.fixture
def cluster(snapshots, serf_cluster, tmp_path):
    return serf_cluster(2, state_dir=str(tmp_path))


@pytest.fixture
def restart(cluster, serve, monkeypatch):
    """Restarts n1, which misses an event; returns a function that sends one as a new client."""

    def restart(*, peer):
        sim, node = cluster.simulation, cluster._hosts["n1"]
        monkeypatch.setattr(plugin_node, "JoinOnce", lambda agent, seeds: JoinOnce(agent, []))
        cluster.stop("n1")
        sim.user_event("n2", "deploy", b"main", coalesce=False)
        cluster.run(5)
        if peer == "refuses":
            sim.kill("n2")
        elif peer == "is silent":
            sim.pause("n2", 60)
        elif callable(peer):
            peer()
        monkeypatch.setattr(node._wait, "settle", lambda: None)  # it would wait for the join
        node.start(sim.restart("n1", rejoin=False))
        factory = serve(agent=node.daemon.agent)

        def send(*sent):
            client = Client(factory, cluster).shake_hands()
            requests = []
            for payload in sent or [b"main"]:
                body = {"Name": "deploy", "Payload": payload, "Coalesce": False}
                requests += [{"Command": "event", "Seq": 1}, body]
            client.send(*requests)
            return client

        return send

    return restart


def payloads(cluster, name):
    events = cluster.simulation.processes[name].events
    return [each.payload for _, each in events if isinstance(each, UserEvent)]


def test_an_event_is_not_taken_for_an_equal_one_that_its_member_has_missed(cluster, restart):
    with cluster.simulation.slow("n2", 0.2):
        client = restart(peer="answers")()
        cluster.run(1.5)
    assert client.received() == SENT
    cluster.run(3)
    assert payloads(cluster, "n2") == [b"main", b"main"]


def test_events_share_one_wait_and_keep_their_order(cluster, restart):
    send = restart(peer="is silent")
    send(b"a")
    cluster.run(JOIN_WAIT_MAX - 0.1)
    assert send(b"b").received() == []
    cluster.run(0.2)
    assert send(b"c").received() == SENT
    assert payloads(cluster, "n1") == [b"a", b"b", b"c"]


def test_a_client_waits_with_its_event_for_a_slow_seed(cluster, restart):
    client = restart(peer=lambda: cluster.simulation.pause("n2", 1.5))()
    cluster.run(1.4)
    assert (client.received(), payloads(cluster, "n1")) == ([], [])
    cluster.run(10)
    assert (client.received(), payloads(cluster, "n2")) == (SENT, [b"main", b"main"])


def test_a_kill_right_after_the_reply_loses_no_event(cluster, restart):
    handled = []

    class Jobs:
        @hookimpl
        def user_event(self, event):
            handled.append(event.payload)

    cluster.load(Jobs, "jobs")
    client = restart(peer="is silent")(b"new")
    for _ in range(100):
        if client.received():
            break
        cluster.run(JOIN_WAIT_MAX / 50)
    cluster.simulation.kill("n1")
    cluster._hosts["n1"].end()
    cluster.restart("n1")
    cluster.run(10)
    assert handled.count(b"new") == 1


@pytest.mark.slow
@pytest.mark.parametrize("disk_takes", [0.2, 2])
def test_the_reply_waits_briefly_until_the_event_is_stored(cluster, serve, disk_takes, monkeypatch):
    class Jobs:
        @hookimpl
        def user_event(self): ...

    def errors_in(info):
        return [info.failResult] if info.failResult else []

    def run_late(_pool, function, *args):
        return deferLater(agent.reactor, disk_takes, function, *args)

    gc.collect()  # what earlier tests have left
    unhandled = []
    monkeypatch.setattr(DebugInfo, "__del__", lambda info: unhandled.extend(errors_in(info)))
    cluster.load(Jobs, "jobs")
    agent = cluster._hosts["n1"].daemon.agent
    client = Client(serve(agent=agent), cluster).shake_hands()
    with monkeypatch.context() as patch:
        patch.setattr(agent.threads, "run", run_late)
        client.send({"Command": "event", "Seq": 1}, {"Name": "deploy", "Payload": b""})
    cluster.simulation.pass_time(min(disk_takes, STORE_WAIT_MAX) - 0.05)
    assert client.received() == []
    cluster.simulation.pass_time(0.1)
    assert client.received() == SENT
    cluster.run(disk_takes)
    gc.collect()
    assert unhandled == []


def test_events_behind_a_waiting_one_are_sent_although_their_client_has_gone(cluster, restart):
    client = restart(peer="is silent")(b"a", b"b", b"c")
    if client.transport.producerState == "producing":  # a socket shows its end only when it is read
        client.hang_up()
    cluster.run(JOIN_WAIT_MAX + 0.2)
    assert payloads(cluster, "n1") == [b"a", b"b", b"c"]
    assert client.transport.producerState == "producing"


def test_the_wait_ends_when_the_snapshots_members_have_refused(cluster, restart):
    client = restart(peer="refuses")()
    assert client.received() == []
    cluster.run(0.2)
    assert client.received() == SENT


def test_no_event_waits_while_mdns_has_found_nobody(serf_cluster, serve):
    cluster = serf_cluster(1, discover="site")
    agent = cluster._hosts["n1"].daemon.agent
    assert agent.awaits_others
    client = Client(serve(agent=agent), cluster).shake_hands()
    client.send({"Command": "event", "Seq": 1}, {"Name": "deploy", "Payload": b""})
    cluster.run(0.01)
    assert client.received() == SENT


def test_no_event_waits_later_in_the_daemons_life(cluster, restart):
    send = restart(peer="is silent")
    cluster.run(JOIN_WAIT_UNTIL + 0.1)
    assert send().received() == SENT


@pytest.mark.parametrize("ending", ["failed join", "leave", "stop"])
def test_the_wait_ends_when_no_join_can_be_expected(cluster, restart, ending):
    client, daemon = restart(peer="is silent")(), cluster._hosts["n1"].daemon
    assert client.received() == []
    if ending == "failed join":
        daemon.agent.join([stopped_node(cluster)]).addErrback(lambda why: why.trap(JoinFailed))
    elif ending == "leave":
        daemon.leave()
    else:
        Deferred.fromCoroutine(daemon.stop())
    cluster.run(0.2)
    assert (client.received(), payloads(cluster, "n1")) == (SENT, [b"main"])

"""An agent under attack keeps running, answers, keeps its members, and logs who attacked it."""

import os
import random
import re
import signal
import socket
import threading

import pytest

from scripts.agent_process import command_of
from serfd.protocol.gossip.member_table import MEMBERS_MAX
from serfd.protocol.wire.swim_messages import NodeState, encode_push_pull
from tests.end_to_end import attacks
from tests.end_to_end.attacks import (
    HOST,
    ON_PACKETS,
    ON_STREAMS,
    TRICKLES,
    connection,
    packets,
    stream,
)
from tests.end_to_end.processes import (
    LIMIT,
    LOCAL,
    AgentProcess,
    Agents,
    Kind,
    Records,
    all_see_exactly,
    until,
    until_is,
)

pytestmark = [pytest.mark.daemon, pytest.mark.long]

GROWTH_MAX = 100 << 20
"""Bytes of memory that an attack may cost: twice what the largest legal message needs."""
KEY = "MDEyMzQ1Njc4OWFiY2RlZg=="


def start_in_own_session(agents: Agents, kind: Kind, name: str, *options: str) -> AgentProcess:
    """Start an agent with a session of its own, as systemd would. It ends with this process.

    Linux may share the CPU equally among sessions (autogroups). All tests run in one session, while
    each service in the containers of the systemd tests has its own. In the tests' session, a
    flooded member would starve, and refute a suspicion too late.
    """
    command = ["setpriv", "--pdeathsig=KILL", "setsid", *command_of(kind)]
    agent = agents.prepare(kind, name, *options, command=command)
    agents.launch(agent)
    return agent


class Target:
    """A member under attack, and another member that would notice its failure."""

    def __init__(self, agents: Agents, beside: Kind, *options: str) -> None:
        self.agent = start_in_own_session(agents, "serfd", "target", LOCAL, *options)
        self.beside = start_in_own_session(agents, beside, "beside", LOCAL, *options)
        self.beside.join(self.agent)
        self.members = {"target": "alive", "beside": "alive"}
        all_see_exactly([self.agent, self.beside], self.members)
        self._failures = [Records(agent, "member-failed") for agent in (self.agent, self.beside)]
        self._rss = self.agent.rss()

    @property
    def port(self) -> int:
        return self.agent.port

    @property
    def dropped(self) -> int:
        return int(self.agent.stats()["serf"]["dropped_input"])

    def names(self, ports: set[int]) -> bool:
        """Whether the log reports dropped input from one of these ports."""
        found = re.findall(rf"\[WARN\] memberlist: Dropped an? \w+ from {HOST}:(\d+): ", self.log)
        return not ports.isdisjoint(map(int, found))

    @property
    def log(self) -> str:
        return self.agent.log()

    def check_unharmed(self) -> None:
        """Check that members, errors and memory have not changed."""
        all_see_exactly([self.agent, self.beside], self.members)
        stats = self.agent.stats()["serf"]
        assert stats["internal_errors"] == "0"
        assert "Traceback" not in self.log
        assert self.agent.rss() - self._rss < GROWTH_MAX
        assert [records.received for records in self._failures] == [[], []]


@pytest.fixture(scope="module", params=["serfd", pytest.param("serf", marks=pytest.mark.interop)])
def target(request, tmp_path_factory):
    """One target for all attacks, so that later tests notice lasting damage."""
    agents = Agents(tmp_path_factory.mktemp("hostile"))
    try:
        yield Target(agents, request.param)
    finally:
        agents.end()


@pytest.fixture(scope="module")
def sealed_target(tmp_path_factory):
    agents = Agents(tmp_path_factory.mktemp("hostile-sealed"))
    try:
        yield Target(agents, "serfd", f"-encrypt={KEY}")
    finally:
        agents.end()


def check_dropped(target: Target, attack: attacks.Attack) -> None:
    """Attack once, and check that the input is counted as dropped and has no other effect."""
    before = target.dropped
    attack(target.port)
    until("the dropped input is counted", lambda: target.dropped > before)
    target.check_unharmed()


@pytest.mark.parametrize(
    "attack",
    [lambda port: packets(port, attacks.ALIVE[:-1]), lambda port: stream(port, b"\xff")],
    ids=["packet", "stream"],
)
def test_the_log_names_the_sender_of_dropped_input(target, attack):
    ports = set[int]()

    def named() -> bool:
        # At most one line a second is logged, so repeat the attack.
        ports.add(attack(target.port))
        return bool(target.names(ports))

    until("the log names the attacker", named)


@pytest.mark.parametrize("name", ON_PACKETS)
def test_invalid_packets_are_dropped(target, name):
    check_dropped(target, lambda port: packets(port, *ON_PACKETS[name]))


@pytest.mark.parametrize("name", ON_STREAMS)
def test_invalid_streams_are_closed(target, name):
    check_dropped(target, lambda port: stream(port, ON_STREAMS[name]))


@pytest.mark.parametrize("name", ON_PACKETS)
def test_invalid_packets_are_dropped_by_an_encrypted_cluster(sealed_target, name):
    check_dropped(sealed_target, lambda port: packets(port, *ON_PACKETS[name]))


@pytest.mark.parametrize("name", ON_STREAMS)
def test_invalid_streams_are_closed_by_an_encrypted_cluster(sealed_target, name):
    check_dropped(sealed_target, lambda port: stream(port, ON_STREAMS[name]))


@pytest.mark.parametrize(
    "plain", [attacks.ALIVE, attacks.compound(attacks.ALIVE, attacks.ALIVE)], ids=["one", "two"]
)
def test_a_plain_message_is_dropped_by_an_encrypted_cluster(sealed_target, plain):
    check_dropped(sealed_target, lambda port: packets(port, plain))


@pytest.mark.parametrize("name", TRICKLES)
def test_an_incomplete_stream_is_closed_after_a_timeout(target, name):
    with connection(target.port) as tcp:
        tcp.sendall(TRICKLES[name])
        assert tcp.recv(1) == b""
    target.check_unharmed()


def test_two_hundred_idle_connections_are_closed(target):
    held = [socket.create_connection((HOST, target.port), timeout=LIMIT) for _ in range(200)]
    try:
        assert target.agent.stats()
        for tcp in held:
            assert tcp.recv(1) == b""
    finally:
        for tcp in held:
            tcp.close()
    until("a join works again", lambda: target.beside.join(target.agent))
    target.check_unharmed()


def test_connections_that_are_reset_immediately_use_no_resources(target):
    for _ in range(300):
        with socket.create_connection((HOST, target.port)) as tcp:
            # Close with a reset instead of a FIN.
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
            tcp.send(b"\x06")
    until("a join works again", lambda: target.beside.join(target.agent))
    target.check_unharmed()


def open_files(agent: AgentProcess) -> int:
    return len(os.listdir(f"/proc/{agent.pid}/fd"))


# RPC


RPC_GARBAGE = {
    "random": random.Random(3).randbytes(50_000),
    "nil": b"\xc0",
    "numbers": bytes(range(100)),
    "a string of 4 GiB": b"\xdb\xff\xff\xff\xff" + b"x" * 3_000_000,
    "bytes of 4 GiB": b"\xc6\xff\xff\xff\xff" + b"x" * 3_000_000,
    "a list of 4 billion": b"\xdd\xff\xff\xff\xff" + b"\x01" * 3_000_000,
    "a map of 4 billion": b"\xdf\xff\xff\xff\xff" + b"\x01" * 3_000_000,
    "lists in lists": b"\x91" * 200_000,
    "http": b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
}


@pytest.mark.parametrize("name", RPC_GARBAGE)
def test_an_invalid_rpc_request_closes_the_connection(target, name):
    port = int(target.agent.rpc_addr.rpartition(":")[2])
    with connection(port) as tcp:
        own = tcp.getsockname()[1]
        tcp.sendall(RPC_GARBAGE[name])
        while tcp.recv(1 << 16):
            pass
    until("the log names the client", lambda: f"request of {HOST}:{own}: " in target.log)
    target.check_unharmed()


def test_silent_rpc_clients_do_not_block_others(target):
    port = int(target.agent.rpc_addr.rpartition(":")[2])
    before = open_files(target.agent)
    held = [socket.create_connection((HOST, port), timeout=LIMIT) for _ in range(300)]
    try:
        with pytest.raises(ConnectionResetError):
            held[0].recv(1)
        assert f"{HOST}:{held[0].getsockname()[1]}: {HOST}:" in target.log
        assert " needs its slot\n" in target.log
        target.check_unharmed()
    finally:
        for tcp in held:
            tcp.close()
    until("all connections are closed", lambda: open_files(target.agent) <= before + 2)
    target.check_unharmed()


def test_requests_are_answered_after_the_client_has_closed_its_side(target):
    from msgpack import Unpacker, packb

    port = int(target.agent.rpc_addr.rpartition(":")[2])
    with socket.create_connection((HOST, port), timeout=LIMIT) as tcp:
        tcp.sendall(packb({"Command": "handshake", "Seq": 0}) + packb({"Version": 1}))
        # This command takes a while.
        tcp.sendall(packb({"Command": "force-leave", "Seq": 1}) + packb({"Node": "nobody"}))
        tcp.sendall(packb({"Command": "stats", "Seq": 2}))
        tcp.shutdown(socket.SHUT_WR)
        answers = Unpacker()
        while data := tcp.recv(1 << 16):
            answers.feed(data)
    assert [answer["Seq"] for answer in answers if "Seq" in answer] == [0, 1, 2]


def test_a_client_that_never_reads_its_answers_does_not_delay_others(target):
    from msgpack import packb

    port = int(target.agent.rpc_addr.rpartition(":")[2])
    hello = packb({"Command": "handshake", "Seq": 0}) + packb({"Version": 1})
    ask = packb({"Command": "members", "Seq": 1}) * 1000
    with socket.create_connection((HOST, port), timeout=1.0) as tcp:
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        tcp.sendall(hello)
        # The agent stops reading when its answers are not read.
        with pytest.raises(TimeoutError):
            tcp.sendall(ask * 10_000)
        target.check_unharmed()


def test_a_monitor_that_never_reads_misses_lines_and_does_not_delay_others(target):
    from msgpack import packb

    port = int(target.agent.rpc_addr.rpartition(":")[2])
    with socket.create_connection((HOST, port), timeout=LIMIT) as tcp:
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        tcp.sendall(packb({"Command": "handshake", "Seq": 0}) + packb({"Version": 1}))
        tcp.sendall(packb({"Command": "monitor", "Seq": 1}) + packb({"LogLevel": "TRACE"}))

        def lines_are_dropped() -> bool:
            # Each packet causes a log line at DEBUG.
            packets(target.port, *[attacks.NOT_FOR_US] * 500)
            return f"to client: {HOST}:{tcp.getsockname()[1]}: it does not read" in target.log

        until("lines are dropped", lines_are_dropped)
        target.check_unharmed()


def test_a_mixed_flood_does_not_stop_the_cluster(target):
    """Tags still reach the other member during all attacks."""
    stop = threading.Event()
    before = target.dropped

    def flood(number: int) -> None:
        rng = random.Random(number)
        while not stop.is_set():
            if rng.random() < 0.5:
                packets(target.port, *rng.choice(list(ON_PACKETS.values()))[:50])
            else:
                stream(target.port, rng.choice(list(ON_STREAMS.values())))

    threads = [threading.Thread(target=flood, args=(number,)) for number in range(3)]
    for thread in threads:
        thread.start()

    def tags() -> dict[str, str]:
        seen: dict[str, str] = target.beside.members()["target"].tags
        return seen

    try:
        for step in range(100):
            with target.agent.client() as client:
                client.tags({"step": str(step)})
            until_is(
                "the tags as the other member sees them",
                tags,
                {"step": str(step)},
            )
            if step > 5 and target.dropped > before + 2000:
                break
        else:
            pytest.fail("the flood was not a flood")
    finally:
        stop.set()
        for thread in threads:
            thread.join(LIMIT)
    target.check_unharmed()


def test_the_number_of_forged_members_is_limited(agents):
    # Reading this state takes a second of CPU time, for which a busy machine can need more than the
    # default of `tcp_timeout`. The agent would then hang up, and merge nothing.
    alone = agents.start("serfd", "alone", config={"gossip": {"tcp_timeout": f"{LIMIT:g}s"}})
    # These members never answer: port 9 of their addresses is closed.
    forged = (
        NodeState(f"n{n}", b"\x7f" + n.to_bytes(3, "big"), 9, b"", 1, 0, b"\1\5\2\2\5\5")
        for n in range(MEMBERS_MAX + 10_000)
    )
    before = alone.rss()
    with connection(alone.port, patience=LIMIT) as tcp:
        tcp.sendall(encode_push_pull(forged, b"", join=True))
        assert tcp.recv(1), "the agent has hung up before it had read the state"

    def members():
        return int(alone.stats()["serf"]["members"])

    # The merge takes many times as long, so only a pause in it counts as a failure.
    while (merged := members()) < MEMBERS_MAX:
        until(f"there are more than {merged} members", lambda: members() > merged)
    assert members() == MEMBERS_MAX
    assert alone.rss() - before < GROWTH_MAX
    assert alone.stats()["serf"]["internal_errors"] == "0"
    alone.signal(signal.SIGTERM)
    assert alone.exit_code() == 1

"""With `linger`, an address moves only when its TCP connections have ended."""

import signal
import socket
import time
from contextlib import closing
from ipaddress import ip_address

import pytest

from plugins.vip.conntrack import forwarded
from serfd import __version__
from tests.end_to_end.hosts import Host, Watch, switch
from tests.end_to_end.processes import LIMIT, until
from tests.end_to_end.vip_nodes import ADDRESS, ADDRESS_6, Node, holders, launch, nodes, start
from tests.releases.sources import LAST, last_release_in

pytestmark = [pytest.mark.daemon, pytest.mark.long, pytest.mark.interop("nft", "ss")]
__all__ = ["nodes", "switch"]


def listener():
    server = socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True)
    server.settimeout(LIMIT)
    return server


def connect(address):
    return socket.create_connection((address, 80), timeout=LIMIT)


@pytest.mark.parametrize(("address", "is_closed"), [(ADDRESS, True), (ADDRESS_6, False)])
def test_old_connections_end_first_and_new_ones_reach_the_next_owner(
    nodes, tmp_path, address, is_closed
):
    first, second, client = nodes
    asked = tmp_path / "asked"
    start(
        [first, second], address, lifetime="20s", linger="9s" if is_closed else "2s",
        close_connections=["touch", str(asked)],
    )  # fmt: skip
    with (
        first.host.call(listener) as old_server,
        second.host.call(listener) as new_server,
        client.host.call(connect, address) as old,
        old_server.accept()[0] as served,
        client.host.call(socket.socket, old.family) as new,
    ):
        first.agent.signal(signal.SIGUSR2)
        until("the server is asked to close its connections", asked.exists)
        new.setblocking(False)
        new.connect_ex((address, 80))
        if is_closed:
            served.sendall(b"answer")
            served.close()
            assert old.makefile("rb").read() == b"answer"
        else:
            with pytest.raises(ConnectionResetError):
                old.recv(1)
        new_server.accept()[0].close()
    until("the rule is gone", lambda: not first.host.run("nft", "list", "tables"))


def test_lost_runs_when_the_last_connection_has_ended(nodes, tmp_path):
    first, second, client = nodes
    asked, lost = tmp_path / "asked", tmp_path / "lost"
    start(
        [first, second], lifetime="20s", linger="9s", close_connections=["touch", str(asked)],
        lost=f"test ! -e {asked} || touch {lost}",
    )  # fmt: skip
    with (
        first.host.call(listener) as server,
        client.host.call(connect, ADDRESS),
        server.accept()[0],
    ):
        first.agent.signal(signal.SIGUSR2)
        until("the server is asked to close its connections", asked.exists)
    until("`lost` has run", lost.exists)


def test_without_linger_needs_lease_an_address_lingers_although_its_lease_has_expired(
    nodes, tmp_path
):
    first, *voters = nodes
    asked = tmp_path / "asked"
    start(
        nodes, quorum="majority of 3", lease="2s", lifetime="60s", linger="30s",
        linger_needs_lease=False,
        close_connections=["touch", str(asked)],
    )  # fmt: skip
    with (
        first.host.call(listener) as server,
        voters[0].host.call(connect, ADDRESS) as old,
        server.accept()[0] as served,
    ):
        for voter in voters:
            voter.agent.kill()
        until("the server is asked to close its connections", asked.exists)
        served.sendall(b"answer")
        assert (old.recv(6), holders(nodes)) == (b"answer", ["lb1"])
    until("the address is gone", lambda: not first.has())


@pytest.mark.parametrize(("is_moving", "voters"), [(False, ""), (True, ""), (True, LAST)])
def test_by_default_an_address_lingers_while_its_lease_is_renewed_and_no_longer(
    nodes, switch, tmp_path, is_moving, voters
):
    if voters:
        code = str(last_release_in(tmp_path / voters))
        nodes[1:] = [Node(nodes[at].host, at + 1, tmp_path, PYTHONPATH=code) for at in (1, 2)]
    first, _, client = nodes
    asked = tmp_path / "asked"
    settings = {
        "fail_after": "3s", "quorum": "majority of 3", "lifetime": "30s", "linger": "15s",
        "close_connections": ["touch", str(asked)], "prefer": ["lb1"],
    }  # fmt: skip
    first.configure(**settings, linger_needs_lease=True)
    for node in nodes[1:]:
        node.configure(**settings)
    launch(nodes)
    with client.agent.client() as rpc:
        assert rpc.stats()["agent"]["version"] == (voters or __version__)
    until("the lifetime is short", lambda: "valid_lft 3sec" in first.host.ip("addr show eth0"))
    with (
        first.host.call(listener) as server,
        client.host.call(connect, ADDRESS) as old,
        server.accept()[0] as served,
        Watch(switch.hosts, ADDRESS) as watch,
    ):
        if is_moving:
            first.agent.signal(signal.SIGUSR2)
            until("the server is asked to close its connections", asked.exists)
            time.sleep(5)  # nothing may happen, for longer than the lease and the lifetime
            served.sendall(b"answer")
            assert (old.recv(6), holders(nodes)) == (b"answer", ["lb1"])
        switch.part(1)
        until("another has the address", lambda: holders(nodes) in (["lb2"], ["lb3"]))
    assert watch.most == 1
    assert "resetting the connections" not in first.agent.log()


@pytest.fixture
def container(nodes):
    """A network behind the first host, which publishes its port 80 as the engines do."""
    host = nodes[0].host
    with closing(Host()) as inner:
        host.ip(f"link add inner up type veth peer name eth0 netns {inner.pid}")
        inner.ip("link set eth0 up")
        for outer, own, size in (("172.17.0.1", "172.17.0.2", 24), ("fd17::1", "fd17::2", 64)):
            family, flags = ("ip6", "nodad") if ":" in own else ("ip", "")
            host.ip(f"addr add {outer}/{size} dev inner {flags}")
            inner.ip(f"addr add {own}/{size} dev eth0 {flags}")
            inner.ip(f"route add default via {outer}")
            rule = "type nat hook prerouting priority -100; "
            rule += f"fib daddr type local tcp dport 80 dnat to {own};"
            host.run("nft", f"table {family} published {{ chain in {{ {rule} }}; }}")
        settings = "/proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding"
        host.run("sh", "-c", f"echo 1 | tee {settings}")
        yield inner


@pytest.mark.parametrize(("address", "is_closed"), [(ADDRESS_6, True), (ADDRESS, False)])
def test_connections_to_a_published_port_count_too(nodes, container, tmp_path, address, is_closed):
    first, second, client = nodes
    asked = tmp_path / "asked"
    start(
        [first, second], address, lifetime="20s", linger="9s" if is_closed else "2s",
        close_connections=["touch", str(asked)],
    )  # fmt: skip
    with (
        container.call(listener) as old_server,
        second.host.call(listener) as new_server,
        client.host.call(connect, address) as old,
        old_server.accept()[0] as served,
        client.host.call(socket.socket, old.family) as new,
    ):
        first.agent.signal(signal.SIGUSR2)
        until("the server is asked to close its connections", asked.exists)
        new.setblocking(False)
        new.connect_ex((address, 80))
        if is_closed:
            served.sendall(b"answer")
            served.close()
            assert old.makefile("rb").read() == b"answer"
        new_server.accept()[0].close()
        assert ("resetting the connections" in first.agent.log()) != is_closed
        until("none is tracked", lambda: not first.host.call(forwarded, ip_address(address)))

"""Where agents listen and which address they advertise, as Serf does, in a private network."""

import os
import socket
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import pytest

from tests.end_to_end.processes import LIMIT, Kind, all_see_exactly
from tests.own_network import INTERFACE, ip, own_network

pytestmark = pytest.mark.interop

__all__ = ["own_network"]

RPC = "127.0.0.1:7373"
KINDS = pytest.mark.parametrize("kind", ["serf", "serfd"])
# Where all tests must run, the tests of service names run too, and fail without /etc/services.
by_name = partial(
    pytest.param,
    marks=pytest.mark.skipif(
        not Path("/etc/services").exists() and os.environ.get("SERFD_INTEROP") != "required",
        reason="no /etc/services: apt-get install netbase",
    ),
)


@pytest.fixture
def launched(own_network, agents):
    """Starts an agent on a host with the given addresses and loopback's.

    `rpc` is where the agent answers RPC, if the options move it.
    """
    ip(f"addr flush dev {INTERFACE}")

    def launch(kind: Kind, addresses: Sequence[str], *options: str, rpc: str = RPC):
        for address in addresses:
            ip(f"addr add {address} dev {INTERFACE} {'nodad' if ':' in address else ''}")
        agent = agents.prepare(kind, "agent", *options)
        agent.launch("0.0.0.0", RPC)
        agent.rpc_addr = rpc
        agent.wait_until_ready()
        return agent

    return launch


@KINDS
@pytest.mark.parametrize(
    ("addresses", "options", "advertised"),
    [
        (["fd00::7/64"], [], "[fd00::7]:7946"),
        (["fd00::7/64", "10.5.0.1/16"], [], "10.5.0.1:7946"),
        (["10.6.0.1/24", "10.5.0.1/16"], [], "10.5.0.1:7946"),
        (["10.6.0.1/24", "10.5.0.1/16"], [f"-iface={INTERFACE}"], "10.6.0.1:7946"),
        (["10.6.0.1/24", "10.5.0.1/16"], [f"-iface={INTERFACE}", "-bind=10.5.0.1"],
         "10.5.0.1:7946"),
        (["100::5/64"], [], "[100::5]:7946"),
        by_name([], ["-bind=127.0.0.1:http-alt"], "127.0.0.1:8080"),
        by_name([], ["-bind=127.0.0.1:7000", "-advertise=127.0.0.1:HTTPS"], "127.0.0.1:443"),
    ],
)  # fmt: skip
def test_both_kinds_advertise_the_same_address(launched, kind, addresses, options, advertised):
    agent = launched(kind, addresses, *options)
    assert agent.members()["agent"].address == advertised


def reached(port: int) -> set[str]:
    """Return the addresses of this host that accept connections to the port."""
    found = set()
    for host in ("127.0.0.1", "::1", "10.5.0.1", "fd00::7"):
        try:
            socket.create_connection((host, port), timeout=10).close()
        except ConnectionRefusedError:
            continue
        found.add(host)
    return found


@KINDS
@pytest.mark.parametrize(
    ("options", "rpc", "port"),
    [
        ([], RPC, 7946),
        (["-bind=:7000"], RPC, 7000),
        (["-rpc-addr=:7374"], "127.0.0.1:7374", 7374),
        (["-rpc-addr=0.0.0.0:7374"], "127.0.0.1:7374", 7374),
        by_name(["-rpc-addr=0.0.0.0:http-alt"], "127.0.0.1:8080", 8080),
    ],
)
def test_both_kinds_listen_on_all_addresses_unless_configured_otherwise(
    launched, kind, options, rpc, port
):
    launched(kind, ["10.5.0.1/16", "fd00::7/64"], *options, rpc=rpc)
    assert reached(port) == {"127.0.0.1", "::1", "10.5.0.1", "fd00::7"}


def test_both_kinds_join_each_other_in_a_network_with_only_ipv6(launched, agents):
    first = launched("serf", ["fd00::7/64"])
    second = agents.prepare("serfd", "second")
    second.launch("0.0.0.0:7000", "127.0.0.1:7374")
    second.wait_until_ready()
    with second.client() as client:
        assert client.join(["[fd00::7]:7946"]) == 1
    all_see_exactly([first, second], {"agent": "alive", "second": "alive"})
    for agent in (first, second):
        with agent.client() as client:
            # The query and the acks are packets.
            answers = client.query("load", want_ack=True, timeout=LIMIT)
            acks = {next(answers)["From"] for _ in range(2)}
        assert acks == {"agent", "second"}

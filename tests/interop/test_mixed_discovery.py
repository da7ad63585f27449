"""Serf and serfd find each other by mDNS, in a private network."""

import re
import socket
import subprocess
from functools import partial
from itertools import permutations

import pytest

from tests.end_to_end.processes import (
    SERFD,
    AgentProcess,
    Agents,
    Kind,
    all_see_exactly,
    run,
    until_is,
)
from tests.own_network import HOST, INTERFACE, own_network

pytestmark = pytest.mark.interop

__all__ = ["own_network"]


@pytest.fixture
def discovering(own_network, agents):
    """Starts an agent that discovers others and is given no addresses."""
    return lambda kind, name, *options: _start(agents, kind, name, "-discover=clu", *options)


def _start(agents: Agents, kind: Kind, name: str, *options: str) -> AgentProcess:
    return agents.start(kind, name, *options, host=HOST)


def joined(agent: AgentProcess) -> int:
    """Return how many hosts the agent has logged as joined by mDNS."""
    return sum(map(int, re.findall(r"\[INFO\] agent\.mdns: Joined (\d+) hosts", agent.log())))


@pytest.mark.parametrize("kinds", sorted(set(permutations(["serf", "serfd", "serfd"]))))
def test_an_agent_that_starts_later_finds_those_that_already_run(discovering, kinds):
    first, *others = kinds
    all_agents = [discovering(first, "first")]
    for number, kind in enumerate(others):
        newest = discovering(kind, f"{kind}-{number}")
        all_agents.append(newest)
        all_see_exactly(all_agents, {agent.name: "alive" for agent in all_agents})
        # The older agents ask again only after a minute. Serf also joins itself.
        found = len(all_agents) - (kind == "serfd")
        until_is(f"hosts that {newest.name} has joined", partial(joined, newest), found)


@pytest.mark.parametrize(
    "options",
    [
        ("-mdns-disable-ipv6",),
        ("-mdns-disable-ipv4",),
        (f"-mdns-iface={INTERFACE}",),
        (f"-mdns-iface={INTERFACE}", "-mdns-disable-ipv4"),
        (f"-iface={INTERFACE}", "-bind=0.0.0.0:0"),
    ],
    ids=" ".join,
)
def test_agents_find_each_other_by_either_protocol_and_on_one_interface(discovering, options):
    pair = [discovering("serf", "real"), discovering("serfd", "ours", *options)]
    all_see_exactly(pair, {"real": "alive", "ours": "alive"})
    pair.append(discovering("serf", "real-2"))
    all_see_exactly(pair, dict.fromkeys(("real", "ours", "real-2"), "alive"))


def memberships() -> set[tuple[str, str]]:
    """Return the mDNS groups joined on this host, each with its protocol and interface."""
    shown = subprocess.run(["ip", "maddr"], capture_output=True, text=True, check=True).stdout
    found: set[tuple[str, str]] = set()
    interface = ""
    for words in map(str.split, shown.splitlines()):
        if words[0].endswith(":"):
            interface = words[1]
        elif words[1] in ("224.0.0.251", "ff02::fb"):
            found.add((words[0], interface))
    return found


@pytest.mark.parametrize(
    ("options", "used"),
    [
        ((), {("inet", INTERFACE), ("inet6", INTERFACE)}),
        (("-mdns-disable-ipv4",), {("inet6", INTERFACE)}),
        (("-mdns-disable-ipv6",), {("inet", INTERFACE)}),
        (("-mdns-iface=lo",), {("inet", "lo"), ("inet6", "lo")}),
        (("-iface=lo", "-bind=0.0.0.0:0"), {("inet", "lo"), ("inet6", "lo")}),
        (("-iface=lo", "-bind=0.0.0.0:0", f"-mdns-iface={INTERFACE}", "-mdns-disable-ipv6"),
         {("inet", INTERFACE)}),
    ],
)  # fmt: skip
def test_serfd_listens_on_the_configured_interface_and_protocol(discovering, options, used):
    discovering("serfd", "one", *options)
    assert memberships() == used


def test_agents_with_another_cluster_name_are_not_joined(own_network, agents):
    one = _start(agents, "serfd", "one", "-discover=clu")
    other = _start(agents, "serfd", "other", "-discover=clu-2")
    third = _start(agents, "serfd", "third", "-discover=clu")
    all_see_exactly([one, third], {"one": "alive", "third": "alive"})
    all_see_exactly([other], {"other": "alive"})
    assert "mDNS cluster: 'clu-2'" in other.log()


def test_an_mdns_port_that_another_program_does_not_share_is_a_fatal_error(own_network):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as exclusive:
        exclusive.bind(("", 5353))
        done = run(SERFD, "-discover=clu", f"-bind={HOST}:0", "-rpc-addr=127.0.0.1:0")
    assert done.returncode == 2
    assert "serfd: cannot listen on 224.0.0.251 port 5353 (UDP, discover): another" in done.stderr

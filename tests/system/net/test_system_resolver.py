"""Lookups while the name servers are silent."""

import socket
import threading
from collections import Counter

import pytest
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import CancelledError

from serfd.system.net.system_resolver import LOOKUPS_MAX
from serfd.system.net.threads import FILES, POOL_SIZE, ThreadPools, pool_of


class NameServers:
    """`local` is known at once; other names hang until the servers are back."""

    def __init__(self):
        self.are_back = threading.Event()
        self.asked = []

    def getaddrinfo(self, host, port, family, kind):
        self.asked.append(host)
        if host.endswith(".test"):
            self.are_back.wait()
        found = [
            (socket.AF_INET, kind, 0, "", ("127.0.0.1", port)),
            (socket.AF_INET6, kind, 0, "", ("::1", port, 0, 0)),
        ]
        return [each for each in found if family in (socket.AF_UNSPEC, each[0])]


@pytest.fixture
def servers(monkeypatch):
    servers = NameServers()
    monkeypatch.setattr(socket, "getaddrinfo", servers.getaddrinfo)
    yield servers
    servers.are_back.set()
    for thread in threading.enumerate():
        if thread.name.startswith("lookup of"):
            thread.join()


def outcomes(deferreds):
    found = []
    for each in deferreds:
        each.addBoth(found.append)
    return found


def test_lookups_that_hang_delay_neither_other_names_nor_files(reactor, run_until, servers):
    hanging = outcomes(reactor.nameResolver.look_up(f"{n}.test") for n in range(POOL_SIZE + 1))
    others = outcomes([reactor.nameResolver.look_up("local"), ThreadPools(reactor).run(FILES, int)])
    run_until(lambda: len(others) == 2)
    assert hanging == []
    servers.are_back.set()
    run_until(lambda: len(hanging) == POOL_SIZE + 1)


def test_a_full_pool_delays_neither_other_pools_nor_lookups(reactor, run_until, servers):
    pools = ThreadPools(reactor)
    hanging = outcomes(pools.run(pool_of("a"), servers.are_back.wait) for _ in range(POOL_SIZE + 1))
    others = outcomes(
        [pools.run(pool_of("b"), int), pools.run(FILES, int), reactor.nameResolver.look_up("local")]
    )
    run_until(lambda: len(others) == 3)
    assert hanging == []
    servers.are_back.set()
    run_until(lambda: len(hanging) == POOL_SIZE + 1)


def test_those_who_ask_for_one_name_share_a_lookup_and_may_give_up(reactor, run_until, servers):
    impatient, *patient = (reactor.nameResolver.look_up("db.test") for _ in range(3))
    found = outcomes([impatient, *patient])
    impatient.cancel()
    assert found.pop().type is CancelledError
    servers.are_back.set()
    run_until(lambda: len(found) == 2)
    assert servers.asked == ["db.test"]
    again = outcomes([reactor.nameResolver.look_up("db.test")])
    run_until(lambda: again)
    assert servers.asked == ["db.test"] * 2


def test_beyond_the_limit_names_wait_but_addresses_do_not(reactor, run_until, servers):
    found = outcomes(reactor.nameResolver.look_up(f"{n}.test") for n in range(LOOKUPS_MAX + 1))
    threads = Counter(each.name.startswith("lookup of") for each in threading.enumerate())
    assert threads[True] == LOOKUPS_MAX
    assert outcomes([reactor.nameResolver.look_up("127.0.0.1")])
    servers.are_back.set()
    run_until(lambda: len(found) == LOOKUPS_MAX + 1)


class Receiver(list):
    def resolutionBegan(self, resolution):
        self.append(resolution.name)

    def addressResolved(self, address):
        self.append(address)

    def resolutionComplete(self):
        self.append("complete")


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ((), [IPv4Address("TCP", "127.0.0.1", 0), IPv6Address("TCP", "::1", 0)]),
        ((53, [IPv6Address], "UDP"), [IPv6Address("UDP", "::1", 53)]),
    ],
)
def test_twisteds_endpoints_can_use_the_resolver(reactor, run_until, servers, arguments, expected):
    reactor.nameResolver.resolveHostName(receiver := Receiver(), "local", *arguments)
    run_until(lambda: "complete" in receiver)
    assert receiver == ["local", *expected, "complete"]

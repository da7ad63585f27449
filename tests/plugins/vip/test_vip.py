"""The parts of the plugin `vip`; tests/end_to_end/test_vip.py runs it in daemons."""

import re
from functools import partial
from ipaddress import ip_interface
from pathlib import Path

import pytest

from plugins.vip import kernel
from plugins.vip.neighbours import Link
from serfd.hooks import ConfigError
from serfd.system.net.interfaces import addresses_of
from tests.end_to_end.hosts import INTERFACE, switch
from tests.end_to_end.processes import until

__all__ = ["switch"]

_ADDRESSES = pytest.mark.parametrize("text", ["10.9.0.100/24", "fd09::100/64"])


def holder(address):
    with Link(address, INTERFACE) as link:
        return link.holder()


def announce(address):
    with Link(address, INTERFACE) as link:
        link.announce()


@pytest.mark.slow
@_ADDRESSES
def test_a_neighbour_that_has_an_address_is_found(switch, text):
    address = ip_interface(text)
    first, second, _ = switch.hosts
    assert second.call(holder, address) == ""
    first.call(kernel.add, address, INTERFACE, 60)
    link = second.call(holder, address)
    assert f"link/ether {link} " in first.ip("link show eth0")
    assert first.call(holder, address) == ""


@pytest.mark.slow
@_ADDRESSES
def test_an_address_has_a_lifetime_that_can_be_renewed(switch, text):
    address = ip_interface(text)
    host = switch.hosts[0]
    for lifetime in (60, 600):
        host.call(kernel.add, address, INTERFACE, lifetime)
        assert host.call(kernel.find, address) == (INTERFACE, False)
    left = re.search(r"valid_lft (\d+)sec", host.ip("addr show eth0"))
    assert left is not None
    assert int(left[1]) > 60
    for _ in range(2):
        host.call(kernel.remove, address, INTERFACE)
        assert host.call(kernel.find, address) is None
    own = ip_interface("10.9.0.1/24" if address.version == 4 else "fd09::1/64")
    assert host.call(kernel.find, own) == (INTERFACE, True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "own", "gateway"),
    [("10.9.0.100/24", "10.9.0.1/24", "10.9.0.101"), ("fd09::100/64", "fd09::1/64", "fd09::101")],
)
@pytest.mark.parametrize("has_label", [True, False])
def test_an_address_that_was_there_first_does_not_replace_the_own(
    switch, text, own, gateway, has_label
):
    address, own, host = ip_interface(text), ip_interface(own), switch.hosts[0]
    host.ip("addr flush dev eth0")
    host.call(partial(kernel.add, has_label=has_label), address, INTERFACE, 60)
    assert ("eth0:serfd" in host.ip("addr")) is (has_label and address.version == 4)
    assert host.call(kernel.find, address) == (INTERFACE, False)
    if address.version == 4:
        assert f"src {address.ip} " in host.ip(f"route get {gateway}")
    host.ip(f"addr add {own} dev eth0 nodad valid_lft 600 preferred_lft 600")  # as by DHCP
    host.ip(f"route add default via {gateway}")
    assert f"src {own.ip} " in host.ip(f"route get {gateway}")
    assert host.call(addresses_of, INTERFACE) == [own.ip]
    for each in (address, own):
        host.call(kernel.remove, each, INTERFACE)
    assert host.call(kernel.find, own) == (INTERFACE, True)
    routes = host.ip(f"-{own.version} route")
    assert "default" in routes
    assert str(address.ip) not in routes


@pytest.mark.slow
@pytest.mark.parametrize("forwards", [False, True])
def test_a_machine_that_forwards_announces_itself_as_a_router(switch, forwards):
    router, client, _ = switch.hosts
    router.call(Path("/proc/sys/net/ipv6/conf/all/forwarding").write_text, f"{forwards:d}")
    client.ip("neigh add fd09::100 dev eth0 lladdr 02:00:00:00:00:01 nud stale")
    router.call(announce, ip_interface("fd09::100/64"))
    until("it is heard", lambda: "02:00:00:00:00:01" not in client.ip("neigh show fd09::100"))
    assert ("router" in client.ip("neigh show fd09::100")) is forwards


@pytest.mark.parametrize(
    ("addresses", "error"),
    [
        ({}, "addresses has 0 tables"),
        ({"10.0.0.100": {}}, "the name is '10.0.0.100', expected the form '10.0.0.100/24'"),
        ({"web/24": {}}, "the name is 'web/24'"),
        ({"10.0.0.1/24": {}, "10.0.0.1/32": {}}, "10.0.0.1 has two tables"),
        ({"10.0.0.1/24": {"interface": ""}}, "interface is '', expected a name like 'eth0'"),
        ({"10.0.0.1/24": {"lifetime": "1s"}}, "lifetime is 1 s, expected 2 to 3600 whole seconds"),
        ({"10.0.0.1/24": {"lifetime": "2500ms"}}, "lifetime is 2.5 s"),
    ],
)
def test_invalid_settings_are_refused(serf_cluster, addresses, error):
    full = {name: {"interface": "eth0", **table} for name, table in addresses.items()}
    with pytest.raises(ConfigError, match=error):
        serf_cluster(1).load("vip", addresses=full)

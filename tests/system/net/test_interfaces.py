"""The addresses of this host's interfaces."""

import ipaddress
import resource
import socket
from ipaddress import ip_interface
from pathlib import Path

import pytest

from serfd.base.errors import ConfigError
from serfd.system.net.interfaces import (
    address_in,
    addresses_of,
    interface_address,
    private_address,
    reachability_warning,
)
from tests.own_network import INTERFACE, ip, own_network

__all__ = ["own_network"]

# The blocks of nearly all private addresses.
PRIVATE = [
    ipaddress.ip_network(block)
    for block in ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")
]
NAMES = [name for _, name in socket.if_nameindex()]


def is_here(address: object) -> bool:
    """Whether a socket can be bound to the address, which must be one of this host."""
    family = socket.AF_INET6 if ":" in str(address) else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((str(address), 0))
        except OSError:
            return False
        return True


def test_the_loopback_interface_has_its_address():
    assert ipaddress.IPv4Address("127.0.0.1") in addresses_of("lo")
    assert interface_address("lo") == "127.0.0.1"


@pytest.mark.parametrize("name", NAMES)
def test_the_addresses_of_an_interface_belong_to_this_host(name):
    for address in addresses_of(name):
        assert address.is_link_local or is_here(address)


def test_a_missing_interface_is_reported_with_the_existing_ones():
    assert addresses_of("nope0") == []
    with pytest.raises(ConfigError) as failed:
        interface_address("nope0")
    assert (
        str(failed.value) == f"interface 'nope0' does not exist; this host has {', '.join(NAMES)}"
    )


def test_an_interface_without_an_address_is_reported():
    empty = [name for name in NAMES if not addresses_of(name)]
    if not empty:
        pytest.skip("every interface of this host has an address")
    with pytest.raises(ConfigError, match=f"interface '{empty[0]}' has no usable address"):
        interface_address(empty[0])


def test_the_advertised_address_is_a_private_one_of_this_host():
    if any(a in block for name in NAMES for a in addresses_of(name) for block in PRIVATE):
        assert is_here(private_address())
    else:
        with pytest.raises(ConfigError, match="no private IP address found to advertise"):
            private_address()


# In a private network


@pytest.fixture
def links(own_network):
    """The interfaces v0 and w0, up and without addresses."""
    ip(f"addr flush dev {INTERFACE}")
    ip("link add w0 type veth peer name w1")
    ip("link set w1 mtu 1279 up")
    ip("link set w0 addrgenmode none up")


def add_addresses(*addresses: str) -> None:
    """Add addresses, as `10.0.0.1/8 v0`."""
    for address, interface in map(str.split, addresses):
        family, option = ("-6", "nodad") if ":" in address else ("-4", "")
        ip(f"{family} addr add {address} dev {interface} {option}")


def test_all_addresses_of_an_interface_are_found_ipv4_first(links):
    add_addresses(
        "fe80::7/64 v0", "10.5.0.1/16 v0", "10.6.0.1/24 v0", "fd00::7/64 v0", "10.7.0.1/24 w0"
    )
    assert set(map(str, addresses_of("v0"))) == {"10.5.0.1", "10.6.0.1", "fe80::7", "fd00::7"}
    assert list(map(str, addresses_of("v0")[:2])) == ["10.5.0.1", "10.6.0.1"]
    assert interface_address("v0") == "10.5.0.1"


def test_the_near_address_of_a_point_to_point_link_is_found(links):
    ip("addr add 10.0.0.5 peer 10.0.0.6/32 dev v0")
    assert list(map(str, addresses_of("v0"))) == ["10.0.0.5"]


def test_the_address_of_an_interface_that_is_down_is_not_advertised(links):
    add_addresses("10.5.0.1/16 v0")
    ip("link set v0 down")
    assert interface_address("v0") == "10.5.0.1"
    with pytest.raises(ConfigError, match="no private IP address found to advertise"):
        private_address()
    add_addresses("10.6.0.1/24 w0")
    assert private_address() == "10.6.0.1"


@pytest.mark.slow
def test_hundreds_of_addresses_are_found(links):
    add_addresses(*[f"10.5.{number}.1/24 v0" for number in range(250)])
    assert len(addresses_of("v0")) == 250


# A real agent chooses the same in each case.
@pytest.mark.parametrize(
    ("addresses", "gateway", "found"),
    [
        (["10.5.0.1/16 v0"], "", "10.5.0.1"),
        (["8.8.8.1/24 v0", "10.5.0.1/16 v0"], "", "10.5.0.1"),
        (["fd00::7/64 v0"], "", "fd00::7"),
        (["fd00::7/64 v0", "10.5.0.1/16 w0"], "", "10.5.0.1"),
        (["100.64.0.1/24 v0"], "", "100.64.0.1"),
        (["100::5/64 v0"], "", "100::5"),
        (["2001:0:1::5/64 v0"], "", "2001:0:1::5"),
        (["2001:db8::5/64 v0"], "", ""),
        (["2001:10::5/64 v0"], "", ""),
        (["8.8.8.1/24 v0", "169.254.1.1/16 v0", "192.0.0.9/24 w0", "fe80::7/64 v0"], "", ""),
        # The larger network is preferred, on one interface and on two.
        (["10.6.0.1/24 v0", "10.5.0.1/16 v0"], "", "10.5.0.1"),
        (["10.6.0.1/24 v0", "10.5.0.1/16 w0"], "", "10.5.0.1"),
        (["10.6.0.1/24 v0", "10.5.0.1/24 v0"], "", "10.6.0.1"),
        # But not one that extends beyond the private block.
        (["192.168.7.1/8 v0", "10.6.0.1/24 v0"], "", "10.6.0.1"),
        (["192.168.7.1/8 v0"], "", ""),
        # The interface of the default route is preferred to all others.
        (["10.6.0.1/24 v0", "10.5.0.1/16 w0"], "10.6.0.254", "10.6.0.1"),
        (["10.6.0.1/24 v0", "8.8.8.1/24 w0", "fd00::8/64 w0"], "8.8.8.2", "fd00::8"),
        (["10.6.0.1/24 v0", "8.8.8.1/24 w0"], "8.8.8.2", "10.6.0.1"),
    ],
)
def test_the_advertised_address_is_chosen_by_route_then_version_then_network(
    links, addresses, gateway, found
):
    add_addresses(*addresses)
    if gateway:
        ip(f"route add default via {gateway}")
    if found:
        assert private_address() == found
    else:
        with pytest.raises(ConfigError, match="no private IP address found to advertise"):
            private_address()


@pytest.mark.parametrize(
    ("stable", "other"),
    [
        ("10.5.0.1/24", "10.6.0.1/16 preferred_lft 0"),
        ("10.5.0.1/24 valid_lft 900 preferred_lft 900", "10.5.0.100/32"),
        ("fd00::7/64 nodad", "10.6.0.1/16 preferred_lft 0"),
        ("fd00::7/64 nodad", "fd00::8/64 nodad preferred_lft 0"),
        ("fd00::7/64 nodad", "fd00::8/128 nodad"),
    ],
)
@pytest.mark.parametrize("order", [1, -1])
def test_a_stable_address_is_preferred_in_every_way_of_choosing(links, stable, other, order):
    for each in (stable, other)[::order]:
        ip(f"addr add dev v0 {each}")
    expected = ip_interface(stable.split()[0])
    chosen = private_address(), interface_address("v0"), address_in(expected.network, key="bind")
    assert set(chosen) == {str(expected.ip)}


def test_a_temporary_address_is_not_chosen(links):
    for setting, value in ("use_tempaddr", "2"), ("accept_dad", "0"):
        Path("/proc/sys/net/ipv6/conf/v0", setting).write_text(value)
    ip("addr add fd00::7/64 dev v0 nodad mngtmpaddr")
    assert len([each for each in addresses_of("v0") if not each.is_link_local]) == 2
    assert private_address() == interface_address("v0") == "fd00::7"


def test_an_address_that_is_not_stable_is_better_than_none(links):
    ip("addr add 10.6.0.1/16 dev v0 preferred_lft 0")
    assert private_address() == interface_address("v0") == "10.6.0.1"


def test_the_default_route_with_the_lowest_metric_decides(links):
    add_addresses("10.6.0.1/24 v0", "10.5.0.1/24 w0")
    ip("route add default via 10.6.0.254 metric 50")
    ip("route add default via 10.5.0.254 metric 5")
    # A route to a network that starts with zeros is not a default route.
    ip("route add 0.0.0.0/1 via 10.6.0.254")
    assert private_address() == "10.5.0.1"


def test_an_error_of_the_system_is_reported():
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limit[1]))
    try:
        with pytest.raises(ConfigError) as failed:
            private_address()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limit)
    assert str(failed.value) == "cannot list this host's addresses: Too many open files"


def test_an_address_off_the_default_route_causes_a_warning_with_alternatives(links):
    add_addresses("8.8.8.1/24 v0", "172.17.0.1/16 w0")
    ip("route add default via 8.8.8.2")
    assert private_address() == "172.17.0.1"
    assert reachability_warning("172.17.0.1") == (
        "advertising 172.17.0.1 of w0, the only private address, but the default route uses "
        "v0 (8.8.8.1): other nodes may be unable to reach this one. Set advertise (--advertise) to "
        "one of 8.8.8.1 (v0), 172.17.0.1 (w0)"
    )
    assert reachability_warning("8.8.8.1") == ""


def test_an_address_without_a_better_alternative_causes_no_warning(links):
    add_addresses("10.5.0.1/16 v0", "172.17.0.1/16 w0")
    assert reachability_warning(private_address()) == ""
    ip("route add default via 10.5.0.254")
    assert private_address() == "10.5.0.1"
    assert reachability_warning("10.5.0.1") == ""


def test_one_of_several_private_addresses_is_not_called_the_only_one(links):
    add_addresses("8.8.8.1/24 v0", "172.17.0.1/16 w0", "10.9.0.1/32 w0")
    ip("route add default via 8.8.8.2")
    assert "172.17.0.1 of w0, the first private address" in reachability_warning(private_address())

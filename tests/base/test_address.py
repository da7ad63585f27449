"""How addresses are written in settings."""

from socket import AF_INET, AF_INET6, inet_pton

import pytest

from serfd.base.address import (
    map_host,
    map_ipv4,
    split_address,
    split_service,
    unix_path,
    unmap_host,
    unmap_ipv4,
)


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("10.0.0.1", "10.0.0.1", 7946),
        ("10.0.0.1:1", "10.0.0.1", 1),
        ("10.0.0.1:", "10.0.0.1", 7946),
        ("host.example:65535", "host.example", 65535),
        (":8000", "", 8000),
        ("::1", "::1", 7946),
        ("[::1]", "::1", 7946),
        ("[fd00::7]:0", "fd00::7", 0),
    ],
)
def test_an_address_may_have_a_port(text: str, host: str, port: int) -> None:
    assert split_address(text, default_port=7946, key="bind") == (host, port)


def test_the_port_may_be_the_name_of_a_service() -> None:
    assert split_service("[::1]:http-alt", key="bind") == ("::1", "http-alt")
    with pytest.raises(ValueError, match=r"^bind '\[::1\]:http-alt': 'http-alt' is not a port, "):
        split_address("[::1]:http-alt", default_port=7946, key="bind")


def test_a_unix_address_starts_with_its_prefix() -> None:
    assert unix_path("unix:/run/rpc.sock") == "/run/rpc.sock"
    assert unix_path("127.0.0.1:7373") is None


@pytest.mark.parametrize(
    ("ipv4", "ipv6"), [("10.0.0.7", "::ffff:10.0.0.7"), ("0.0.0.0", "::ffff:0.0.0.0")]
)
def test_an_ipv4_address_has_a_form_as_ipv6(ipv4: str, ipv6: str) -> None:
    packed, mapped = inet_pton(AF_INET, ipv4), inet_pton(AF_INET6, ipv6)
    assert (map_host(ipv4), map_ipv4(packed)) == (ipv6, mapped)
    assert (unmap_host(ipv6), unmap_ipv4(mapped)) == (ipv4, packed)
    assert (unmap_host(ipv4), unmap_ipv4(packed)) == (ipv4, packed)


@pytest.mark.parametrize("host", ["::1", "fd00::ffff:7", "::ffff:0:0:1", "fe80::1%eth0"])
def test_ipv6_addresses_have_no_other_form(host: str) -> None:
    assert map_host(host) == unmap_host(host) == host
    packed = inet_pton(AF_INET6, host.partition("%")[0])
    assert unmap_ipv4(packed) == packed

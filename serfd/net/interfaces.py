"""The host's own addresses, and which of them to advertise (spec/gossip 13.1)."""

import ipaddress
import socket
import struct
from pathlib import Path
from typing import TypeAlias

from serfd.errors import UnavailableError
from serfd.net.netlink import netlink_request

_ROUTE = Path("/proc/net/route")

# Structures and numbers of rtnetlink(7).
_LINK = struct.Struct("=BxHiLL")
_ADDRESS = struct.Struct("=BBBBL")
_GET_LINKS, _GET_ADDRESSES = 18, 22
_IFA_ADDRESS, _IFA_LOCAL, _IFA_LABEL = 1, 2, 3
_DEPRECATED, _PERMANENT = 0x20, 0x80
_IFF_UP = 1

IPAddress: TypeAlias = ipaddress.IPv4Address | ipaddress.IPv6Address
IPInterface: TypeAlias = ipaddress.IPv4Interface | ipaddress.IPv6Interface
IPNetwork: TypeAlias = ipaddress.IPv4Network | ipaddress.IPv6Network

# The blocks of RFC 6890 that real agents regard as private networks.
_PRIVATE = [
    ipaddress.ip_network(block)
    for block in (
        "10.0.0.0/8",
        "100.64.0.0/10",
        "172.16.0.0/12",
        "192.88.99.0/24",
        "192.168.0.0/16",
        "198.18.0.0/15",
        "64:ff9b::/96",
        "100::/64",
        "2001::/16",
        "2002::/16",
        "fc00::/7",
    )
]
_NOT_FORWARDED = [ipaddress.ip_network(block) for block in ("2001:db8::/32", "2001:10::/28")]
"""Parts of these blocks that routers do not forward."""


def addresses_of(interface: str) -> list[IPAddress]:
    """Return all addresses of an interface, up or down, IPv4 first; none if it does not exist.

    Raises UnavailableError if the addresses cannot be listed.
    """
    indexes = [index for index, name in socket.if_nameindex() if name == interface]
    return [address.ip for index, address in _addresses() if index in indexes]


def check_interface(interface: str) -> None:
    """Raise UnavailableError if the interface does not exist."""
    names = [name for _, name in socket.if_nameindex()]
    if interface not in names:
        raise UnavailableError(
            f"interface {interface!r} does not exist; this host has {', '.join(names)}"
        )


def interface_address(interface: str) -> str:
    """Return an interface's first address that is not link-local. Raises UnavailableError."""
    check_interface(interface)
    for address in addresses_of(interface):
        if not address.is_link_local:
            return str(address)
    raise UnavailableError(f"interface {interface!r} has no usable address")


def private_address() -> str:
    """Return the address to advertise: a private address of an interface that is up.

    The default route's interface is preferred, then IPv4, then the larger network. Raises
    UnavailableError.
    """
    up, first = _indexes_up(), _default_route_index()
    found = [
        (index != first, address.version, address.network.prefixlen, address.ip)
        for index, address in _addresses()
        if index in up and _is_private(address.network)
    ]
    if not found:
        raise UnavailableError(
            "no private IP address found to advertise: set `advertise` (--advertise) or bind to an "
            "address of this host"
        )
    # Among equal candidates `min` returns the first, in the system's order.
    return str(min(found, key=lambda candidate: candidate[:3])[3])


def reachability_warning(address: str) -> str:
    """Return a warning if others may be unable to reach an address chosen by `private_address`.

    The warning is empty if the address belongs to the default route's interface or to none.
    """
    up, default = _indexes_up(), _default_route_index()
    names = dict(socket.if_nameindex())
    usable = [
        (index, str(found.ip))
        for index, found in _addresses()
        if index in up and not (found.is_loopback or found.is_link_local)
    ]
    chosen = next((index for index, ip in usable if ip == address), default)
    ways = [ip for index, ip in usable if index == default]
    if chosen == default or not ways:
        return ""
    candidates = ", ".join(f"{ip} ({names.get(index, index)})" for index, ip in usable)
    return (
        f"advertising {address} of {names.get(chosen, chosen)}, the only private address, but the "
        f"default route uses {names.get(default, default)} ({ways[0]}): other nodes may be unable "
        f"to reach this one. Set advertise (--advertise) to one of {candidates}"
    )


def _is_private(network: IPNetwork) -> bool:
    """Return whether the whole network is private, as real agents require."""
    return _is_within(network, _PRIVATE) and not _is_within(network, _NOT_FORWARDED)


def _is_within(network: IPNetwork, blocks: list[IPNetwork]) -> bool:
    return any(
        network.version == block.version and network.subnet_of(block)  # type: ignore[arg-type]
        for block in blocks
    )


def _default_route_index() -> int:
    """Return the index of the default route's interface; 0 if there is no default route."""
    if not _ROUTE.exists():
        return 0
    rows = [line.split() for line in _ROUTE.read_text().splitlines()[1:]]
    defaults = [(int(row[6]), row[0]) for row in rows if row[1] == row[7] == "00000000"]
    _, name = min(defaults, default=(0, ""))
    return next((index for index, each in socket.if_nameindex() if each == name), 0)


# Requests to the kernel


def _indexes_up() -> set[int]:
    """Return the indexes of all interfaces that are up."""
    links = [_LINK.unpack(head) for head, _ in _list(_GET_LINKS, _LINK)]
    return {index for _, _, index, flags, _ in links if flags & _IFF_UP}


def _addresses() -> list[tuple[int, IPInterface]]:
    """Return the host's own addresses, each with its interface's index, IPv4 first."""
    found: list[tuple[int, IPInterface]] = []
    for head, values in _list(_GET_ADDRESSES, _ADDRESS):
        _, prefix, flags, _, index = _ADDRESS.unpack(head)
        is_passing = flags & (_DEPRECATED | _PERMANENT) == _DEPRECATED
        if is_passing or values.get(_IFA_LABEL, b"").endswith(b":serfd\0"):
            continue  # about to expire, or a virtual address of the plugin `vip`
        # On a point-to-point link, IFA_ADDRESS is the address of the other end.
        packed = values.get(_IFA_LOCAL) or values[_IFA_ADDRESS]
        found.append((index, ipaddress.ip_interface((packed, prefix))))
    return found


def _list(kind: int, head: struct.Struct) -> list[tuple[bytes, dict[int, bytes]]]:
    """Return all entries of a kind. Raises UnavailableError."""
    try:
        return netlink_request(kind, bytes(head.size))
    except OSError as error:
        raise UnavailableError(f"cannot list this host's addresses: {error.strerror}") from None

"""The host's own addresses, and which of them to advertise (spec/gossip 13.1)."""

import ipaddress
import socket
import struct
from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple, TypeAlias

from serfd.base.errors import UnavailableError
from serfd.system.net.netlink import link_addresses, netlink_request

_ROUTE = Path("/proc/net/route")

# Structures and numbers of rtnetlink(7).
_LINK = struct.Struct("=BxHiLL")
_GET_LINKS = 18
_SECONDARY_OR_TEMPORARY = 0x01
_DUPLICATE = 0x08
_DEPRECATED = 0x20
_PERMANENT = 0x80
_IFF_UP = 0x1
_IFF_LOOPBACK = 0x8
_IFF_MULTICAST = 0x1000

IPAddress: TypeAlias = ipaddress.IPv4Address | ipaddress.IPv6Address
IPInterface: TypeAlias = ipaddress.IPv4Interface | ipaddress.IPv6Interface
IPNetwork: TypeAlias = ipaddress.IPv4Network | ipaddress.IPv6Network

# The blocks of RFC 6890 that Serf's agents regard as private networks.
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


class Candidate(NamedTuple):
    """An address that this host could use for gossip."""

    address: IPInterface
    interface: str
    has_default_route: bool
    is_stable: bool
    """Whether it is likely to stay on this host; see `_is_stable`."""

    @property
    def is_private(self) -> bool:
        """Whether the whole network is private, as Serf's agents require."""
        network = self.address.network
        return _is_within(network, _PRIVATE) and not _is_within(network, _NOT_FORWARDED)


def candidates() -> list[Candidate]:
    """Return the addresses of interfaces that are up, best first. Raises UnavailableError.

    A stable address is preferred, then the default route's interface, then IPv4, then the larger
    network.
    """

    def rank(each: Candidate) -> tuple[int, ...]:
        version = each.address.version
        prefix = each.address.network.prefixlen
        return not each.is_stable, not each.has_default_route, version, prefix

    return sorted(_unsorted_candidates(), key=rank)


def address_in(network: IPNetwork, *, key: str, interface: str = "") -> str:
    """Return the best address in a network. Raises UnavailableError, which names the setting."""
    found = [candidate for candidate in candidates() if interface in ("", candidate.interface)]
    for ip in (candidate.address.ip for candidate in found):
        if ip in network and ip.is_loopback == network.is_loopback:
            return str(ip)
    held = _listed(found) or "none"
    raise UnavailableError(f"{key}: no address of this host is in {network}; it has {held}")


def holder_of(address: str) -> int:
    """Return the index of the interface that has an address, or 0. Raises UnavailableError."""
    packed = ipaddress.ip_address(address).packed
    with _asking_kernel():
        return next((entry.link for entry in link_addresses() if entry.packed == packed), 0)


def multicast_interface(address: str) -> str:
    """Return the interface that has an address; empty unless it can multicast to other hosts."""
    index = holder_of(address)
    flags = _link_flags().get(index, 0) & (_IFF_MULTICAST | _IFF_LOOPBACK)
    return socket.if_indextoname(index) if flags == _IFF_MULTICAST else ""


def addresses_of(interface: str) -> list[IPAddress]:
    """Return all addresses of an interface, up or down: stable ones first, then IPv4 first.

    An interface that does not exist has none. Raises UnavailableError.
    """
    indexes = [index for index, name in socket.if_nameindex() if name == interface]
    found = [assigned for assigned in _addresses() if assigned.link in indexes]
    return [
        assigned.address.ip
        for assigned in sorted(found, key=lambda assigned: not assigned.is_stable)
    ]


def check_interface(interface: str) -> None:
    """Raise UnavailableError if the interface does not exist."""
    names = [name for _, name in socket.if_nameindex()]
    if interface not in names:
        raise UnavailableError(
            f"interface {interface!r} does not exist; this host has {', '.join(names)}"
        )


def interface_address(interface: str) -> str:
    """Return an interface's best address that is not link-local. Raises UnavailableError."""
    check_interface(interface)
    for address in addresses_of(interface):
        if not address.is_link_local:
            return str(address)
    raise UnavailableError(f"interface {interface!r} has no usable address")


def private_address() -> str:
    """Return the best private address, to advertise it. Raises UnavailableError."""
    for candidate in candidates():
        if candidate.is_private:
            return str(candidate.address.ip)
    raise UnavailableError(
        "no private IP address found to advertise: set `advertise` (--advertise) or bind to an "
        "address of this host"
    )


def reachability_warning(address: str) -> str:
    """Return a warning if others may be unable to reach an address chosen by `private_address`.

    The warning is empty if the address belongs to the default route's interface or to none.
    """
    usable = [each for each in _unsorted_candidates() if not each.address.is_loopback]
    chosen = next((each for each in usable if str(each.address.ip) == address), None)
    routed = next((each for each in usable if each.has_default_route), None)
    if chosen is None or chosen.has_default_route or routed is None:
        return ""
    which = "only" if sum(each.is_private for each in usable) == 1 else "first"
    return (
        f"advertising {address} of {chosen.interface}, the {which} private address, but the "
        f"default route uses {routed.interface} ({routed.address.ip}): other nodes may be unable "
        f"to reach this one. Set advertise (--advertise) to one of {_listed(usable)}"
    )


def _unsorted_candidates() -> list[Candidate]:
    up = {index for index, flags in _link_flags().items() if flags & _IFF_UP}
    default = _default_route_interface()
    names = dict(socket.if_nameindex())
    return [
        Candidate(address, names.get(index, ""), names.get(index) == default, is_stable)
        for index, address, is_stable in _addresses()
        if index in up and not address.is_link_local
    ]


def _listed(found: list[Candidate]) -> str:
    return ", ".join(f"{candidate.address.ip} ({candidate.interface})" for candidate in found)


def _is_within(network: IPNetwork, blocks: list[IPNetwork]) -> bool:
    return any(
        network.version == block.version and network.subnet_of(block)  # type: ignore[arg-type]
        for block in blocks
    )


def _default_route_interface() -> str:
    """Return the name of the default route's interface; empty if there is no default route."""
    if not _ROUTE.exists():
        return ""
    rows = [line.split() for line in _ROUTE.read_text().splitlines()[1:]]
    defaults = [(int(row[6]), row[0]) for row in rows if row[1] == row[7] == "00000000"]
    _, name = min(defaults, default=(0, ""))
    return name


# Requests to the kernel


def _link_flags() -> dict[int, int]:
    with _asking_kernel():
        links = [_LINK.unpack(head) for head, _ in netlink_request(_GET_LINKS, bytes(_LINK.size))]
    return {index: flags for _, _, index, flags, _ in links}


class _AssignedAddress(NamedTuple):
    link: int
    """The index of its interface."""
    address: IPInterface
    is_stable: bool


def _addresses() -> list[_AssignedAddress]:
    """Return the host's own addresses, IPv4 first."""
    with _asking_kernel():
        entries = link_addresses()
    found: list[tuple[int, IPInterface, int]] = []
    for index, packed, prefix, flags, label in entries:
        is_expiring = flags & (_DEPRECATED | _PERMANENT) == _DEPRECATED
        if is_expiring or label.endswith(b":serfd\0"):
            continue  # about to expire, or a virtual address of the plugin `vip`
        found.append((index, ipaddress.ip_interface((packed, prefix)), flags))
    subnets: defaultdict[int, set[IPNetwork]] = defaultdict(set)
    for index, address, _ in found:
        if address.network.num_addresses > 1:
            subnets[index].add(address.network)
    return [
        _AssignedAddress(index, address, _is_stable(address, flags, subnets[index]))
        for index, address, flags in found
    ]


def _is_stable(address: IPInterface, flags: int, subnets: Collection[IPNetwork]) -> bool:
    """Whether an address is likely to stay on this host; `subnets` are those of its interface.

    A temporary IPv6 address is replaced every day, and a deprecated one is on its way out. A
    floating address, which keepalived or Pacemaker moves between hosts, is added to a subnet in
    which the host has its own address: as a secondary one, or with a prefix of /32 or /128.
    """
    if flags & (_SECONDARY_OR_TEMPORARY | _DEPRECATED | _DUPLICATE):
        return False
    is_single = address.network.num_addresses == 1
    return not (is_single and any(address.ip in subnet for subnet in subnets))


@contextmanager
def _asking_kernel() -> Iterator[None]:
    """Raise UnavailableError if a request for the links or the addresses fails."""
    try:
        yield
    except OSError as error:
        raise UnavailableError(f"cannot list this host's addresses: {error.strerror}") from None

"""Virtual addresses in the kernel: rtnetlink(7).

An address has a lifetime: unless it is renewed, the kernel removes it. It must never stand in for
the machine's own. So it is added as deprecated, which keeps IPv6 from choosing it as a source, and
with IPv4 as a /32: the first address of a subnet is its source, and takes the others along when it
is removed.
"""

import errno
import socket
import struct
from contextlib import suppress
from ipaddress import IPv4Interface, IPv6Interface, ip_interface
from typing import NamedTuple, TypeAlias

from serfd.hooks import netlink_request
from serfd.hooks._bundled import link_addresses

IPInterface: TypeAlias = IPv4Interface | IPv6Interface

LABEL = b":serfd\0"
LABEL_SIZE_MAX = 16
"""Bytes of an address's label in the kernel, with the final NUL."""
ROUTE_METRIC = 1 << 30
"""The metric of the route to an IPv4 address's subnet; any route of the machine's own is better."""

# These are the C structures ifinfomsg, ifaddrmsg, rtmsg and ifa_cacheinfo, in this order.
_LINK = struct.Struct("=BxHiLL")
_ADDRESS = struct.Struct("=BBBBL")
_ROUTE = struct.Struct("=BBxxBBBB4x")
_CACHE_INFO = struct.Struct("=LLLL")
_NUMBER = struct.Struct("=L")
_GET_LINK = 18
_NEW_ADDRESS = 20
_DELETE_ADDRESS = 21
_NEW_ROUTE = 24
_GET_NETCONF = 82
_NETCONFA_IFINDEX = 1
_NETCONFA_FORWARDING = 2
_REPLACE = 0x100
_CREATE = 0x400
_APPEND = 0x800
_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_IFA_LABEL = 3
_IFA_CACHE_INFO = 6
_IFA_FLAGS = 8
_RTA_DST = 1
_RTA_OIF = 4
_RTA_PRIORITY = 6
_RTA_PREFSRC = 7
_MAIN_TABLE = 254
_BY_KERNEL = 2
_ON_LINK = 253
_UNICAST = 1
# No duplicate address detection, which takes a second: this plugin probes by itself. No route to
# the address's network: the kernel would remove it with the address, though others need it.
_NO_DETECTION = 0x02
_NO_ROUTE = 0x200
_DEPRECATED = 0x20
_PERMANENT = 0x80
_IFF_LOWER_UP = 0x10000


class Found(NamedTuple):
    """An address of this machine."""

    interface: str
    is_foreign: bool
    """Whether somebody else has configured it, for good or by DHCP."""


class _Entry(NamedTuple):
    link: int
    address: IPInterface
    is_foreign: bool


def find(address: IPInterface) -> Found | None:
    """Return where this machine has an address, if it has. Raises OSError."""
    for entry in _entries(address):
        if entry.address.ip == address.ip:
            return Found(socket.if_indextoname(entry.link), entry.is_foreign)
    return None


def add(address: IPInterface, interface: str, lifetime: int, *, has_label: bool = True) -> None:
    """Add an address for `lifetime` seconds, or renew it. Raises OSError.

    An IPv4 address gets a label like `eth0:serfd` if `has_label` is true and that name fits.
    """
    link = socket.if_nametoindex(interface)
    entries = [entry for entry in _entries(address) if entry.link == link]
    foreign = [entry.address for entry in entries if entry.is_foreign]
    if any(configured.ip == address.ip for configured in foreign):
        raise OSError(errno.EEXIST, "somebody else has configured the address")
    # A preferred lifetime of 0 makes the address deprecated; `lifetime` is its valid one.
    attributes = {_IFA_CACHE_INFO: _CACHE_INFO.pack(0, lifetime, 0, 0)}
    if address.version == 6:
        attributes[_IFA_FLAGS] = _NUMBER.pack(_NO_DETECTION | _NO_ROUTE)
        _change(_NEW_ADDRESS, _CREATE | _REPLACE, address, link, attributes)
        return
    if foreign and entries[0].address.ip == address.ip:
        # The interface was configured anew, so the virtual address comes first, and the kernel may
        # choose it as a source. Removing it and adding it again puts it behind the others.
        remove(address, interface)
    label = interface.encode() + LABEL
    if has_label and len(label) <= LABEL_SIZE_MAX:
        attributes[_IFA_LABEL] = label
    _change(_NEW_ADDRESS, _CREATE | _REPLACE, ip_interface(address.ip), link, attributes)
    # A /32 brings no route to its subnet, so add one unless another address provides it.
    if address.network.prefixlen < 32 and not any(
        address.ip in configured.network for configured in foreign
    ):
        _add_route(address, link)


def remove(address: IPInterface, interface: str) -> None:
    """Remove an address, if this plugin has added it. Raises OSError."""
    try:
        for entry in _entries(address):
            is_meant = entry.address.ip == address.ip and not entry.is_foreign
            if is_meant and socket.if_indextoname(entry.link) == interface:
                _change(_DELETE_ADDRESS, 0, entry.address, entry.link, {})
    except OSError as error:
        if error.errno not in (errno.EADDRNOTAVAIL, errno.ENODEV, errno.ENXIO):
            raise


def has_interface(name: str) -> bool:
    """Whether this host has a network interface of this name, even one that is down."""
    with suppress(OSError):
        return bool(socket.if_nametoindex(name))
    return False


def has_carrier(interface: str) -> bool:
    """Whether an interface exists, is up, and is connected."""
    with suppress(OSError):
        asked = _LINK.pack(0, 0, socket.if_nametoindex(interface), 0, 0)
        for head, _ in netlink_request(_GET_LINK, asked, flags=0):
            return bool(_LINK.unpack(head)[3] & _IFF_LOWER_UP)
    return False


def is_router(interface: str) -> bool:
    """Whether the machine forwards IPv6 on an interface. Raises OSError."""
    # Not from /proc/sys, which a hardened unit may hide.
    asked = {_NETCONFA_IFINDEX: _NUMBER.pack(socket.if_nametoindex(interface))}
    found = netlink_request(_GET_NETCONF, bytes((socket.AF_INET6, 0, 0, 0)), asked, flags=0)
    return any(any(values[_NETCONFA_FORWARDING]) for _, values in found)


def _entries(like: IPInterface) -> list[_Entry]:
    """Return the machine's addresses of one family, in the kernel's order."""
    entries = []
    for link, packed, prefix, flags, label in link_addresses(_family(like)):
        address = ip_interface((packed, prefix))
        # This plugin's addresses have its label, or else the flags and prefix that `add` sets.
        is_virtual = label.endswith(LABEL) or (
            flags & _DEPRECATED and (prefix == 32 if like.version == 4 else flags & _NO_DETECTION)
        )
        entries.append(_Entry(link, address, bool(flags & _PERMANENT or not is_virtual)))
    return entries


def _add_route(address: IPInterface, link: int) -> None:
    """Add a route to an address's subnet; the kernel removes it with the address."""
    network = address.network
    head = _ROUTE.pack(
        socket.AF_INET, network.prefixlen, _MAIN_TABLE, _BY_KERNEL, _ON_LINK, _UNICAST
    )
    attributes = {
        _RTA_DST: network.network_address.packed,
        _RTA_OIF: _NUMBER.pack(link),
        _RTA_PRIORITY: _NUMBER.pack(ROUTE_METRIC),
        _RTA_PREFSRC: address.ip.packed,
    }
    try:
        netlink_request(_NEW_ROUTE, head, attributes, flags=_CREATE | _APPEND)
    except OSError as error:
        if error.errno not in (errno.EEXIST, errno.ENETDOWN):
            raise


def _change(
    kind: int, flags: int, address: IPInterface, link: int, attributes: dict[int, bytes]
) -> None:
    head = _ADDRESS.pack(_family(address), address.network.prefixlen, 0, 0, link)
    packed = address.ip.packed
    netlink_request(
        kind, head, {_IFA_LOCAL: packed, _IFA_ADDRESS: packed, **attributes}, flags=flags
    )


def _family(address: IPInterface) -> int:
    return socket.AF_INET if address.version == 4 else socket.AF_INET6

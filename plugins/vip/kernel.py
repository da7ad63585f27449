"""The addresses of this machine's interfaces: netlink(7), rtnetlink(7).

An address can have a lifetime: unless it is renewed, the kernel removes it.
"""

import errno
import socket
import struct
from ipaddress import IPv4Interface, IPv6Interface, ip_address
from typing import NamedTuple, TypeAlias

from serfd.hooks import netlink_request

IPInterface: TypeAlias = IPv4Interface | IPv6Interface

LABEL_SIZE_MAX = 15

_ADDRESS = struct.Struct("=BBBBL")
_CACHE_INFO = struct.Struct("=LLLL")
_NEW_ADDRESS, _DELETE_ADDRESS, _GET_ADDRESSES = 20, 21, 22
_REPLACE, _CREATE = 0x100, 0x400
_IFA_ADDRESS, _IFA_LOCAL, _IFA_LABEL, _IFA_CACHE_INFO, _IFA_FLAGS = 1, 2, 3, 6, 8
# No duplicate address detection, which takes a second: this plugin probes by itself. No route to
# the address's network: the kernel would remove it with the address, though others need it.
_NO_DETECTION, _NO_ROUTE = 0x02, 0x200
_FOREVER = 0xFFFFFFFF


class Found(NamedTuple):
    """An address of this machine."""

    interface: str
    is_permanent: bool
    """Whether it has no lifetime: somebody else has configured it."""


def find(address: IPInterface) -> Found | None:
    """Return where this machine has an address, if it has. Raises OSError."""
    for head, values in netlink_request(_GET_ADDRESSES, bytes(_ADDRESS.size)):
        index = _ADDRESS.unpack(head)[-1]
        if ip_address(values.get(_IFA_LOCAL) or values[_IFA_ADDRESS]) == address.ip:
            lifetime = _CACHE_INFO.unpack(values[_IFA_CACHE_INFO])[1]
            return Found(socket.if_indextoname(index), lifetime == _FOREVER)
    return None


def add(address: IPInterface, interface: str, lifetime: int) -> None:
    """Add an address for `lifetime` seconds, or renew it. Raises OSError."""
    label = f"{interface}:serfd".encode()
    attributes = {_IFA_CACHE_INFO: _CACHE_INFO.pack(lifetime, lifetime, 0, 0)}
    if address.version == 6:
        attributes[_IFA_FLAGS] = struct.pack("=L", _NO_DETECTION | _NO_ROUTE)
    elif len(label) <= LABEL_SIZE_MAX:
        attributes[_IFA_LABEL] = label + b"\0"
    _change(_NEW_ADDRESS, _CREATE | _REPLACE, address, interface, attributes)


def remove(address: IPInterface, interface: str) -> None:
    """Remove an address, if it is there. Raises OSError."""
    try:
        _change(_DELETE_ADDRESS, 0, address, interface, {})
    except OSError as error:
        if error.errno not in (errno.EADDRNOTAVAIL, errno.ENODEV, errno.ENXIO):
            raise


def _change(
    kind: int, flags: int, address: IPInterface, interface: str, attributes: dict[int, bytes]
) -> None:
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    index = socket.if_nametoindex(interface)
    head = _ADDRESS.pack(family, address.network.prefixlen, 0, 0, index)
    packed = address.ip.packed
    attributes = {_IFA_LOCAL: packed, _IFA_ADDRESS: packed, **attributes}
    netlink_request(kind, head, attributes, flags=flags)

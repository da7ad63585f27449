"""The connections that this machine forwards from an address, as to a container's published port.

`Linger` waits for them to end before the address moves to another member. They have no socket here,
so only the kernel's connection tracking knows them. The numbers are those of
linux/netfilter/nfnetlink_conntrack.h. A large table takes a while: call these in a thread.
"""

import errno
import socket
import struct
from collections.abc import Iterable, Mapping
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address

from serfd.hooks import netlink_request
from serfd.hooks._bundled import pack_attributes, unpack_attributes

_NETLINK_NETFILTER = 12
# Message types: the subsystem in the high byte, the operation in the low one.
_GET = 0x101
_DELETE = 0x102
# The types of attributes, mostly CTA_* in the header.
_NESTED = 0x8000
_TUPLE_ORIG = 1 | _NESTED  # the addresses and ports as the client has sent them
_STATUS = 3
_PROTOINFO = 4 | _NESTED
_STATUS_MASK = 26
_FILTER = 25 | _NESTED
_FILTER_ORIG_FLAGS = 1
_BY_DESTINATION = 0x02
_TUPLE_IP = _PROTOINFO_TCP = 1 | _NESTED
_DESTINATION = {4: 2, 6: 4}
"""The type of the attribute with the destination address, by the version of IP."""
_TCP_STATE = 1
_TCP_FLAGS_REPLY = 5
# Values of `_TCP_STATE`. Between the first two lie ESTABLISHED and FIN_WAIT.
_SYN_RECV = 2
_CLOSE_WAIT = 5
_LAST_ACK = 6
_HAS_CLOSED_FIRST = 0x04  # a flag of one direction: IP_CT_TCP_FLAG_CLOSE_INIT
_DST_NAT = 0x20  # a bit of `_STATUS`: the destination is rewritten


def forwarded(ip: IPv4Address | IPv6Address) -> list[bytes]:
    """Return a key for each open TCP connection to `ip` that DNAT sends on. Raises OSError."""
    try:
        entries = netlink_request(_GET, _head(ip), _filter(ip), protocol=_NETLINK_NETFILTER)
    except OSError as error:
        if error.errno in (errno.EPROTONOSUPPORT, errno.EINVAL):
            return []  # a kernel without this interface
        raise
    return [
        entry[_TUPLE_ORIG]
        for _, entry in entries
        if int.from_bytes(entry[_STATUS]) & _DST_NAT
        and _inside(entry, _TUPLE_ORIG, _TUPLE_IP)[_DESTINATION[ip.version]] == ip.packed
        and _is_open(_inside(entry, _PROTOINFO, _PROTOINFO_TCP))
    ]


def forget(ip: IPv4Address | IPv6Address, keys: Iterable[bytes]) -> None:
    """Stop tracking these connections, if they still exist."""
    for key in keys:
        with suppress(OSError):
            original = {_TUPLE_ORIG: key}
            netlink_request(_DELETE, _head(ip), original, flags=0, protocol=_NETLINK_NETFILTER)


def _filter(ip: IPv4Address | IPv6Address) -> dict[int, bytes]:
    """Return the attributes that make the kernel leave out other connections, if it knows them.

    A load balancer on the same machine has thousands of other connections. Reading them would use
    up the time for which the address may wait before it moves (the setting `linger`).
    """
    wanted = dict.fromkeys((_STATUS, _STATUS_MASK), _DST_NAT.to_bytes(4))  # since Linux 5.15
    # The filter by address exists since Linux 5.8. With IPv6 it is not used, because the kernel may
    # then return all connections except the wanted ones.
    if ip.version == 4:
        destination = pack_attributes({_DESTINATION[4]: ip.packed})
        wanted[_TUPLE_ORIG] = pack_attributes({_TUPLE_IP: destination})
        wanted[_FILTER] = pack_attributes({_FILTER_ORIG_FLAGS: struct.pack("=L", _BY_DESTINATION)})
    return wanted


def _is_open(tcp: Mapping[int, bytes]) -> bool:
    """Whether a connection is open: it is over once the client has acked the server's end."""
    if not tcp:
        return False
    state = tcp[_TCP_STATE][0]
    # Here CLOSE_WAIT means that one side's FIN has been acked. The reply direction is the server's.
    if state == _CLOSE_WAIT:
        return not tcp[_TCP_FLAGS_REPLY][0] & _HAS_CLOSED_FIRST
    return _SYN_RECV <= state <= _LAST_ACK


def _head(ip: IPv4Address | IPv6Address) -> bytes:
    # The header of a netfilter message: the address family, a version and a resource id.
    return bytes([socket.AF_INET6 if ip.version == 6 else socket.AF_INET, 0, 0, 0])


def _inside(attributes: Mapping[int, bytes], *path: int) -> Mapping[int, bytes]:
    """Return the attributes that are nested at `path`; none if it is missing."""
    for step in path:
        attributes = unpack_attributes(attributes.get(step, b""))
    return attributes

"""Announces a virtual IP address on an Ethernet, and asks whether a neighbour has it already.

IPv4 uses ARP (RFC 826, 5227), and IPv6 uses NDP (RFC 4861). Both are written as raw frames.
"""

import socket
import struct
import time
from ipaddress import IPv6Address
from typing import Final

from .kernel import IPInterface, is_router

PROBES: Final = 2
PROBE_TIME: Final = 0.05
"""Seconds to wait for an answer to each probe."""

_ETHERNET = 1
"""ARPHRD_ETHER; other interfaces have no neighbours to speak to."""
_ARP = 0x0806
_ARP_REQUEST = 1
_ARP_REPLY = 2
_IPV6 = 0x86DD
_FRAME = struct.Struct("!6s6sH")
_ARP_PACKET = struct.Struct("!HHBBH6s4s6s4s")
_IPV6_HEADER = struct.Struct("!LHBB16s16s")
_ICMPV6 = 58
_SOLICITATION = 135
_ADVERTISEMENT = 136
# The flags of a neighbour advertisement.
_ROUTER = 0x80000000
_OVERRIDE = 0x20000000
# The header of the option "target link-layer address": type 2, length 1 (in units of 8 bytes).
_TARGET_LINK = b"\x02\x01"
_ALL_ETHERNET = b"\xff" * 6
_NOBODY = bytes(6)
_ALL_NODES = IPv6Address("ff02::1").packed
_FRAME_MAX = 2048


class Link:
    """An interface, to speak to its neighbours about one address. Use it in a `with` statement."""

    def __init__(self, address: IPInterface, interface: str) -> None:
        """Raises OSError if the interface does not exist or this process may not use it."""
        self._interface = interface
        self._ip = address.ip.packed
        kind = _ARP if address.version == 4 else _IPV6
        self._is_arp = address.version == 4
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
        try:
            self._socket.bind((interface, kind))
            _, _, _, hardware, self._own_mac = self._socket.getsockname()
        except OSError:
            self._socket.close()
            raise
        self._has_neighbours = hardware == _ETHERNET

    def __enter__(self) -> Link:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def announce(self) -> None:
        """Let all neighbours know that the address is here now. Raises OSError."""
        if not self._has_neighbours:
            return
        if self._is_arp:
            # Some systems take only requests into account, others only replies.
            self._send_arp(_ARP_REQUEST, self._ip, _NOBODY)
            self._send_arp(_ARP_REPLY, self._ip, _ALL_ETHERNET)
        else:
            options = _TARGET_LINK + self._own_mac
            # Without the router flag, hosts delete their default route through this address.
            flags = _OVERRIDE | _ROUTER if is_router(self._interface) else _OVERRIDE
            self._send_ndp(_ADVERTISEMENT, flags, self._ip, _ALL_NODES, options)

    def holder(self) -> str:
        """Return the Ethernet address of a neighbour that has the address, or an empty string.

        Blocks for `PROBES` times `PROBE_TIME`. Raises OSError.
        """
        if not self._has_neighbours:
            return ""
        for _ in range(PROBES):
            # A probe has zeros as its sender's IP address, so that it does not claim the address.
            if self._is_arp:
                self._send_arp(_ARP_REQUEST, bytes(4), _NOBODY)
            else:
                # The solicited-node multicast group, which the holder of the address listens to.
                group = IPv6Address("ff02::1:ff00:0").packed[:13] + self._ip[13:]
                self._send_ndp(_SOLICITATION, 0, bytes(16), group, b"")
            deadline = time.monotonic() + PROBE_TIME
            while True:
                left = deadline - time.monotonic()
                if left <= 0:
                    break
                self._socket.settimeout(left)
                try:
                    frame = self._socket.recv(_FRAME_MAX)
                except TimeoutError:
                    break
                if found := self._answering(frame):
                    return found.hex(":")
        return ""

    def _answering(self, frame: bytes) -> bytes:
        """Return the Ethernet address of the sender if it says that it has the address."""
        source = frame[6:12]
        body = frame[_FRAME.size :]
        if source == self._own_mac:
            return b""
        if self._is_arp:
            if len(body) < _ARP_PACKET.size:
                return b""
            *_, sender, ip, _, _ = _ARP_PACKET.unpack_from(body)
            return bytes(sender) if ip == self._ip else b""
        head = _IPV6_HEADER.size
        # Byte 6 of the IPv6 header names the protocol. The ICMPv6 message begins with its type
        # (0x88 is `_ADVERTISEMENT`), and has the advertised address in bytes 8 to 23.
        is_answer = body[6:7] == bytes([_ICMPV6]) and body[head : head + 1] == b"\x88"
        return source if is_answer and body[head + 8 : head + 24] == self._ip else b""

    def _send_arp(self, operation: int, sender_ip: bytes, target_mac: bytes) -> None:
        # The constants say: Ethernet, IPv4, and their address sizes.
        body = _ARP_PACKET.pack(
            1, 0x0800, 6, 4, operation, self._own_mac, sender_ip, target_mac, self._ip
        )
        self._socket.send(_FRAME.pack(_ALL_ETHERNET, self._own_mac, _ARP) + body)

    def _send_ndp(
        self, kind: int, flags: int, source: bytes, destination: bytes, options: bytes
    ) -> None:
        body = struct.pack("!BBHL", kind, 0, 0, flags) + self._ip + options
        pseudo = source + destination + struct.pack("!LL", len(body), _ICMPV6)
        body = body[:2] + struct.pack("!H", _checksum(pseudo + body)) + body[4:]
        # Neighbours ignore a packet whose hop limit is not 255: it may have crossed a router.
        header = _IPV6_HEADER.pack(6 << 28, len(body), _ICMPV6, 255, source, destination)
        # The Ethernet address of an IPv6 multicast group, RFC 2464.
        group = b"\x33\x33" + destination[-4:]
        self._socket.send(_FRAME.pack(group, self._own_mac, _IPV6) + header + body)


def _checksum(data: bytes) -> int:
    """Return the checksum of the internet protocols, RFC 1071."""
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    total = (total & 0xFFFF) + (total >> 16)
    return ~(total + (total >> 16)) & 0xFFFF

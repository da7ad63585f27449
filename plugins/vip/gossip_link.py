"""`GossipLink`: the interface on which this member gossips, and whether it has a carrier."""

from contextlib import suppress
from ipaddress import ip_interface

from . import kernel


class GossipLink:
    """Remembers the interface: a network manager may remove its address with the carrier."""

    def __init__(self) -> None:
        self._ip = ""
        self._interface = ""
        """Empty if no interface has had the advertised address, as behind a NAT."""

    def locate(self, ip: str) -> None:
        """Find the interface that has the member's advertised address, if that is a new one."""
        if ip == self._ip:
            return
        with suppress(OSError):
            found = kernel.find(ip_interface(ip))
            self._interface = "" if found is None else found.interface
            self._ip = ip

    def is_down(self) -> bool:
        """Whether the interface is known, and has no carrier."""
        return bool(self._interface) and not kernel.has_carrier(self._interface)

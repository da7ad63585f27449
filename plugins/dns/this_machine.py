"""`ThisMachine`: tells clients on this machine from others."""

from collections.abc import Callable, Collection
from ipaddress import ip_address

from serfd.hooks import netlink_request

MAX_AGE = 1.0
"""Seconds for which the machine's addresses are used before they are read again."""

# Numbers of rtnetlink(7).
_GET_ADDRESSES = 22
_HEAD_SIZE = 8
_IFA_ADDRESS = 1
_IFA_LOCAL = 2


class ThisMachine:
    """Knows this machine's IP addresses, since a local client may send from any of them."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        """`seconds` is the clock."""
        self._seconds = seconds
        self._addresses: Collection[str] = ()
        self._expires_at = float("-inf")

    def has(self, host: str) -> bool:
        """Whether an IP address is one of this machine's."""
        if is_loopback(host):
            return True
        now = self._seconds()
        if now >= self._expires_at:
            self._addresses = _own_addresses()
            self._expires_at = now + MAX_AGE
        return host.removeprefix("::ffff:") in self._addresses


def is_loopback(host: str) -> bool:
    """Whether an IP address belongs to this machine alone."""
    return host == "::1" or host.removeprefix("::ffff:").startswith("127.")


def _own_addresses() -> set[str]:
    """Return all but the link-local ones, which a machine on another link may have too."""
    try:
        entries = netlink_request(_GET_ADDRESSES, bytes(_HEAD_SIZE))
    except OSError:  # a sandbox forbids netlink, or no descriptor is left
        return set()
    # On a point-to-point link, IFA_ADDRESS is the address of the other end.
    found = (ip_address(values.get(_IFA_LOCAL) or values[_IFA_ADDRESS]) for _, values in entries)
    return {str(address) for address in found if not address.is_link_local}

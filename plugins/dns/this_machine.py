"""`ThisMachine`: tells clients on this machine from others."""

from collections.abc import Callable, Collection
from ipaddress import ip_address

from serfd.hooks._bundled import link_addresses

MAX_AGE = 1.0
"""Seconds for which the machine's addresses are used before they are read again."""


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
        found = [ip_address(entry.packed) for entry in link_addresses()]
    except OSError:  # a sandbox forbids netlink, or no descriptor is left
        return set()
    return {str(address) for address in found if not address.is_link_local}

"""The addresses that members may have (spec/gossip 5.8)."""

from collections.abc import Sequence
from functools import lru_cache
from ipaddress import IPv6Address, ip_address, ip_network

from serfd.config.value_checks import Network


class AllowList:
    """The networks whose addresses are allowed; without any, every address is."""

    def __init__(
        self, networks: Sequence[Network] = (), *, refuses_strangers: bool = False
    ) -> None:
        """`networks`: IPv4 networks in IPv4 form."""
        self._networks = tuple(networks)
        self.refuses_strangers = refuses_strangers
        """Whether a node with a private address refuses public senders that are no members."""

    def refusal(self, address: bytes | str) -> str | None:
        """Why an address is not allowed, or None: 4 or 16 bytes, or a string from a socket."""
        if not self._networks:
            return None
        try:
            ip = ip_address(address)
        except ValueError:
            return f"{address!r} is not an address"
        if isinstance(ip, IPv6Address) and ip.ipv4_mapped is not None:
            ip = ip.ipv4_mapped
        if any(ip in network for network in self._networks):
            return None
        return f"{ip} is not in cidrs_allowed"


# Python's `is_private` lacks the addresses of carrier-grade NAT, which VPNs use.
_PRIVATE_NETWORKS = (
    "10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12", "192.0.0.0/24",
    "192.168.0.0/16", "198.18.0.0/15", "240.0.0.0/4", "::1/128", "fc00::/7", "fe80::/10",
)  # fmt: skip
_PRIVATE = AllowList([ip_network(network) for network in _PRIVATE_NETWORKS])


@lru_cache(maxsize=8192)  # each packet is checked, and parsing takes longer than its decoding
def is_private(address: bytes | str) -> bool:
    """Whether the internet does not route an address: 4 or 16 bytes, or a string from a socket."""
    return _PRIVATE.refusal(address) is None

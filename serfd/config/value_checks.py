"""Settings whose strings have a syntax of their own: networks, keys, mDNS names, socket paths."""

import binascii
import re
from collections.abc import Collection, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import TypeAlias

from serfd.base.address import SOCKET_PATH_MAX
from serfd.base.user_files import trimmed

LABEL_SIZE_MAX = 255
"""Bytes. The header has one byte for the length (spec/gossip 3.5)."""
KEY_SIZES = (16, 24, 32)
"""Bytes of a key: AES-128, 192 or 256."""
DISCOVER_SIZE_MAX = 57
"""Bytes of `discover`. With the prefix `_serf_` it is one label of a DNS name."""

Network: TypeAlias = IPv4Network | IPv6Network

_KEYGEN = "`serfctl keygen` prints a good key"
_SOCKET_MODE = re.compile(r"0?[0-7]{3}", re.ASCII)
_LINE_ENDS = dict.fromkeys(map(ord, "\r\n"))


def check_choice(key: str, value: str, choices: Collection[str], *, upper: bool = False) -> None:
    """Raise ValueError if `value` is not one of `choices`; with `upper` in either case."""
    if (value.upper() if upper else value) not in choices:
        raise ValueError(f"{key} {value!r} is unknown, expected one of {', '.join(choices)}")


def check_discovery(name: str) -> None:
    """Raise ValueError if `name`, a value of `discover`, cannot be part of a DNS name."""
    labels = [len(label) for label in name.encode("utf-8", "surrogateescape").split(b".")]
    if sum(labels) > DISCOVER_SIZE_MAX or not all(labels):
        raise ValueError(
            f"discover {name!r} cannot be part of a DNS name: expected at most "
            f"{DISCOVER_SIZE_MAX} bytes of UTF-8, and none of the parts between dots empty"
        )


def check_label(label: str) -> None:
    """Raise ValueError if `label`, a value of `cluster_label`, is too long."""
    size = len(label.encode("utf-8", "surrogateescape"))
    if size > LABEL_SIZE_MAX:
        raise ValueError(
            f"cluster_label has {size} bytes of UTF-8, at most {LABEL_SIZE_MAX} are allowed"
        )


def check_socket_mode(mode: str) -> None:
    """Raise ValueError if `mode` is not the octal mode of a file."""
    if not _SOCKET_MODE.fullmatch(mode):
        raise ValueError(f"rpc_socket_mode {mode!r} is not a mode like '0600' or '0660'")


def check_socket_path(path: str) -> None:
    """Raise ValueError if a unix socket for RPC cannot have this path."""
    if not path.startswith("/") or "\0" in path:
        raise ValueError(
            f"rpc_addr {'unix:' + path!r}: expected an absolute path, "
            "like 'unix:/run/serfd/rpc.sock'"
        )
    size = len(path.encode("utf-8", "surrogateescape"))
    if size > SOCKET_PATH_MAX:
        raise ValueError(
            f"rpc_addr: the path of the socket has {size} bytes, at most {SOCKET_PATH_MAX} are "
            "allowed: choose a shorter one, like 'unix:/run/serfd/rpc.sock'"
        )


def parse_networks(entries: Sequence[str], *, key: str) -> tuple[Network, ...]:
    """Parse `10.0.0.0/8`, `fd00::/8`, `10.0.0.7`; IPv4-mapped networks become IPv4 networks.

    Raises ValueError, which names the invalid entry.
    """
    networks: list[Network] = []
    for entry in entries:
        try:
            network = ip_network(entry, strict=False)
        except ValueError:
            raise ValueError(
                f"{key}: {entry!r} is not a network like '10.0.0.0/8' or 'fd00::/8'"
            ) from None
        if isinstance(network, IPv6Network) and network.prefixlen >= 96:
            mapped = network.network_address.ipv4_mapped
            if mapped is not None:
                network = IPv4Network((mapped, network.prefixlen - 96))
        networks.append(network)
    return tuple(networks)


def chosen_network(host: str, *, key: str) -> Network | None:
    """Return the network that stands for a host in `bind` or `advertise`. Raises ValueError."""
    address, slash, _ = host.partition("/")
    if not slash:
        return None
    (network,) = parse_networks([host], key=key)
    if network.network_address not in parse_networks([address], key=key)[0]:
        raise ValueError(f"{key} {host!r}: expected the address {address} or the network {network}")
    return network


def decode_key(text: str, *, what: str) -> bytes:
    """Decode an encryption key from base64. Raises ValueError, which does not repeat the key.

    Line ends are ignored, as in Go: keys come from files and from other programs' output.
    """
    try:
        key = binascii.a2b_base64(trimmed(text).translate(_LINE_ENDS), strict_mode=True)
    except ValueError:
        has_outer_spaces = text.strip() != text.strip("\r\n")
        advice = "remove the spaces around it" if has_outer_spaces else _KEYGEN
        raise ValueError(f"{what} is not base64; {advice}") from None
    if len(key) not in KEY_SIZES:
        raise ValueError(f"{what} holds {len(key)} bytes, expected 16, 24 or 32; {_KEYGEN}")
    return key


def is_service_address(text: str) -> bool:
    """Whether this is an IP address or a host name that others can connect to."""
    try:
        return not ip_address(text).is_unspecified and "%" not in text
    except ValueError:
        name = r"(?![0-9.]+$)[\w-]{1,63}(\.[\w-]{1,63})*\.?"
        return len(text) <= 253 and re.fullmatch(name, text, re.ASCII) is not None

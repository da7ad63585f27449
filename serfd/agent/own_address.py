"""Which address this node binds and advertises, and which it moves to when the host loses it."""

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address

from serfd.base.address import GOSSIP_PORT, map_ipv4, split_service, unmap_host
from serfd.base.errors import ConfigError, UnavailableError
from serfd.config.settings import Config
from serfd.config.value_checks import chosen_network
from serfd.protocol.effects import Address
from serfd.system.net import interfaces
from serfd.system.net.interfaces import Candidate
from serfd.system.net.sockets import ANYWHERE, resolve_address

CHECK_INTERVAL = 2.0
"""Seconds between two checks that the host still has the addresses; less than a suspicion takes."""

_WILDCARDS = (ANYWHERE, "::")

_log = logging.getLogger("serfd.agent")


@dataclass(eq=False, repr=False)
class OwnAddress:
    """The IP address and port of `bind` or `advertise`."""

    host: str
    port: int
    suits: Callable[[Candidate], bool] | None = None

    def __post_init__(self) -> None:
        """`suits`: whether an address may take this one's place; None if the user named it."""
        self.is_watched = False
        """Whether the host can lose it, unlike a wildcard, loopback, or a router's address."""
        if not (self.host in _WILDCARDS or ip_address(self.host).is_loopback):
            with suppress(UnavailableError):  # a sandbox may forbid netlink
                self.is_watched = bool(interfaces.holder_of(self.host))

    def current(self, config: Config) -> str:
        """Return the address, or its successor if it is gone. Raises UnavailableError."""
        if not self.is_watched or interfaces.holder_of(self.host):
            return self.host
        gone = f"this host no longer has the address {self.host}"
        if self.suits is None:
            raise UnavailableError(gone)
        allowed = config.allowed_networks
        for candidate in filter(self.suits, interfaces.candidates()):
            ip = candidate.address.ip
            is_alike = ip.version == ip_address(self.host).version and not ip.is_loopback
            if is_alike and (not allowed or any(ip in network for network in allowed)):
                return str(ip)
        raise UnavailableError(f"{gone}, nor one to take its place")


def bind_address(config: Config) -> OwnAddress:
    """Return the address to listen on for gossip. Raises ConfigError."""
    name = config.interface
    own = _configured("bind", config.bind, GOSSIP_PORT, name)
    if name:
        first = interfaces.interface_address(name)
        if own.host == ANYWHERE:
            return OwnAddress(first, own.port, lambda candidate: candidate.interface == name)
        if own.host not in map(str, interfaces.addresses_of(name)):
            raise UnavailableError(f"interface {name!r} has no address {own.host!r} (bind)")
    return own


def advertised_address(
    config: Config, bound: OwnAddress, *, only_check: bool = False, as_serf: bool = False
) -> OwnAddress:
    """Return the address that other members are given. Raises ConfigError.

    `only_check`: settings that leave the choice to serfd are valid even on a machine that has no
    private address, such as one that builds an image. Then this warns, and returns loopback.
    `as_serf`: an `advertise` without a port gets Serf's default instead of the bound port.
    """
    # The address is that of `advertise`, or else that of `bind`, or if both are wildcards the
    # host's private one. The port 0 stands for none so far, and becomes the bound port below.
    own = _configured("advertise", config.advertise, 0)
    if unmap_host(own.host) not in _WILDCARDS:
        _, written_port = split_service(config.advertise, key="advertise")
        if as_serf and own.suits is None and not written_port:
            own.port = GOSSIP_PORT
            if bound.port != own.port:
                _log.warning(
                    "advertise has no port, so it is %s, but this node listens on port %d",
                    Address(own.host, own.port),
                    bound.port,
                )
    elif unmap_host(bound.host) not in _WILDCARDS:
        own = OwnAddress(bound.host, own.port, bound.suits)
    else:
        try:
            own = _private(own.port)
        except UnavailableError as error:
            if not only_check:
                raise
            _log.warning("serfd would not start on this machine now: %s", error)
            own = OwnAddress("127.0.0.1", own.port)
    own.port = own.port or bound.port
    if ip_address(own.host).is_multicast or own.host == "255.255.255.255":
        raise ConfigError(f"cannot advertise {own.host}: expected the address of a single host")
    return own


def as_gossiped(config: Config, bound: OwnAddress, advertised: str) -> bytes:
    """Return the advertised address packed as HashiCorp's Serf would (spec/gossip 13.1)."""
    packed = ip_address(advertised).packed
    # Serf sends an IPv4 address in 16 bytes if it has chosen it for a bind to 0.0.0.0.
    is_mapped = bound.host == ANYWHERE and not config.advertise and len(packed) == 4
    return map_ipv4(packed) if is_mapped else packed


def _configured(key: str, text: str, default_port: int, interface: str = "") -> OwnAddress:
    """Resolve `text`, the value of the setting `key`, whose host may be given as a network."""
    host, service = split_service(text, key=key)
    try:
        network = chosen_network(host, key=key)
    except ValueError as error:
        raise ConfigError(str(error)) from None
    if network is None:
        return OwnAddress(*resolve_address(key, text, default_port=default_port))
    _, port = resolve_address(key, f":{service}", default_port=default_port)
    return OwnAddress(
        interfaces.address_in(network, key=key, interface=interface),
        port,
        lambda candidate: (
            candidate.address.ip in network and interface in ("", candidate.interface)
        ),
    )


def _private(port: int) -> OwnAddress:
    """Return the host's private address, with the rule for a successor if the host loses it.

    A successor must be private too, and be on the same interface, or on one with the default route
    if this address's interface has it.
    """
    host = interfaces.private_address()
    if why := interfaces.reachability_warning(host):
        _log.warning("%s", why)
    homes = [
        candidate for candidate in interfaces.candidates() if str(candidate.address.ip) == host
    ]

    def suits(each: Candidate) -> bool:
        # Not just any private address: between DHCP leases, a container bridge may be the best.
        return each.is_private and any(
            each.interface == home.interface or (each.has_default_route and home.has_default_route)
            for home in homes
        )

    return OwnAddress(host, port, suits)

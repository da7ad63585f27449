"""Resolves names to addresses without blocking the reactor."""

import logging
import re
import socket
from collections.abc import Sequence
from itertools import product
from pathlib import Path
from typing import Any

from twisted.internet.abstract import isIPAddress
from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.error import CannotListenError, ConnectError, ConnectionClosed
from twisted.internet.interfaces import (
    IAddress,
    IHostResolution,
    IReactorPluggableNameResolver,
    IResolutionReceiver,
)
from zope.interface import implementer
lazy from twisted.names import dns
lazy from twisted.names.client import Resolver
lazy from twisted.names.error import DNSQueryTimeoutError

from serfd.base.address import split_address
from serfd.protocol.effects import Address
from serfd.system.net.system_resolver import SystemResolver

ADDRESSES_MAX = 256
"""At most this many addresses are used for one name; further ones are ignored."""
SRV_TARGETS_MAX = 32
"""At most this many targets of an SRV answer are looked up; further ones are ignored."""
SRV_WAITS = (1, 2, 4)
"""Seconds to wait for each name server before asking the next one, in each round of tries."""
SRV_TIMEOUT = 15.0
"""Seconds for the whole lookup of an SRV name, with all name servers together."""

_log = logging.getLogger("serfd.agent")
_RESOLV_CONF = Path("/etc/resolv.conf")
_DNS_PORT = 53


async def resolve(
    reactor: Any, text: str, *, default_port: int, servers: Sequence[tuple[str, int]] = ()
) -> list[Address]:
    """Return all addresses of `host`, `host:port` or `[v6]:port`, optionally prefixed by `NAME/`.

    A host whose first label starts with `_`, like `_serf._tcp.example.org`, is looked up as DNS SRV
    (RFC 2782): the result is the addresses of its targets with their ports, best priority first.
    `reactor` must provide `IReactorPluggableNameResolver`. `servers` are the addresses and ports of
    the name servers for SRV lookups, by default the system's.

    Raises ValueError if `text` is invalid or the name does not resolve (spec/gossip 11.1).
    """
    host, port = split_target(text, default_port=default_port)
    if not host.startswith("_"):
        return [Address(found, port) for found in await _addresses_of(reactor, host)]
    found: dict[Address, None] = {}
    for target, port in await _targets_of(reactor, host, servers or _system_servers()):
        try:
            addresses = await _addresses_of(reactor, target)
        except ValueError as error:
            _log.debug("ignoring a target of %s: %s", host, error)
            continue
        found |= dict.fromkeys(Address(address, port) for address in addresses)
    if not found:
        raise ValueError(f"lookup {host}: none of its targets has an address")
    return list(found)[:ADDRESSES_MAX]


def split_target(text: str, *, default_port: int) -> tuple[str, int]:
    """Return the host and the port of what `resolve` takes. Raises ValueError if it is invalid."""
    if text.startswith(("exec=", "provider=")):
        raise ValueError('to ask a program, put retry_join = ["exec=COMMAND"] in the configuration')
    name, slash, rest = text.partition("/")
    if slash and not name:
        raise ValueError("empty node name provided")
    if "/" in rest or re.fullmatch(r"\d+]?(:\d+)?", rest):
        raise ValueError(f"address {text!r} is a network or a URL, expected HOST or HOST:PORT")
    where = rest if slash else text
    if "," in where:
        raise ValueError(f"address {text!r} has a comma, expected one address in each entry")
    host, port = split_address(where, default_port=default_port, key="address")
    if not host:
        raise ValueError(f"address {text!r} has no host")
    if host.startswith("_") and host != where:
        raise ValueError(f"address {text!r} has a port, but an SRV record has its own")
    return host, port


async def _addresses_of(reactor: IReactorPluggableNameResolver, host: str) -> list[str]:
    """Look a host up with the reactor's resolver. Raises ValueError if there is no address."""
    if isIPAddress(host):
        return [host]  # a lookup would first import the codec for international names
    resolver = reactor.nameResolver
    why = "no such host"
    found: Sequence[Any] = ()
    try:
        host.encode("idna")
        if isinstance(resolver, SystemResolver):
            found = await resolver.look_up(host)
        else:
            receiver = _Receiver()
            resolver.resolveHostName(receiver, host)
            found = await receiver.done
    except socket.gaierror as error:
        if error.errno == socket.EAI_AGAIN:  # no name server answered: the name may exist
            why = (error.strerror or "").lower()
    except ValueError:
        pass  # the name is malformed
    except (OSError, RuntimeError) as error:  # too many open files, or threads
        why = str(error)
    if not found:
        raise ValueError(f"lookup {host}: {why}")
    return list(dict.fromkeys(address.host for address in found))[:ADDRESSES_MAX]


async def _targets_of(
    reactor: Any, name: str, servers: Sequence[tuple[str, int]]
) -> list[tuple[str, int]]:
    """Return the targets of an SRV name with their ports, best first. Raises ValueError if none."""
    looking = Deferred.fromCoroutine(_ask_in_turn(reactor, name, servers))
    try:
        records = await looking.addTimeout(SRV_TIMEOUT, reactor)
    except TimeoutError:
        raise ValueError(f"lookup {name}: i/o timeout") from None
    # Within a priority, the greatest weight first. There is no load to spread: all are joined.
    records.sort(key=lambda record: (record.priority, -record.weight))
    targets = [
        (record.target.name.decode("ascii", "replace"), record.port)
        for record in records
        if record.target.name and record.port
    ]
    if not targets:
        raise ValueError(f"lookup {name}: no such host")
    return targets[:SRV_TARGETS_MAX]


async def _ask_in_turn(reactor: Any, name: str, servers: Sequence[tuple[str, int]]) -> list[Any]:
    """Return the SRV records from the first server that knows whether there are any.

    As in glibc, a server that is silent, fails, refuses or does not recurse is passed over, and a
    truncated answer is fetched over TCP from the server that gave it. Raises ValueError.
    """
    try:
        queries = [dns.Query(name.encode("idna"), dns.SRV)]
    except UnicodeError:
        return []
    why = "i/o timeout"
    for wait, server in product(SRV_WAITS, servers):
        resolver: Any = Resolver(servers=[server], reactor=reactor)
        try:
            reply = await resolver.queryUDP(queries, timeout=(wait,))
            if reply.trunc:
                reply = await resolver.queryTCP(queries, wait).addTimeout(wait, reactor)
        except TimeoutError, DNSQueryTimeoutError:
            continue
        except (OSError, ValueError, CannotListenError, ConnectError, ConnectionClosed) as error:
            why = str(error)
            continue
        finally:
            # A connection that is established only now has nobody to close it.
            resolver.factory.buildProtocol = lambda address: None
            for connection in resolver.connections:
                connection.transport.loseConnection()
        is_referral = not (reply.answers or reply.auth or reply.recAv)
        if reply.rCode == dns.ENAME or (reply.rCode == dns.OK and not is_referral):
            return [answer.payload for answer in reply.answers if answer.type == dns.SRV]
        why = "server misbehaving"
    raise ValueError(f"lookup {name}: {why}")


def _system_servers() -> list[tuple[str, int]]:
    """Return the name servers in resolv.conf(5), or this host if there are none, as specified."""
    try:
        lines = _RESOLV_CONF.read_text(errors="replace").splitlines()
    except OSError:
        lines = []
    words = [line.split() for line in lines]
    found = [(line[1], _DNS_PORT) for line in words if line[0:1] == ["nameserver"] and line[1:]]
    return found or [("127.0.0.1", _DNS_PORT)]


@implementer(IResolutionReceiver)
class _Receiver:
    """Collects the answer of a resolver other than ours: an application's, or a simulated one."""

    def __init__(self) -> None:
        self.done: Deferred[list[IAddress]] = Deferred()
        self._addresses: list[IAddress] = []

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        """Do nothing; Twisted's interface requires this method."""

    def addressResolved(self, address: IAddress) -> None:
        """Add an address."""
        self._addresses.append(address)

    def resolutionComplete(self) -> None:
        """Return all addresses to the caller."""
        self.done.callback(self._addresses)

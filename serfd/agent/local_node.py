"""`LocalNode`: this process's node of the cluster, built from the configuration.

The daemon and applications that embed serfd have it in common.
"""

import logging
import os
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack
from random import Random
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThreadPool

from serfd.address import GOSSIP_PORT, map_ipv4
from serfd.agent.agent import Agent
from serfd.config.settings import Config
from serfd.config.value_checks import decode_key
from serfd.effects import Address
from serfd.errors import CommandError, ConfigError, UnavailableError
from serfd.events import ip_text
from serfd.metrics import Metrics
from serfd.net.driver import Driver
from serfd.net.interfaces import (
    addresses_of,
    interface_address,
    private_address,
    reachability_warning,
)
from serfd.net.sockets import ANYWHERE, bind_gossip, resolve_address
from serfd.net.transport import AcceptFactory, PacketProtocol, UdpPort
from serfd.serf.node import Node
from serfd.storage.keyring_file import KeyringFile, RotatedKeys, load_keyring
from serfd.storage.snapshot_file import SnapshotFile
from serfd.storage.tags_file import load_tags
from serfd.wire.sealing import Keyring

_log = logging.getLogger("serfd.agent")


class LocalNode:
    """A node with its sockets, its files, its driver and its agent."""

    def __init__(
        self,
        config: Config,
        reactor: Any,
        metrics: Metrics,
        *,
        stop: Callable[[str], None],
        shut_down: Callable[[], None] = lambda: None,
        only_check: bool = False,
    ) -> None:
        """Build everything. Nothing is sent or received before `start`.

        Files that are only read come first, then the sockets, which must be free, and last the
        files that are written, so that a start that fails has changed nothing. Raises ConfigError.

        Args:
            config: the configuration.
            reactor: Twisted's.
            metrics: where the node counts.
            stop: called with the reason if the node must not continue.
            shut_down: stops the process; see `Agent`.
            only_check: open no sockets and no files that are written. Such a node cannot start.
        """
        self._reactor = reactor
        keyring, self._key_file = _keyring(config, reactor)
        tags = load_tags(config.tags_file) if config.tags_file else None
        host, port = _gossip_address(config)
        snapshot: SnapshotFile | None = None
        with ExitStack() as opened:
            if not only_check:
                self._tcp, self._udp = map(opened.enter_context, bind_gossip(host, port))
                port = self._tcp.getsockname()[1]
            self.bound = Address(host, port)
            """The address to which the gossip sockets are bound."""
            self.advertised = _advertised_address(config, host, port)
            """The IP address, in the bytes of real agents, and the port that others are given."""
            _warn_of_address(config, host, self.advertised[0])
            if config.snapshot_path and not only_check:
                snapshot = SnapshotFile(config.snapshot_path, reactor, self._in_thread, metrics)
                opened.callback(snapshot.close)
            self.core = _build_node(
                config,
                self.advertised,
                keyring,
                tags,
                metrics,
                now=reactor.seconds(),
                remembered=snapshot.lines() if snapshot is not None else None,
            )
            _ = opened.pop_all()
        self.driver = Driver(
            self.core,
            reactor,
            save_keyring=self._key_file.save,
            stop=stop,
            snapshot=snapshot,
        )
        self.agent = Agent(config, self.core, self.driver, reactor, port=port, shut_down=shut_down)
        self._ports: list[Any] = []

    def start(self) -> None:
        """Begin to send and receive, and to publish events."""
        if isinstance(self._key_file, RotatedKeys):
            self._key_file.record_edit()
        tcp, udp = self._tcp, self._udp
        with tcp, udp:  # Twisted has its own copies
            self._ports = [
                self._reactor.adoptStreamPort(tcp.fileno(), tcp.family, AcceptFactory(self.driver)),
                port := UdpPort(udp.dup(), PacketProtocol(self.driver), self._reactor),
            ]
            is_ipv6 = udp.family == socket.AF_INET6
        self.driver.start(port, self.agent.publish, is_ipv6=is_ipv6)

    def stop(self, reason: str = "the agent is shutting down") -> None:
        """Stop without leaving the cluster; all sockets are closed in the next turn of the reactor.

        Commands fail with `reason` from now on.
        """
        self.driver.stop(reason)
        for port in self._ports:
            _ = port.stopListening()
        self._ports.clear()
        self._tcp.close()
        self._udp.close()

    def _in_thread(self, function: Callable[..., Any], *args: Any) -> "Deferred[Any]":
        return deferToThreadPool(self._reactor, self._reactor.getThreadPool(), function, *args)


def _build_node(
    config: Config,
    advertised: tuple[bytes, int],
    keyring: Keyring,
    tags: dict[str, str] | None,
    metrics: Metrics,
    *,
    now: float,
    remembered: list[str] | None = None,
) -> Node:
    """Build the node. Raises ConfigError if its tags are too long.

    Args:
        config: the configuration.
        advertised: the address and port that other members are given.
        keyring: the encryption keys.
        tags: those of the tags file; None if there is no such file.
        metrics: where the node counts.
        now: the reactor's time in seconds.
        remembered: the lines of the snapshot, if there is one.
    """
    seed = int.from_bytes(os.urandom(8), "big")
    _log.debug("seed of the protocol's choices: %d", seed)
    try:
        return Node(
            config,
            name=config.node_name or socket.gethostname(),
            addr=advertised[0],
            port=advertised[1],
            keyring=keyring,
            now=now,
            rng=Random(seed),
            nonce=lambda: os.urandom(12),
            tags=tags,
            remembered=remembered,
            metrics=metrics,
            epoch=time.time() - now,  # noqa: TID251 - a date, not a duration
        )
    except CommandError as error:
        raise ConfigError(str(error)) from None


def _gossip_address(config: Config) -> tuple[str, int]:
    """Return the IP address and port to listen on for gossip. Raises ConfigError."""
    host, port = resolve_address("bind", config.bind, default_port=GOSSIP_PORT)
    if config.interface:
        address = interface_address(config.interface)
        if host == ANYWHERE:
            host = address
        elif host not in map(str, addresses_of(config.interface)):
            raise UnavailableError(f"interface {config.interface!r} has no address {host!r} (bind)")
    return host, port


def _advertised_address(config: Config, host: str, port: int) -> tuple[bytes, int]:
    """Return the advertised address, in the bytes of real agents (spec/gossip 13.1), and port."""
    if config.advertise:
        host, port = resolve_address("advertise", config.advertise, default_port=GOSSIP_PORT)
        return _packed(host), port
    if host == ANYWHERE:
        address = _packed(private_address())
        return map_ipv4(address) if len(address) == 4 else address, port
    return _packed(private_address() if host == "::" else host), port


def _warn_of_address(config: Config, host: str, advertised: bytes) -> None:
    """Warn if other members probably cannot reach the automatically chosen address."""
    if (
        not config.advertise
        and host in (ANYWHERE, "::")
        and (why := reachability_warning(ip_text(advertised)))
    ):
        _log.warning("%s", why)


def _packed(ip: str) -> bytes:
    return socket.inet_pton(socket.AF_INET6 if ":" in ip else socket.AF_INET, ip)


def _keyring(config: Config, reactor: Any) -> tuple[Keyring, KeyringFile]:
    """Return the keys, and the file for their changes. Raises ConfigError, which shows no key."""
    if config.encrypt_key:
        keys = [decode_key(config.encrypt_key, what="encrypt_key")]
        if config.state_dir:
            rotated = RotatedKeys(config.state_dir, keys[0], reactor)
            return Keyring(rotated.keys), rotated
    else:
        keys = load_keyring(config.keyring_file) if config.keyring_file else []
    return Keyring(keys), KeyringFile(config.keyring_file, reactor)

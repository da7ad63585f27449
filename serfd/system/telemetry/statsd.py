"""Sends metrics to a statsd server over UDP."""

import os
import socket
from collections.abc import Iterator, Sequence
from math import inf
from typing import Final

from twisted.internet.defer import Deferred, succeed

from serfd.base.metrics import Metrics
from serfd.config.settings import METRICS_PORT
from serfd.protocol.effects import Address
from serfd.system.net.resolve import resolve
from serfd.system.tasks import Tasks
from serfd.system.telemetry.sinks import RETRY_MAX, LineBuffer, OutageLog, Reactor

DATAGRAM_MAX: Final = 1400
"""The most bytes of lines that are packed into one datagram."""
LOOK_UP_INTERVAL: Final = 60.0
"""Seconds after which the server's name is looked up again, because the server may have moved."""


class Statsd:
    """A statsd server. Over UDP, nothing shows whether it receives what is sent."""

    def __init__(self, address: str, metrics: Metrics, reactor: Reactor) -> None:
        """`address`: host and port."""
        self._address = address
        self._reactor = reactor
        self._waiting = LineBuffer(metrics, "agent.statsd.dropped")
        self._outage = OutageLog(f"statsd at {address}")
        self._target: Address | None = None
        self._socket: socket.socket | None = None
        self._look_up_due = 0.0
        self._lookups = Tasks()

    def send(self, lines: Sequence[bytes]) -> None:
        """Send the lines in datagrams, as soon as the name is resolved."""
        self._waiting.add(lines)
        if self._reactor.seconds() >= self._look_up_due:
            self._look_up_due = inf  # no second lookup while this one runs
            _ = self._lookups.start(self._look_up(), "Looking up the statsd server")
        self._send_waiting()

    def stop(self) -> Deferred[None]:
        """Send nothing more; lines that still wait are lost."""
        self._lookups.close()
        if self._socket is not None:
            self._socket.close()
            self._socket = None
        return succeed(None)

    async def _look_up(self) -> None:
        try:
            await self._find_target()
        except (ValueError, OSError) as error:
            self._look_up_due = self._reactor.seconds() + RETRY_MAX
            self._outage.failed(str(error))
        else:
            self._send_waiting()

    async def _find_target(self) -> None:
        found = await resolve(self._reactor, self._address, default_port=METRICS_PORT)
        self._look_up_due = self._reactor.seconds() + LOOK_UP_INTERVAL
        if self._target not in found:
            # IPv4 first: many servers that have both addresses listen on IPv4 only, and over UDP
            # no error would show it.
            target = min(found, key=lambda address: ":" in address.host)
            family = socket.AF_INET6 if ":" in target.host else socket.AF_INET
            opened = socket.socket(family, socket.SOCK_DGRAM)
            opened.settimeout(0)
            if self._socket is not None:
                self._socket.close()
            self._socket = opened
            self._target = target

    def _send_waiting(self) -> None:
        if self._socket is None or self._target is None:
            return
        for datagram in datagrams(self._waiting.take()):
            try:
                self._socket.sendto(datagram, self._target)
            except OSError as error:
                self._waiting.count_dropped(datagram.count(b"\n"))
                self._outage.failed(os.strerror(error.errno or 0))
            else:
                self._outage.succeeded()


def datagrams(lines: Sequence[bytes]) -> Iterator[bytes]:
    """Pack the lines, in order, into as few datagrams of at most `DATAGRAM_MAX` as possible.

    A line that is longer by itself is a datagram of its own.
    """
    packed = b""
    for line in lines:
        if packed and len(packed) + len(line) > DATAGRAM_MAX:
            yield packed
            packed = b""
        packed += line
    if packed:
        yield packed

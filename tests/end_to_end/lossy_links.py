"""Hosts joined by the simulator's network: real packets, lost and delayed as it decides.

Each host has a TAP device. What it sends there arrives in this process, which hands it to the
device of the host that it is addressed to, or drops it. The kernel needs no traffic control.
"""

import fcntl
import os
import select
import struct
import subprocess
import threading
import time
from collections.abc import Sequence
from heapq import heappop, heappush
from itertools import count

import pytest

from serfd.sim.faults import Network
from tests.end_to_end.hosts import INTERFACE, Host

_SET_INTERFACE = 0x400454CA
"""TUNSETIFF, see linux/if_tun.h."""
_PLAIN_FRAMES = 0x1002
"""IFF_TAP | IFF_NO_PI."""
_ETHERNET_HEADER = 14
_FRAME_MAX = 1500 + _ETHERNET_HEADER
_LOOK_INTERVAL = 0.1
"""Seconds within which the thread notices that it must stop."""


class LossyLinks(threading.Thread):
    """Forwards packets between hosts 10.9.0.1, 10.9.0.2 and so on, until it is closed.

    `network` knows the hosts by the names in `names`. IP packets of more than `mtu` bytes vanish,
    as in a tunnel that sends no ICMP. The hosts need no ARP, which would not cross a router.
    """

    def __init__(self, network: Network, names: Sequence[str], *, mtu: int = 1500) -> None:
        super().__init__(daemon=True)
        self.hosts: dict[str, Host] = {}
        self._network = network
        self._mtu = mtu
        self._devices: dict[int, str] = {}
        self._by_last_byte: dict[int, tuple[str, int]] = {}
        self._on_the_way: list[tuple[float, int, int, bytes]] = []
        self._numbers = count()
        self._is_over = threading.Event()
        try:
            for number, name in enumerate(names, 1):
                host = self.hosts[name] = Host()
                device = host.call(_new_device)
                self._devices[device] = name
                self._by_last_byte[number] = name, device
                host.ip(f"addr add 10.9.0.{number}/24 dev {INTERFACE}")
                host.ip(f"link set {INTERFACE} address {_mac(number)} up")
                neighbours = (
                    f"ip neighbour add 10.9.0.{other} lladdr {_mac(other)} dev {INTERFACE}"
                    for other in range(1, len(names) + 1)
                )
                host.run("sh", "-ec", "; ".join(neighbours))
        except (OSError, subprocess.CalledProcessError) as error:
            self.close()
            pytest.skip(f"the kernel cannot create a TAP device: {error}")

    def run(self) -> None:
        with select.epoll() as poller:
            for device in self._devices:
                poller.register(device, select.EPOLLIN)
            while not self._is_over.is_set():
                due = self._on_the_way[0][0] if self._on_the_way else float("inf")
                for device, _ in poller.poll(min(max(due - time.monotonic(), 0.0), _LOOK_INTERVAL)):
                    self._take(os.read(device, _FRAME_MAX), self._devices[device])
                self._deliver()

    def close(self) -> None:
        self._is_over.set()
        if self.is_alive():
            self.join()
        for host in self.hosts.values():
            host.close()
        for device in self._devices:
            os.close(device)

    def _take(self, frame: bytes, source: str) -> None:
        if len(frame) - _ETHERNET_HEADER > self._mtu:
            return
        network, is_broadcast = self._network, frame[0] & 1
        for number, (target, device) in self._by_last_byte.items():
            is_meant = target != source if is_broadcast else number == frame[5]
            if is_meant and network.passes(source, target) and not network.loses():
                due = time.monotonic() + network.delay(source, target)
                heappush(self._on_the_way, (due, next(self._numbers), device, frame))

    def _deliver(self) -> None:
        while self._on_the_way and self._on_the_way[0][0] <= time.monotonic():
            _, _, device, packet = heappop(self._on_the_way)
            os.write(device, packet)


def _mac(number: int) -> str:
    return f"02:00:00:00:00:{number:02x}"


def _new_device() -> int:
    """Create a TAP device in the network of this thread."""
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_CLOEXEC)
    fcntl.ioctl(device, _SET_INTERFACE, struct.pack("16sH22x", INTERFACE.encode(), _PLAIN_FRAMES))
    return device

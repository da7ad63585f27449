"""Several hosts at one switch: network namespaces of their own, joined by a bridge.

Nothing outside of them changes, and they disappear with the processes that hold them.
"""

import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from ctypes import CDLL, get_errno
from ipaddress import ip_interface

import pytest

from plugins.vip.kernel import find
from tests.programs import require

INTERFACE = "eth0"
SAMPLE_INTERVAL = 0.02
_NETWORK = 0x40000000
"""CLONE_NEWNET, see setns(2)."""


class Host:
    """A network of its own, in which programs and functions of this process can run.

    The programs can also mount file systems, which nobody else sees.
    """

    def __init__(self) -> None:
        nothing = [require("unshare"), "--net", "--mount", "sh", "-c", "echo; exec sleep infinity"]
        self._process = subprocess.Popen(nothing, stdout=subprocess.PIPE)
        assert self._process.stdout is not None
        if not self._process.stdout.readline():
            pytest.skip("not allowed to create a network")
        self._process.stdout.close()
        self.pid = self._process.pid
        self.prefix = [require("nsenter"), f"--target={self._process.pid}", "--net", "--mount"]
        """The beginning of a command that runs in the namespace."""
        self._thread = ThreadPoolExecutor(1, initializer=self._enter)
        self.ip("link set lo up")

    def ip(self, arguments: str) -> str:
        """Run ip(8)."""
        return self.run(require("ip"), *arguments.split())

    def run(self, *argv: str) -> str:
        """Run a program to its end; return its output."""
        done = subprocess.run(
            [*self.prefix, *argv], check=True, timeout=60, capture_output=True, text=True
        )
        return done.stdout

    def call[T](self, function: Callable[..., T], *args: object) -> T:
        """Call a function in a thread that is in the namespace."""
        return self._thread.submit(function, *args).result()

    def has(self, address: str) -> bool:
        """Whether the kernel has this address at the moment."""
        return (found := self.call(find, ip_interface(address))) is not None and found[
            0
        ] == INTERFACE

    def close(self) -> None:
        self._thread.shutdown()
        self._process.kill()
        self._process.wait()

    def _enter(self) -> None:
        libc = CDLL(None, use_errno=True)
        fd = os.open(f"/proc/{self._process.pid}/ns/net", os.O_RDONLY)
        try:
            assert libc.setns(fd, _NETWORK) == 0, os.strerror(get_errno())
        finally:
            os.close(fd)


class Switch:
    """A bridge with hosts 10.9.0.1, 10.9.0.2 and so on, also fd09::1, fd09::2."""

    def __init__(self) -> None:
        self._host = Host()
        self.hosts: list[Host] = []

    def connect(self, size: int) -> None:
        """Add hosts."""
        self._host.ip("link add br0 type bridge forward_delay 0")
        self._host.ip("link set br0 up")
        for number in range(1, size + 1):
            self.hosts.append(Host())
            self._plug_in(self.hosts[-1], number)

    def part(self, number: int) -> None:
        """Separate a host from all others; its link stays up."""
        self._host.ip(f"link set p{number} nomaster")

    def heal(self, number: int) -> None:
        self._host.ip(f"link set p{number} master br0")

    def close(self) -> None:
        for host in (*self.hosts, self._host):
            host.close()

    def _plug_in(self, host: Host, number: int) -> None:
        self._host.ip(f"link add p{number} type veth peer name {INTERFACE} netns {host.pid}")
        self._host.ip(f"link set p{number} master br0 up")
        host.ip(f"link set {INTERFACE} up")
        host.ip(f"addr add 10.9.0.{number}/24 dev {INTERFACE}")
        host.ip(f"-6 addr add fd09::{number}/64 dev {INTERFACE} nodad")


class Watch:
    """Notes again and again which hosts have an address."""

    def __init__(self, hosts: Sequence[Host], address: str) -> None:
        self._hosts = hosts
        self._address = address
        self._is_over = threading.Event()
        self.seen: list[tuple[float, tuple[bool, ...]]] = []
        """When the answer changed, and whether each host had the address from then on."""
        self._thread = threading.Thread(target=self._look, daemon=True)

    def __enter__(self) -> Watch:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        assert self._thread.is_alive()
        self._is_over.set()
        self._thread.join()

    @property
    def most(self) -> int:
        """The most hosts that had the address at the same time."""
        assert self.seen
        return max(sum(holders) for _, holders in self.seen)

    def _look(self) -> None:
        while not self._is_over.wait(SAMPLE_INTERVAL):
            now, holders = time.monotonic(), self._holders()
            if sum(holders) > 1:
                # The address may have moved between the two questions: ask again.
                again = self._holders()
                holders = tuple(a and b for a, b in zip(holders, again, strict=True))
            if not self.seen or self.seen[-1][1] != holders:
                self.seen.append((now, holders))

    def _holders(self) -> tuple[bool, ...]:
        return tuple(host.has(self._address) for host in self._hosts)


@pytest.fixture
def switch() -> Iterator[Switch]:
    """A switch with three hosts."""
    made = Switch()
    try:
        try:
            made.connect(3)
        except subprocess.CalledProcessError as error:
            pytest.skip(f"the kernel cannot create such a network: {error.stderr}")
        yield made
    finally:
        made.close()

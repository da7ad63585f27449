"""Compares the plugin `dns` with dnsmasq in one run: `python bench/dns.py > table.md`.

Both have the same records on loopback, and are asked in turn by one client that waits for few
answers at a time. Run it on a quiet machine with at least two cores: the client needs one.
"""

import argparse
import socket
import struct
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster import Agent, announce, by_field, free_port, in_turn, row, until

DOMAIN = "serf.internal"
WINDOW = 32
"""Queries that wait for an answer at the same time."""
MEMBERS = 13
"""`announce` gives two of every six the role `web`, so five have it."""
KINDS = ("dnsmasq", "serfd")
SRV, A = 33, 1

CONFIG = """
[gossip]
probe_interval = "1h"       # the members do not exist
[plugins.dns]
listen = "127.0.0.1:{port}"
domain = "{domain}"
[plugins.dns.services.web]
tags = {{ role = "web" }}
port = 8080
"""


def query(name: str, kind: int) -> bytes:
    """Return a query without its ID, for a client that accepts 4,096 bytes."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    opt = struct.pack("!BHHIH", 0, 41, 4096, 0, 0)
    return struct.pack("!5H", 0x0100, 1, 0, 0, 1) + labels + struct.pack("!BHH", 0, kind, 1) + opt


QUERIES = {
    "SRV of 5": query(f"web.service.{DOMAIN}", SRV),
    "A of 1": query(f"node-00000.node.{DOMAIN}", A),
}


@contextmanager
def serfd(port: int) -> Iterator[int]:
    with tempfile.TemporaryDirectory() as folder:
        config = Path(folder, "serfd.toml")
        config.write_text(CONFIG.format(port=port, domain=DOMAIN))
        with Agent("serfd", "n1", f"-config-file={config}") as agent:
            announce(agent, MEMBERS)
            yield agent.process.pid


@contextmanager
def dnsmasq(port: int) -> Iterator[int]:
    names = [f"node-{number:05}.node.{DOMAIN}" for number in range(MEMBERS)]
    webs = [name for number, name in enumerate(names) if number % 6 < 2]
    command = [
        "setpriv", "--pdeathsig=KILL", "dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null",
        "--no-resolv", "--no-hosts", f"--port={port}", "--listen-address=127.0.0.1",
        "--bind-interfaces", f"--local=/{DOMAIN}/",
        *(f"--host-record={name},127.9.0.{number}" for number, name in enumerate(names)),
        *(f"--srv-host=web.service.{DOMAIN},{name},8080,1,1" for name in webs),
    ]  # fmt: skip
    process = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    try:
        yield process.pid
    finally:
        process.kill()
        process.wait()


def cpu(pid: int) -> float:
    """CPU seconds that a process has used, to the nanosecond."""
    tasks = Path(f"/proc/{pid}/task").iterdir()
    return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks) / 1e9


def ask(udp: socket.socket, query: bytes, seconds: float) -> int:
    """Ask for some seconds; return the number of answers."""
    answered = 0
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for number in range(WINDOW):
            udp.send(number.to_bytes(2, "big") + query)
        for _ in range(WINDOW):
            udp.recv(4096)
        answered += WINDOW
    return answered


def measure(kind: str, query: bytes, seconds: float) -> tuple[float, float]:
    """Return CPU microseconds per answer, and answers per second."""
    port = free_port()
    with (
        (serfd if kind == "serfd" else dnsmasq)(port) as pid,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp,
    ):
        udp.settimeout(5)
        udp.connect(("127.0.0.1", port))

        def is_up() -> bool:
            try:
                udp.send(b"\0\0" + query)
                return int.from_bytes(udp.recv(4096)[6:8], "big") in (1, 5)
            except ConnectionRefusedError:
                return False

        until(is_up, f"{kind} answers")
        before, start = cpu(pid), time.monotonic()
        answered = ask(udp, query, seconds)
        took = time.monotonic() - start
        return 1e6 * (cpu(pid) - before) / answered, answered / took


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="fewer and shorter runs")
    quick = parser.parse_args().quick
    print("| what | dnsmasq | serfd | ratio | goal |\n|---|---:|---:|---:|---|")
    for what, asked in QUERIES.items():
        seconds, runs = (1, 3) if quick else (5, 7)
        taken = in_turn(
            lambda kind, asked=asked, seconds=seconds: measure(kind, asked, seconds),
            runs, what, kinds=KINDS,
        )  # fmt: skip
        used, rate = by_field(taken)
        row(f"{what}, CPU an answer", *used, "µs", "≤ 25 µs")
        row(f"{what}, answers a second", *rate, "", "≥ 10,000 a_second")


if __name__ == "__main__":
    main()

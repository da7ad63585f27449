"""Measures what the plugin `http` costs: `python bench/http_api.py > table.md`.

A client asks on one connection and waits for each answer; other clients follow the events, and one
of them never reads. Only the daemon's CPU time counts.
"""

import argparse
import itertools
import select
import socket
import statistics
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from cluster import TABLE_HEAD, Agent, announce, free_port, row, until

STREAMS = 100
FEW, MANY = 5, 5_000
SERIES = 5
CONFIG = """
[gossip]
probe_interval = "1h"       # the members do not exist
[plugins.http]
listen = ["127.0.0.1:{port}"]
"""


class Daemon:
    """A daemon with the plugin."""

    def __init__(self, agent: Agent, port: int) -> None:
        self.agent = agent
        self.port = port
        self._connection = socket.create_connection(("127.0.0.1", port), timeout=60)

    def get(self, path: str) -> None:
        self._connection.sendall(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        answer = self._connection.recv(65536)
        head, _, body = answer.partition(b"\r\n\r\n")
        missing = int(head.partition(b"Content-Length: ")[2].split()[0]) - len(body)
        while missing:
            missing -= len(self._connection.recv(missing))

    def send_event(self) -> None:
        self.agent.client.event("deploy", b"x" * 100, coalesce=False)

    def cost(self, step: Callable[[], object], times: int) -> float:
        """CPU seconds of one step, the median of some series."""
        series = []
        for _ in range(SERIES):
            before = self.agent.cpu()
            for _ in range(times):
                step()
            series.append((self.agent.cpu() - before) / times)
        return statistics.median(series)


@contextmanager
def daemon(members: int) -> Iterator[Daemon]:
    """Start a daemon that knows this many members."""
    with tempfile.TemporaryDirectory() as folder:
        port, config = free_port(), Path(folder, "serfd.toml")
        config.write_text(CONFIG.format(port=port))
        with Agent("serfd", "n1", f"-config-file={config}") as agent:
            announce(agent, members - 1)
            until(lambda: agent.count() >= members - 1, f"{members} members")
            yield Daemon(agent, port)


def follow(port: int) -> socket.socket:
    """Open a stream of events."""
    client = socket.create_connection(("127.0.0.1", port))
    client.sendall(b"GET /v1/events HTTP/1.1\r\nHost: localhost\r\n\r\n")
    client.recv(65536)
    return client


def measure_streams(served: Daemon, times: int) -> tuple[float, float]:
    """Return the CPU seconds of one record for one client, and the memory of all clients in MiB."""
    alone, before = served.cost(served.send_event, times), served.agent.rss()
    with ExitStack() as stack:
        stack.enter_context(follow(served.port))  # it never reads again
        clients = [stack.enter_context(follow(served.port)) for _ in range(STREAMS)]

        def send() -> None:
            served.send_event()
            waiting = set(clients)
            while waiting:
                for client in select.select(waiting, (), (), 60)[0]:
                    client.recv(65536)
                    waiting.discard(client)

        each = (served.cost(send, times) - alone) / STREAMS
        return each, served.agent.rss() - before


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="fewer requests")
    times = 200 if parser.parse_args().quick else 2000
    print(TABLE_HEAD)
    with daemon(FEW) as served:
        for path, goal in (("/health", ""), ("/v1/members", "≤ 150 µs"), ("/v1/status", "")):
            took = served.cost(lambda path=path: served.get(path), times)
            row(f"`GET {path}`, {FEW} members", None, 1e6 * took, "µs", goal)
        each, memory = measure_streams(served, times // 10)
        row(f"a record, for each of {STREAMS} streams", None, 1e6 * each, "µs", "≤ 50 µs")
        row(f"{STREAMS} streams and one that never reads", None, memory, "MiB", "≤ 20 MiB")
    with daemon(MANY) as served:
        took = served.cost(lambda: served.get("/v1/members"), times // 20)
        row(f"`GET /v1/members`, {MANY:,} members", None, 1e3 * took, "ms", "≤ 3 ms")

        names = itertools.count()

        def change() -> None:
            served.agent.client.force_leave(f"node-{next(names):05}", prune=True)

        def change_and_get() -> None:
            change()
            served.get("/v1/members")

        took = served.cost(change_and_get, 3) - served.cost(change, 3)
        row("the same after a change", None, 1e3 * took, "ms", "")


if __name__ == "__main__":
    main()

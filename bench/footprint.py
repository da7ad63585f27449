"""What the programs themselves cost: a command, a start, a request, an open connection."""

import os
import socket
import statistics
import subprocess
import time
from contextlib import ExitStack
from typing import NamedTuple

import msgpack
from cluster import BIN, KINDS, Agent, agents, announce, both, in_turn, row

from serfd.client.connection import Connection

PIPELINED = 100
"""Requests that are sent before the first answer is read."""


def ctl(quick: bool) -> None:
    """CPU time of `serfctl members` and `serf members`, whole processes."""
    tools = {"serf": "serf", "serfd": str(BIN / "serfctl")}
    for size, runs, goal in ((3, 100, "≤ 2"), (5000, 30, "≤ 1")):
        with agents("serfd", 1) as made:
            announce(made[0], size - 1)

            def once(kind: str, agent: Agent = made[0]) -> float:
                command = [tools[kind], "members", f"-rpc-addr={agent.rpc}"]
                process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
                _, status, usage = os.wait4(process.pid, 0)
                process.returncode = os.waitstatus_to_exitcode(status)
                assert not process.returncode
                return 1000 * (usage.ru_utime + usage.ru_stime)

            what = f"`members` of {size:,}, CPU of the whole process"
            serf, serfd, _ = both(once, runs // 3 if quick else runs, what)
            row(what, serf, serfd, "ms", goal)


class Start(NamedTuple):
    """How long an agent's start takes, in milliseconds."""

    connected: float
    """Until a client can connect."""
    answered: float
    """Until that client has an answer."""
    cpu: float
    """CPU time until then."""


def start(quick: bool) -> None:
    """From the start of the process until RPC clients can connect and are answered."""

    def once(kind: str) -> Start:
        started = time.monotonic()
        with Agent(kind, "n1") as agent:
            answered, cpu = time.monotonic(), agent.cpu()
            found = (agent.connected_at - started, answered - started, cpu)
            return Start(*(1000 * seconds for seconds in found))

    runs = in_turn(once, 10 if quick else 40, "start")
    for what, goal, serf, serfd in zip(
        ("until a client can connect", "until it is answered", "CPU until then"),
        ("≤ 50 ms", "≤ 180 ms", "≤ 180 ms"),
        *(map(statistics.median, zip(*runs[kind], strict=True)) for kind in KINDS), strict=True,
    ):  # fmt: skip
        row(f"start, {what}", serf, serfd, "ms", goal)


def stats(quick: bool) -> None:
    """CPU time of an agent per `stats` request, one at a time and pipelined."""
    requests = 2000 if quick else 10_000
    for what, at_once, goal in (("one at a time", 1, "≤ 1.2"), ("pipelined", PIPELINED, "≤ 1")):

        def once(kind: str, at_once: int = at_once) -> float:
            with agents(kind, 1) as made:
                _ask_stats(made[0], at_once, PIPELINED)
                before = made[0].cpu()
                _ask_stats(made[0], at_once, requests)
                return 1e6 * (made[0].cpu() - before) / requests

        serf, serfd, _ = both(once, 3 if quick else 7, f"`stats`, {what}")
        row(f"`stats`, {what}, CPU of the agent", serf, serfd, "µs", goal)


def _ask_stats(agent: Agent, at_once: int, requests: int) -> None:
    """Send `requests` requests in groups of `at_once`, and read the answers of each group."""
    host, _, port = agent.rpc.partition(":")
    handshake = msgpack.packb({"Command": "handshake", "Seq": 0}) + msgpack.packb({"Version": 1})
    group = msgpack.packb({"Command": "stats", "Seq": 1}) * at_once
    replies = msgpack.Unpacker()
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall(handshake)
        awaited = 1
        for _ in range(requests // at_once):
            connection.sendall(group)
            awaited += 2 * at_once  # header and body
            while awaited:
                replies.feed(connection.recv(1 << 16))
                awaited -= sum(1 for _ in replies)


def connections(quick: bool) -> None:
    """Memory of an agent per open RPC connection that is idle."""

    def once(kind: str) -> float:
        with agents(kind, 1) as made, ExitStack() as open_clients:

            def connect(count: int) -> float:
                for _ in range(count):
                    client = open_clients.enter_context(Connection(made[0].rpc))
                    client.call("stats", None)
                return made[0].rss()

            before = connect(40)
            return 1024 * (connect(200) - before) / 200

    serf, serfd, _ = both(once, 3 if quick else 7, "memory of an idle connection")
    row("memory of an idle RPC connection", serf, serfd, "KiB", "≤ 12 KiB")

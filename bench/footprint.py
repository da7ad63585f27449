"""What the programs themselves cost: a command, a start, a request, an open connection."""

import os
import socket
import subprocess
import time
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

import msgpack
from cluster import Agent, agents, announce, both, by_field, in_turn, row, tool
from partner import keep_step

from serfd.client.connection import Connection

PIPELINED = 100
"""Requests that are sent before the first answer is read."""


def ctl(quick: bool) -> None:
    """CPU time of `serfctl members` and `serf members`, whole processes."""
    for size, runs, goal in ((3, 100, "≤ 2"), (5000, 30, "≤ 1")):
        with Agent("serfd", "n1") as agent:
            announce(agent, size - 1)
            what = f"`members` of {size:,}, CPU of the whole process"
            taken = both(partial(command_cpu, agent=agent), runs // 3 if quick else runs, what)
            row(what, *taken, "ms", goal)


def command_cpu(kind: str, agent: Agent) -> float:
    """Return the CPU milliseconds of a process that lists the agent's members."""
    command = [tool(kind), "members", f"-rpc-addr={agent.rpc}"]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    assert not process.returncode
    return 1000 * (usage.ru_utime + usage.ru_stime)


class Start(NamedTuple):
    """What an agent's start costs. Times are in milliseconds."""

    connected: float
    """Until a client can connect."""
    answered: float
    """Until that client has an answer."""
    cpu: float
    """CPU time until then."""
    memory: float
    """Resident MiB at that moment."""


def start(quick: bool) -> None:
    """From the start of the process until RPC clients can connect and are answered."""
    connected, answered, cpu, memory = by_field(in_turn(start_once, 10 if quick else 40, "start"))
    row("start, until a client can connect", *connected, "ms", "≤ 50 ms")
    row("start, until it is answered", *answered, "ms", "≤ 180 ms")
    row("start, CPU until then", *cpu, "ms", "≤ 180 ms")
    row("bare agent, resident memory", *memory, "MiB", "≤ 36 MiB")


def start_once(kind: str) -> Start:
    started = time.monotonic()
    with Agent(kind, "n1") as agent:
        answered, cpu = time.monotonic(), agent.cpu()
        times = (agent.connected_at - started, answered - started, cpu)
        return Start(*(1000 * seconds for seconds in times), agent.rss())


def stats(quick: bool) -> None:
    """CPU time of an agent per `stats` request, one at a time and pipelined."""
    for what, at_once, goal in (("one at a time", 1, "≤ 1.2"), ("pipelined", PIPELINED, "≤ 1")):
        once = partial(stats_cpu, at_once=at_once, requests=2000 if quick else 10_000)
        taken = both(once, 3 if quick else 7, f"`stats`, {what}")
        row(f"`stats`, {what}, CPU of the agent", *taken, "µs", goal)


def stats_cpu(kind: str, *, at_once: int, requests: int) -> float:
    """Return a new agent's CPU microseconds for each `stats` request."""
    with Agent(kind, "n1") as agent:
        _ask_stats(agent, at_once, PIPELINED)
        keep_step()
        before = agent.cpu()
        _ask_stats(agent, at_once, requests)
        return 1e6 * (agent.cpu() - before) / requests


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

    taken = both(once, 3 if quick else 7, "memory of an idle connection")
    row("memory of an idle RPC connection", *taken, "KiB", "≤ 12 KiB")

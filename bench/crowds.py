"""Many members at the same time: 100 agents that start together, and clusters that merge."""

import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from cluster import KINDS, LIMIT, Agent, agents, announce, by_field, in_turn, row, say, until
from partner import keep_step

from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.swim_messages import Ack, Ping, encode

CROWD = 100
"""Agents that join one seed at the same time."""
STRAGGLING, TRIES_MAX = 15.0, 12
"""A run of Serf that takes more seconds than that has stragglers, which wait for a state exchange.
It would flatter serfd, so it is repeated, up to this many times."""
MERGED = 5000
"""Members that an agent learns of at the same time."""
MERGES = 3
"""Agents of each kind whose gossip about those members is counted."""
QUIET = 5.0
"""Seconds without gossip after which an agent has no more to say."""
MERGE_LIMIT = 1800.0
"""Seconds to wait for that."""


class Joined(NamedTuple):
    """How 100 agents found each other."""

    seconds: float
    """From the first join until each lists all."""
    cpu: float
    """CPU milliseconds per agent."""


def storm(quick: bool) -> None:
    """99 agents join one seed at the same moment: time until all 100 list each other, CPU time."""
    what = f"{CROWD} agents join one seed at the same time"
    seconds, cpu = by_field(in_turn(_storm, 3 if quick else 5, what))
    row(f"{what}: until all list all", *seconds, "s", "≤ 1")
    row(f"{what}: CPU per agent", *cpu, "ms", "≤ 1")


def _storm(kind: str) -> Joined:
    for _ in range(TRIES_MAX if kind == "serf" else 0):
        try:
            return _join_crowd(kind, limit=STRAGGLING)
        except TimeoutError as error:
            say(f"  serf has stragglers, and runs again ({error})")
    return _join_crowd(kind, limit=LIMIT)


def _join_crowd(kind: str, *, limit: float) -> Joined:
    with agents(kind, CROWD, joined=False) as made, ThreadPoolExecutor(CROWD) as pool:
        before = sum(agent.cpu() for agent in made)
        start = time.monotonic()
        list(pool.map(lambda agent: agent.join(made[0]), made[1:]))
        for agent in made:
            what, left = f"{agent.name} lists {CROWD}", start + limit - time.monotonic()
            until(lambda a=agent: a.count() == CROWD, what, every=0.02, limit=left)
        took = time.monotonic() - start
        return Joined(took, 1000 * (sum(agent.cpu() for agent in made) - before) / CROWD)


class Crowd:
    """Members that only answer pings. They count the other packets that they receive."""

    def __init__(self) -> None:
        self.packets = 0
        self.started = self.last = time.monotonic()
        """When the last packet arrived that was more than a ping."""
        self._codec = PacketCodec(Envelope())
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
        self._socket.bind(("", 0))
        self.port = self._socket.getsockname()[1]
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def __enter__(self) -> Crowd:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.sendto(b"", ("127.0.0.1", self.port))  # ends the thread
        self._thread.join()
        self._socket.close()

    def _serve(self) -> None:
        while True:
            data, sender = self._socket.recvfrom(1 << 16)
            if not data:
                return
            messages, _ = self._codec.open(data)
            for message in messages:
                if isinstance(message, Ping):
                    self._socket.sendto(encode(Ack(message.seq)), sender)
            if any(not isinstance(message, Ping) for message in messages):
                self.packets += 1
                self.last = time.monotonic()


class Gossip(NamedTuple):
    """What an agent sends after it has learned of many members."""

    packets: int
    cpu: float
    """CPU seconds."""


class Intake(NamedTuple):
    """What it costs an agent to list many new members."""

    cpu: float
    """CPU milliseconds."""
    memory: float
    """Bytes per member."""


def intake(quick: bool) -> None:
    """An agent learns of many members in one state exchange: CPU time and memory until listed."""
    what = f"taking in {MERGED:,} members"
    cpu, memory = by_field(in_turn(take_in, 9 if quick else 21, what))
    row(f"{what}: CPU", *cpu, "ms", "≤ 1.5")
    row(f"{what}: memory per member", *memory, "B", "≤ 0.5")


def take_in(kind: str) -> Intake:
    with Crowd() as crowd, Agent(kind, "n1") as agent:
        keep_step()
        cpu, memory = agent.cpu(), agent.rss()
        announce(agent, MERGED, port=crowd.port)
        return Intake(1000 * (agent.cpu() - cpu), 2**20 * (agent.rss() - memory) / MERGED)


def merge(quick: bool) -> None:
    """An agent learns of many members in one state exchange: packets and CPU time until quiet.

    The members only answer pings. They count what else the agent sends them, until it has been
    silent for `QUIET` seconds.
    """
    size = MERGED // 10 if quick else MERGED
    # All runs at the same time, because serf gossips about the members for minutes.
    with ThreadPoolExecutor(2 * MERGES) as pool:
        runs = {kind: pool.map(_learn, [kind] * MERGES, [size] * MERGES) for kind in KINDS}
        packets, cpu = by_field({kind: list(each) for kind, each in runs.items()})
    what = f"merge of {size:,} members"
    row(f"{what}: packets until quiet", *packets, "", "≤ 0.5")
    row(f"{what}: CPU until quiet", *cpu, "s", "≤ 0.8")


def _learn(kind: str, size: int) -> Gossip:
    with Crowd() as crowd, Agent(kind, "n1") as agent:
        before = agent.cpu()
        announce(agent, size, port=crowd.port)
        until(
            lambda: time.monotonic() - crowd.last > QUIET,
            "the agent has no more to say", every=0.5, limit=MERGE_LIMIT,
        )  # fmt: skip
        say(f"  {kind}: {crowd.last - crowd.started:.0f} s of gossip")
        assert agent.count("failed") == 0
        return Gossip(crowd.packets, agent.cpu() - before)

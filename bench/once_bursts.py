"""Bursts of user events into real daemons that have a quick plugin with `once`."""

import socket
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import msgpack
from cluster import Agent, agents, until
from partner import keep_step

SETTLE_SECONDS = 3
"""Longer than the gossip about the joins."""
STAMPS = """
import time
from pathlib import Path
from serfd.hooks import hookimpl

calls = Path(__file__).with_name("calls").open("ab", buffering=0)

@hookimpl
def user_event():
    calls.write(b"%f\\n" % time.monotonic())
"""
"""A plugin that adds the monotonic time of each call to the file `calls`."""


class BurstCost(NamedTuple):
    """The cost of a burst, in milliseconds per event."""

    duration: float
    """From the first request to the last call."""
    cpu: float
    """Of all daemons, until no event waits on any of them."""


def once_burst(*, members: int, senders: int, events: int) -> BurstCost:
    """Give the events to the senders in turn, without waiting for their replies."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        calls, config = Path(folder, "calls"), Path(folder, "serfd.toml")
        Path(folder, "stamps.py").write_text(STAMPS)
        config.write_text(f'plugin_dirs = ["{folder}"]\nplugins.stamps.once = true')
        made = stack.enter_context(agents("serfd", members, f"-config-file={config}"))
        clients = [stack.enter_context(_connect(it)) for it in reversed(made[-senders:])]
        time.sleep(SETTLE_SECONDS)
        keep_step()
        cpu, began = sum(it.cpu() for it in made), time.monotonic()
        for number in range(events):
            _send(clients[number % senders], "event", Name=f"job{number}", Coalesce=False)
        until(lambda: calls.read_text().count("\n") >= events, "all are handled", every=0.1)
        until(lambda: all(map(_is_idle, made)), "all have the receipts", every=0.2)
        cpu = sum(it.cpu() for it in made) - cpu
        times = [float(line) for line in calls.read_text().split()]
    assert len(times) == events, f"{len(times)} calls for {events} events"
    return BurstCost(1e3 * (max(times) - began) / events, 1e3 * cpu / events)


def _connect(agent: Agent) -> socket.socket:
    host, _, port = agent.rpc.partition(":")
    client = socket.create_connection((host, int(port)))
    _send(client, "handshake", Version=1)
    return client


def _send(client: socket.socket, command: str, **body: object) -> None:
    client.sendall(msgpack.packb({"Command": command, "Seq": 1}) + msgpack.packb(body))


def _is_idle(agent: Agent) -> bool:
    return not any(plugin["Waiting"] for plugin in agent.client.plugins())

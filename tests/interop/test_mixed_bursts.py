"""Bursts of user events in clusters of Serf and serfd."""

import socket
from collections.abc import Mapping
from functools import partial
from typing import Any

import msgpack
import pytest

from tests.end_to_end.processes import AgentProcess, Agents, Kind, Records, until_is

pytestmark = pytest.mark.interop

BURST = 1000


def number(record: Mapping[str, Any]) -> int:
    """Return the number of this event in the burst."""
    return int(bytes(record["Payload"])[:4])


def numbers(records: Records) -> list[int]:
    return [number(record) for record in list(records.received) if record["Name"] == "burst"]


def sorted_numbers(records: Records) -> list[int]:
    return sorted(numbers(records))


def send(agent: AgentProcess, *events: Mapping[str, object]) -> None:
    """Send all events over one connection without waiting, then check that each is accepted."""
    requests: list[dict[str, object]] = [{"Command": "handshake", "Seq": 0}, {"Version": 1}]
    for seq, event in enumerate(events, 1):
        requests += [{"Command": "event", "Seq": seq}, {**event, "Coalesce": False}]
    host, _, port = agent.rpc_addr.rpartition(":")
    replies = msgpack.Unpacker()
    with socket.create_connection((host, int(port)), timeout=60.0) as tcp:
        tcp.sendall(b"".join(map(msgpack.packb, requests)))
        for seq in range(len(events) + 1):
            while (reply := next(replies, None)) is None:
                replies.feed(tcp.recv(65536))
            assert reply == {"Error": "", "Seq": seq}


@pytest.mark.parametrize(("ours", "real"), [(3, 3), (1, 5)])
def test_a_burst_sent_through_serfd_reaches_every_agent_once_and_serfd_in_order(
    agents: Agents, ours: int, real: int
) -> None:
    kinds: dict[str, Kind] = dict.fromkeys([f"d{i}" for i in range(ours)], "serfd")
    kinds |= dict.fromkeys([f"s{i}" for i in range(real)], "serf")
    agents.state_for = "all"
    six = agents.cluster(kinds)
    streams = {name: Records(agent, "user") for name, agent in six.items()}
    send(six["d0"], {"Name": "first"})
    for records in streams.values():
        records.wait("the first event", lambda record: record["Name"] == "first")
    payloads = [(b"%04d" % i).ljust(100, b".") for i in range(BURST)]
    send(six["d0"], *[{"Name": "burst", "Payload": payload} for payload in payloads])
    for name, records in streams.items():
        until_is(f"events at {name}", partial(sorted_numbers, records), list(range(BURST)))
        if kinds[name] == "serfd":
            # Serf delivers events in the order in which they arrive.
            assert numbers(records) == list(range(BURST))

"""User events and queries of Serf agents travel through serfd, which only rebroadcasts them."""

import json
import socket
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from serfd.protocol.wire.serf_messages import (
    QueryMessage,
    QueryResponse,
    UserEventMessage,
    decode,
    encode,
)
from tests.end_to_end.processes import Records, run, until

pytestmark = pytest.mark.interop

FOUR = {"s1": "serf", "d1": "serfd", "s2": "serf", "d2": "serfd"}
PAIR = {"s1": "serf", "d1": "serfd"}
ACK = 1
"""Flag of a query that requests acks, and of an answer that is one."""
USER = b"\x08"
"""The packet type of messages of the Serf layer."""


@pytest.fixture(autouse=True)
def _state_directories(agents):
    agents.state_for = "all"


def is_user_event(name: str) -> Callable[[dict[str, Any]], bool]:
    return lambda record: record["Event"] == "user" and record["Name"] == name


def test_an_event_from_serf_is_on_the_streams_of_all_agents(agents):
    four = agents.cluster(FOUR)
    streams = {name: Records(agent) for name, agent in four.items()}
    # An exchange of state may overtake the gossip, and does not carry the flag (spec/serf).
    without_flag = set(streams)
    for event in ("deploy", "deploy2", "deploy3"):
        sent = run("serf", "event", f"-rpc-addr={four['s1'].rpc_addr}", event, "v 1.2")
        assert (sent.returncode, sent.stdout) == (
            0,
            f"Event '{event}' dispatched! Coalescing enabled: true\n",
        )
        for name, records in streams.items():
            got = records.wait(f"{event} on {name}", is_user_event(event))
            assert bytes(got["Payload"]) == b"v 1.2"
            if got["Coalesce"]:
                without_flag.discard(name)
    assert not without_flag


def test_a_query_between_serf_agents_is_answered_in_a_cluster_with_serfd(agents):
    options_of = {name: [f"-event-handler=query:load=echo load of {name}"] for name in ("s1", "s2")}
    four = agents.cluster(FOUR, options_of=options_of)
    # A query ends with its timeout, however many answers came before.
    asked = run(
        "serf", "query", f"-rpc-addr={four['s1'].rpc_addr}", "-format=json", "-timeout=3s", "load"
    )  # fmt: skip
    answers = json.loads(asked.stdout)
    assert {"s1", "s2"} <= set(answers["Acks"])
    assert answers["Responses"] == {"s1": "load of s1\n", "s2": "load of s2\n"}


@pytest.fixture
def stranger() -> Iterator[socket.socket]:
    """A socket outside the cluster: other members learn of its messages only from the recipient."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.bind(("127.0.0.1", 0))
        udp.settimeout(0.2)
        yield udp


def test_serfd_rebroadcasts_an_event_that_only_it_received(agents, stranger):
    pair = agents.cluster(PAIR)
    streams = [Records(agent) for agent in pair.values()]
    event = UserEventMessage(10, "whispered", b"\0\xff", coalesce=False)
    stranger.sendto(USER + encode(event), ("127.0.0.1", pair["d1"].port))
    for records in streams:
        got = records.wait("the event", is_user_event("whispered"))
        payload = got["Payload"]
        raw = payload.encode("utf-8", "surrogateescape") if isinstance(payload, str) else payload
        assert (raw, got["LTime"]) == (b"\0\xff", 10)


def test_serfd_rebroadcasts_a_query_that_only_it_received(agents, stranger):
    pair = agents.cluster(PAIR, options_of={"s1": ["-event-handler=query:where=echo here"]})
    query = QueryMessage(
        ltime=10,
        id=4711,
        addr=socket.inet_aton("127.0.0.1"),
        port=stranger.getsockname()[1],
        source_node="stranger",
        filters=(),
        flags=ACK,
        relay_factor=0,
        timeout_ns=60 * 10**9,
        name="where",
        payload=b"",
    )
    stranger.sendto(USER + encode(query), ("127.0.0.1", pair["d1"].port))
    answers: set[tuple[str, bool, bytes]] = set()

    def answered() -> bool:
        try:
            data = stranger.recv(65536)
        except TimeoutError:
            return False
        # Not compressed: compression would make these longer.
        answer = decode(data.removeprefix(USER))
        assert isinstance(answer, QueryResponse)
        answers.add((answer.sender, bool(answer.flags & ACK), answer.payload))
        return {("s1", True, b""), ("s1", False, b"here\n")} <= answers

    until("Serf has acknowledged and answered", answered)

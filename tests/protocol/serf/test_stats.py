"""A node's figures: `stats` under Serf's names, and warnings about long queues."""

import pytest

from serfd.protocol.serf.stats import QUEUE_DEPTH_WARNING
from serfd.protocol.wire.serf_messages import JoinIntent
from serfd.protocol.wire.swim_messages import Dead
from tests.one_node import OneNode
from tests.protocol.serf.messages import query, user_event


def test_stats_describe_the_node() -> None:
    one = OneNode("n2", "n3", "n4", keys=[bytes(16)], disable_coordinates=False)
    one.hear(Dead(1, "n2", "n9"), Dead(1, "n3", "n3"))
    one.hear_serf(JoinIntent(4, "n4"), user_event(5), query(ltime=6), query(ltime=7))
    stats = one.node.stats()
    assert int(stats.pop("gossip_queue")) > 0
    assert stats == {
        "members": "4",
        "failed": "1",
        "left": "1",
        "health_score": "0",
        "member_time": "5",
        "event_time": "6",
        "query_time": "8",
        "intent_queue": "1",
        "event_queue": "1",
        "query_queue": "2",
        "dropped_broadcasts": "0",
        "dropped_input": "0",
        "oversized_packets": "0",
        "undecryptable_streams": "0",
        "encrypted": "true",
        "isolated": "false",
        "trust": "trusted",
        "coordinate_resets": "0",
    }


def test_stats_of_a_node_without_encryption_and_coordinates() -> None:
    stats = OneNode(disable_coordinates=True).node.stats()
    assert stats["encrypted"] == "false"
    assert "coordinate_resets" not in stats


def full(waiting: int, *others: str) -> OneNode:
    """A node just before it looks at its queues, one of which holds this many intents."""
    one = OneNode(*others)
    one.run_until(14.99, answering=["n2"])
    for number in range(waiting):
        one.hear_serf(JoinIntent(number + 1, f"stranger-{number}" + "x" * 200))
    return one


@pytest.mark.parametrize(
    ("waiting", "lines"),
    [(QUEUE_DEPTH_WARNING - 1, []), (QUEUE_DEPTH_WARNING, ["Intent queue depth: 128"])],
)
def test_a_long_queue_is_logged(
    waiting: int, lines: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    one = full(waiting, "n2")
    one.run_until(15.0)
    assert one.stat("intent_queue") == str(waiting)
    assert [r.message for r in caplog.records if "depth" in r.message] == lines
    assert one.node.metrics.samples["serf.queue.Intent"].max == waiting


def test_a_long_queue_of_a_lone_node_is_not_logged(caplog: pytest.LogCaptureFixture) -> None:
    one = full(QUEUE_DEPTH_WARNING)
    one.run_until(15.0)
    assert one.stat("intent_queue") == str(QUEUE_DEPTH_WARNING)
    assert "depth" not in caplog.text


def test_dropped_messages_are_logged_and_counted_once(caplog: pytest.LogCaptureFixture) -> None:
    one = OneNode("n2", "n3", gossip={"packet_size_max": 1000})
    for number in range(3):
        one.hear_serf(user_event(number + 1, bytes(1200)))
    assert one.stat("dropped_broadcasts") == "3"
    one.run_until(61.0, answering=["n2", "n3"])
    assert [r.message for r in caplog.records if "dropped" in r.message] == [
        "Event queue dropped 3 messages: too many waited, or they were too long for a packet"
    ]
    assert one.node.metrics.counters["serf.queue.dropped"] == 3
    one.hear_serf(user_event(9, bytes(1200)))
    one.run_until(76.0, answering=["n2", "n3"])
    assert "Event queue dropped 1 messages" in caplog.text
    assert one.node.metrics.counters["serf.queue.dropped"] == 4

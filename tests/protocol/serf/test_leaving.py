"""This node's leave: two messages, in order, and time for others to pass them on."""

import math

import pytest

from serfd.protocol.serf.leaving import LEAVE_PROPAGATE_DELAY, Stage
from serfd.protocol.wire.serf_messages import LeaveIntent
from serfd.protocol.wire.swim_messages import Dead, User
from tests.one_node import OneNode


def stage(one: OneNode) -> Stage:
    return one.node.stage


def test_the_intent_is_sent_before_the_farewell_and_the_leave_ends_within_a_second(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode(*[f"n{i}" for i in range(2, 12)])
    one.run_until(0.9)
    one.take(User)
    start = one.now
    assert not one.node.is_leaving_or_left
    one.node.leave(one.now)
    one.collect()
    assert one.node.is_leaving_or_left
    assert one.statuses()["n1"] == "leaving"
    assert one.take(Dead) == []
    one.run_until(start + 0.075)
    sent = one.take_serf(LeaveIntent)
    assert {to for to, _ in sent} == {f"n{i}" for i in range(2, 12)}
    assert {intent for _, intent in sent} == {LeaveIntent(1, "n1", prune=False)}
    assert one.take(Dead) == []
    one.run_until(start + 0.1)
    assert {m.accuser for _, m in one.take(Dead)} == {"n1"}
    assert stage(one) is Stage.LEAVING
    one.run_until(start + 1.0)
    assert one.results() == [None]
    assert stage(one) is Stage.LEFT
    assert one.statuses()["n1"] == "left"
    assert one.node.is_leaving_or_left
    assert caplog.text == ""


@pytest.mark.parametrize("members", [20, 100, 300])
def test_the_larger_the_cluster_the_later_the_farewell(members: int) -> None:
    one = OneNode("n2", "n3")
    for number in range(members - 3):
        one.hear(OneNode.alive("n9", node=f"m{number}", port=number + 1))
    one.run_until(5.0, answering=["n2", "n3"])
    one.take(Dead)
    one.node.leave(5.0)
    due = 5.0 + 0.2 * max(1.0, math.log10(members))
    one.run_until(due - 0.001, answering=["n2", "n3"])
    assert one.take(Dead) == []
    one.run_until(due + 0.06, answering=["n2", "n3"])
    assert {m.node for _, m in one.take(Dead)} == {"n1"}


def test_a_node_that_has_left_still_answers_for_a_moment() -> None:
    one = OneNode("n2")
    one.node.leave(0.0)
    while not one.take(Dead):
        one.run_until(one.now + 0.01)
    farewell = one.now
    one.run_until(farewell + LEAVE_PROPAGATE_DELAY - 0.02)
    assert stage(one) is Stage.LEAVING
    one.run_until(farewell + LEAVE_PROPAGATE_DELAY + 0.3)
    assert stage(one) is Stage.LEFT


def test_a_lone_node_leaves_immediately(caplog: pytest.LogCaptureFixture) -> None:
    one = OneNode()
    one.node.leave(0.0)
    one.run_until(0.01)
    assert one.results() == [None]
    assert caplog.text == ""


def test_a_second_leave_is_refused_while_the_first_is_in_progress() -> None:
    one = OneNode("n2")
    one.node.leave(0.0)
    one.node.leave(0.0)
    assert one.refusal() == "Leave already in progress"
    one.run_until(2.0)
    one.node.leave(2.0)
    assert one.results() == [None, None]


def test_a_node_that_leaves_does_not_refute_that_it_is_dead() -> None:
    one = OneNode("n2")
    one.node.leave(0.0)
    one.run_until(0.5)
    one.hear(OneNode.alive("n1", 99, b"x"))
    one.run_until(2.0)
    assert one.statuses()["n1"] == "left"


def test_a_leave_whose_intent_is_not_sent_in_time_goes_on_with_a_warning(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode("n2", gossip={"gossip_nodes": 0})
    one.node.leave(0.0)
    one.run_until(20.0, answering=["n2"])
    assert "timeout while waiting for graceful leave" in caplog.text
    assert one.results() == [None]
    assert stage(one) is Stage.LEFT

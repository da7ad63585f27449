"""Rejoining after a restart: members known before are tried until one answers."""

from collections.abc import Sequence

import pytest

from serfd.protocol.effects import Connect
from serfd.protocol.wire.swim_messages import encode_push_pull
from tests.one_node import OneNode, address
from tests.protocol.gossip.messages import node_state

PAST = ("alive: n1 10.0.0.1:7946", "alive: n2 10.0.0.2:7946", "alive: n4 10.0.0.4:7946")


def restarted(lines: Sequence[str]) -> OneNode:
    """A node that has just started with this snapshot."""
    one = OneNode(remembered=lines)
    one.run_until(0.0)
    return one


def test_members_are_tried_one_after_the_other_until_one_answers(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("INFO")
    one = restarted(PAST)
    ((stream, first),) = one.connects()
    assert first in ("n2", "n4")
    one.node.stream_closed(0.0, stream, "refused")
    ((stream, second),) = one.connects()
    assert {first, second} == {"n2", "n4"}
    one.reply(stream, encode_push_pull([node_state(second)], b"", join=True))
    one.run_until(0.5)
    assert one.statuses()[second] == "alive"
    assert [e for e in one.take_effects(Connect) if e.to == address(first)] == []
    host = address(second)
    for what in ("Attempting re-join", "Re-joined"):
        assert f"{what} to previously known node: {second}: {host}" in caplog.text
    assert "Failed to re-join" not in caplog.text


def test_a_failed_rejoin_is_logged_and_tried_again_like_a_failed_member(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = restarted(PAST[:2])
    ((stream, _),) = one.connects()
    one.node.stream_closed(0.0, stream, "refused")
    assert "Failed to re-join any previously known node" in caplog.text
    one.run_until(31.0)
    assert [to for _, to in one.connects()] == ["n2"]


def test_a_node_without_a_past_does_not_rejoin(caplog: pytest.LogCaptureFixture) -> None:
    one = restarted([])
    assert one.connects() == []
    assert caplog.text == ""


def test_a_node_that_leaves_stops_rejoining() -> None:
    one = restarted(PAST)
    ((stream, _),) = one.connects()
    one.node.leave(0.0)
    one.node.stream_closed(0.0, stream, "refused")
    one.run_until(1.0)
    assert one.connects() == []

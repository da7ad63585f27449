"""Membership: what intents and gossip make of a member, and when members are forgotten."""

from typing import Any

import pytest

from serfd.config.durations import Seconds
from serfd.protocol.wire.serf_messages import JoinIntent, LeaveIntent, encode_tags
from serfd.protocol.wire.swim_messages import Dead
from tests.one_node import OneNode


def failed(**settings: Any) -> OneNode:
    """A node with two members, of which n2 has failed."""
    one = OneNode("n2", "n3", **settings)
    one.hear(Dead(1, "n2", "n3"))
    assert one.statuses()["n2"] == "failed"
    one.events()
    return one


# Statuses.


def test_a_member_that_announces_its_leave_and_is_gone_has_left() -> None:
    one = OneNode("n2")
    one.events()
    one.hear_serf(LeaveIntent(2, "n2", prune=False))
    assert one.statuses()["n2"] == "leaving"
    one.hear(Dead(1, "n2", "n2"))
    assert one.statuses()["n2"] == "left"
    assert one.events() == [("member-leave", ["n2"])]


def test_a_member_that_is_gone_without_notice_has_failed_until_its_intent_arrives() -> None:
    one = OneNode("n2")
    one.events()
    one.hear(Dead(1, "n2", "n3"))
    assert one.statuses()["n2"] == "failed"
    one.hear_serf(LeaveIntent(2, "n2", prune=False))
    assert one.statuses()["n2"] == "left"
    assert one.events() == [("member-failed", ["n2"]), ("member-leave", ["n2"])]


def test_a_member_that_says_farewell_has_left_although_its_intent_was_lost() -> None:
    one = OneNode("n2")
    one.events()
    one.hear(Dead(1, "n2", "n2"))
    assert one.statuses()["n2"] == "left"
    assert one.events() == [("member-leave", ["n2"])]


def test_an_old_intent_that_this_node_leaves_is_refuted() -> None:
    one = OneNode("n2")
    one.hear_serf(LeaveIntent(9, "n1", prune=False))
    assert one.statuses()["n1"] == "alive"
    one.run_until(0.1)
    assert one.gossiped(JoinIntent) == [JoinIntent(10, "n1")]


def test_new_tags_of_a_member_are_reported() -> None:
    one = OneNode("n2")
    one.events()
    one.hear(OneNode.alive("n2", 2, encode_tags({"a": "b"}, protocol=5)))
    assert one.events() == [("member-update", ["n2"])]
    member = one.node.member("n2")
    assert member is not None
    assert dict(member.tags) == {"a": "b"}


@pytest.mark.parametrize(("seconds", "flaps"), [(59.9, 1), (60.0, 0)])
def test_a_member_that_fails_and_comes_back_within_a_minute_flaps(
    seconds: float, flaps: int
) -> None:
    one = OneNode("n2", "n3")
    one.now = 20.0
    one.hear(Dead(1, "n2", "n3"))
    one.now += seconds
    one.hear(OneNode.alive("n2", 2))
    assert one.node.metrics.counters.get("serf.member.flap", 0) == flaps


# Force-leave and prune.


def test_a_force_leave_declares_that_a_failed_member_has_left() -> None:
    one = failed()
    one.node.force_leave(0.0, "n2")
    assert one.statuses()["n2"] == "left"
    one.run_until(1.0)
    assert one.events() == [("member-leave", ["n2"])]
    assert one.gossiped(LeaveIntent) == [LeaveIntent(1, "n2", prune=False)]


def test_a_force_leave_of_an_unknown_member_is_gossiped() -> None:
    one = OneNode("n2")
    one.node.force_leave(0.0, "n9", prune=True)
    one.run_until(1.0)
    assert one.gossiped(LeaveIntent) == [LeaveIntent(1, "n9", prune=True)]
    assert one.stat("member_time") == "2"


def test_a_pruned_member_is_forgotten() -> None:
    one = failed()
    one.node.force_leave(0.0, "n2", prune=True)
    one.run_until(0.1)
    assert "n2" not in one.statuses()
    assert one.events() == [("member-leave", ["n2"]), ("member-reap", ["n2"])]


def test_a_member_that_left_is_pruned_only_if_requested() -> None:
    one = OneNode("n2")
    one.hear(Dead(1, "n2", "n2"))
    one.hear_serf(LeaveIntent(4, "n2", prune=False))
    assert one.statuses()["n2"] == "left"
    one.hear_serf(LeaveIntent(5, "n2", prune=True))
    assert "n2" not in one.statuses()


def test_a_living_member_that_is_pruned_may_refute_and_stays() -> None:
    one = OneNode("n2", "n3")
    one.node.force_leave(0.0, "n2", prune=True)
    assert one.statuses()["n2"] == "leaving"
    one.hear_serf(JoinIntent(5, "n2"))
    one.run_until(20.0, answering=["n2", "n3"])
    assert one.statuses()["n2"] == "alive"


def test_a_living_member_that_is_pruned_and_does_not_refute_is_forgotten() -> None:
    one = OneNode("n2", "n3")
    one.node.force_leave(0.0, "n2", prune=True)
    one.run_until(5.0, answering=["n2", "n3"])
    assert "n2" in one.statuses()
    one.run_until(6.0, answering=["n2", "n3"])
    assert "n2" not in one.statuses()


def test_a_pruned_member_has_time_to_refute_however_short_the_broadcast_timeout_is() -> None:
    one = OneNode("n2", "n3", broadcast_timeout=Seconds(-60.0))
    one.node.force_leave(0.0, "n2", prune=True)
    one.run_until(1.3, answering=["n2", "n3"])
    assert "n2" in one.statuses()
    one.run_until(2.0, answering=["n2", "n3"])
    assert "n2" not in one.statuses()


# Reaping.


@pytest.mark.parametrize(
    ("accuser", "setting"), [("n3", "reconnect_timeout"), ("n2", "tombstone_timeout")]
)
def test_a_member_that_is_gone_for_long_is_forgotten(accuser: str, setting: str) -> None:
    settings: dict[str, Any] = {setting: Seconds(40.0)}
    one = OneNode("n2", "n3", **settings)
    one.hear(Dead(1, "n2", accuser))
    one.run_until(39.0, answering=["n3"])
    assert "n2" in one.statuses()
    one.run_until(61.0, answering=["n3"])
    assert "n2" not in one.statuses()
    assert ("member-reap", ["n2"]) in one.events()


# Coalescing.


def test_changes_of_one_moment_are_one_event_and_kinds_are_not_mixed() -> None:
    one = OneNode()
    one.events()
    one.hear(OneNode.alive("n2"), OneNode.alive("n3"), Dead(1, "n3", "n2"), OneNode.alive("n4"))
    assert one.events() == [
        ("member-join", ["n2", "n3"]),
        ("member-failed", ["n3"]),
        ("member-join", ["n4"]),
    ]


def coalescing() -> OneNode:
    """A node that has reported itself and n2, and from now on coalesces changes for up to 3 s."""
    one = OneNode(coalesce_period=Seconds(3.0), quiescent_period=Seconds(1.0))
    one.hear(OneNode.alive("n2"))
    one.run_until(2.0, answering=["n2"])
    assert one.events() == [("member-join", ["n1", "n2"])]
    return one


def test_coalesced_changes_are_emitted_when_nothing_has_changed_for_a_while() -> None:
    one = coalescing()
    for name in ("n3", "n4"):
        one.hear(OneNode.alive(name))
    one.hear(Dead(1, "n4", "n2"))
    one.run_until(2.9, answering=["n2", "n3"])
    assert one.events() == []
    one.run_until(3.1, answering=["n2", "n3"])
    assert one.events() == [("member-join", ["n3"]), ("member-failed", ["n4"])]
    one.run_until(9.0, answering=["n2", "n3"])
    assert one.events() == []


def test_coalesced_changes_that_never_end_are_emitted_at_the_end_of_the_period() -> None:
    one = coalescing()
    for number in range(8):  # one every half second
        one.hear(OneNode.alive(f"n{number + 3}"))
        one.run_until(one.now + 0.5, answering=["n2", *(f"n{n}" for n in range(3, 11))])
    ((kind, names),) = one.events()
    assert (kind, names) == ("member-join", [f"n{number}" for number in range(3, 9)])


def test_a_leaving_member_that_still_answers_after_a_minute_is_alive() -> None:
    one = OneNode("n2")
    one.hear_serf(LeaveIntent(5, "n2", prune=False))
    one.run_until(59.0, answering=["n2"])
    assert one.statuses()["n2"] == "leaving"
    one.run_until(76.0, answering=["n2"])
    assert one.statuses()["n2"] == "alive"


def test_a_member_whose_intent_overtakes_its_join_has_left_by_its_farewell() -> None:
    one = OneNode("n2")
    one.hear_serf(LeaveIntent(5, "n3", prune=False))
    one.hear(OneNode.alive("n3"))
    assert one.statuses()["n3"] == "alive"
    one.hear(Dead(1, "n3", "n3"))
    assert one.statuses()["n3"] == "left"

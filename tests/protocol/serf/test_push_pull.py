"""Serf's part of a state exchange: what this node sends, and what it believes a peer."""

import pytest

from serfd.events import UserEvent
from serfd.protocol.serf.query_values import EVERYBODY
from serfd.protocol.wire.missing_messages import LeaveRow, encode_missing
from serfd.protocol.wire.push_pull_state import STEP_EVENTS, STEP_MEMBERS, PushPullState
from serfd.protocol.wire.serf_messages import (
    JoinIntent,
    LeaveIntent,
    UserEventMessage,
    decode,
    encode,
)
from serfd.protocol.wire.stream import UserState
from serfd.protocol.wire.swim_messages import Dead, encode_push_pull
from tests.one_node import OneNode
from tests.protocol.gossip.messages import node_state
from tests.protocol.serf.messages import user_event


def claiming_left(*left: str) -> PushPullState:
    """The state of a peer for which these members have left."""
    return PushPullState(5, {"n2": 3, **dict.fromkeys(left, 3)}, list(left), 7, [], 2)


# This node's state.


def test_a_state_names_all_members_and_the_recent_events() -> None:
    one = OneNode("n2", "n3")
    one.hear(Dead(1, "n3", "n3"))
    one.hear_serf(UserEventMessage(3, "deploy", b"v1", coalesce=True), JoinIntent(6, "n2"))
    items = one.accept(encode_push_pull([node_state("n2")], encode(claiming_left()), join=True))
    (user,) = [item for item in items if isinstance(item, UserState)]
    state = decode(user.payload)
    assert state._replace(handled_events=b"", missing=b"") == PushPullState(
        7, {"n1": 0, "n2": 6, "n3": 0}, ["n3"], 4, [(3, [("deploy", b"v1")])], 1
    )


# A peer's claims.


def test_the_clocks_observe_the_times_of_a_state() -> None:
    one = OneNode("n2")
    one.merge(PushPullState(5, {}, [], 6, [], 7))
    state = one.state()
    assert (state.ltime, state.event_ltime, state.query_ltime) == (5, 6, 7)
    one.merge(PushPullState(0, {}, [], 0, [], 0))
    state = one.state()
    assert (state.ltime, state.event_ltime, state.query_ltime) == (5, 6, 7)


def test_a_failed_member_is_leaving_or_left_if_a_peer_says_so() -> None:
    one = OneNode("n3", "n4")
    one.hear(Dead(1, "n3", "n4"))
    one.merge(claiming_left("n3"))
    assert one.statuses()["n3"] == "left"
    assert one.state().status_ltimes["n3"] == 4


def test_a_member_that_is_alive_has_not_left_whatever_a_peer_says() -> None:
    one = OneNode("n3")
    one.merge(claiming_left("n3", "n8"))  # the peer does not know yet that n3 came back
    assert one.statuses()["n3"] == "alive"
    one.hear(OneNode.alive("n8"))  # and a new member does not inherit it
    assert one.statuses()["n8"] == "alive"


def test_a_lost_member_is_no_longer_looked_for_if_a_peer_says_that_it_left() -> None:
    one = OneNode(remembered=["#lost: n3 10.0.0.3:7946"])
    assert one.stat("isolated") == "true"
    one.merge(claiming_left("n3"))
    assert one.stat("isolated") == "false"


def test_status_times_count_as_join_intents_except_those_of_members_that_left() -> None:
    one = OneNode("n2", "n3")
    one.hear_serf(LeaveIntent(4, "n2"), LeaveIntent(4, "n3"))
    one.merge(PushPullState(9, {"n2": 5, "n3": 5}, ["n3"], 1, [], 1))
    assert one.statuses() == {"n1": "alive", "n2": "alive", "n3": "leaving"}


def test_a_prune_right_after_an_exchange_about_the_same_leave_is_not_too_old() -> None:
    one = OneNode("n2", "n3")
    one.hear(Dead(1, "n2", "n3"))
    one.hear_serf(LeaveIntent(3, "n2", prune=False))
    one.merge(claiming_left("n2"), source="n3")  # its time for the leave is one later
    one.hear_serf(LeaveIntent(4, "n2", prune=True))
    assert "n2" not in one.statuses()


@pytest.mark.parametrize("heard", [[], [509]], ids=["first events", "later events"])
def test_events_of_a_state_are_emitted_in_order_though_the_ring_is_not(heard: list[int]) -> None:
    one = OneNode("n2", replay_on_join=True)
    for ltime in heard:
        one.hear_serf(user_event(ltime))
    one.effects.clear()
    ring = [(ltime, [(f"e{ltime}", b"")]) for ltime in (512, 513, 514, 510, 511)]
    one.merge(PushPullState(1, {}, [], 515, ring, 1), asked=True)
    assert [e.ltime for e in one.user_events()] == [510, 511, 512, 513, 514]


def test_an_invalid_state_does_not_spoil_the_members_that_came_with_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode()
    one.accept(encode_push_pull([node_state("n2")], b"\x02\xc1", join=False))
    assert one.statuses()["n2"] == "alive"
    assert "Failed to decode remote state of 10.0.0.2:7946" in caplog.text


# Large states are merged in steps, so that other inputs are handled in between.


@pytest.mark.parametrize("size", [0, 10])
def test_a_small_state_is_merged_in_one_step(size: int) -> None:
    state = PushPullState(1, {f"m{n}": 1 for n in range(size)}, [], 1, [(1, [("e", b"")])], 1)
    assert OneNode("n2").merge(state) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("state", "count"),
    [
        (
            PushPullState(1, {f"m{n}": 1 for n in range(50_000)}, [], 1, [], 1),
            50_000 // STEP_MEMBERS,
        ),
        (PushPullState(1, {}, [f"m{n}" for n in range(50_000)], 1, [], 1), 50_000 // STEP_MEMBERS),
        (
            PushPullState(
                1, {}, [], 1, [(n + 1, [(f"e{i}", b"") for i in range(20)]) for n in range(500)], 1
            ),
            10_000 // STEP_EVENTS,
        ),
    ],
    ids=["times", "left", "events"],
)
def test_a_large_state_is_decoded_and_merged_in_steps(state: PushPullState, count: int) -> None:
    # Half of the steps decode, the other half merge.
    assert OneNode("n2").merge(state) == pytest.approx(2 * count, rel=0.1)


def test_a_state_with_more_members_than_a_cluster_can_have_is_invalid(
    caplog: pytest.LogCaptureFixture,
) -> None:
    times = {f"m{n}": 1 for n in range((1 << 17) + 1)}
    assert OneNode("n2").merge(PushPullState(1, times, [], 1, [], 1)) == 0
    assert "131073 entries, at most 131072 expected" in caplog.text


def test_between_the_steps_other_inputs_are_handled() -> None:
    one = OneNode("n2", replay_on_join=True)
    times = {f"m{n}": 1 for n in range(20 * STEP_MEMBERS)}
    state = PushPullState(1, times, [], 2, [(1, [("late", b"")])], 1)
    one.accept(encode_push_pull([], encode(state), join=False))
    assert one.user_events() == []
    one.node.query(one.now, "now", b"", EVERYBODY)
    assert [query.name for query in one.queries()] == ["now"]
    one.run_until(1.0, answering=["n2"])
    assert one.user_events() == [UserEvent(1, "late", b"", coalesce=False)]


def test_a_node_refutes_a_leave_that_a_peer_remembers_of_it() -> None:
    """Without a later join intent, Serf would list the node as leaving."""
    one = OneNode("n2")
    remembered = encode_missing([], [LeaveRow(b"n1", 4, 0)])
    one.merge(claiming_left()._replace(missing=remembered))
    one.run_until(1.0, answering=["n2"])
    assert one.gossiped(JoinIntent) == [JoinIntent(5, "n1")]

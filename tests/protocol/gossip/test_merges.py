"""Merging peers' states."""

import pytest

from serfd.events import MemberEvent
from serfd.protocol.effects import Emit
from serfd.protocol.gossip import merges
from serfd.protocol.gossip.exchange import Exchange, Inbound, PushPull
from serfd.protocol.gossip.join import JoinRun
from serfd.protocol.gossip.merges import MISFITS_MAX, Growth, Merge
from serfd.protocol.gossip.peer import State
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.stream import StreamReader
from serfd.protocol.wire.swim_messages import (
    Alive,
    NodeState,
    PushPullHead,
    encode_push_pull,
)
from tests.one_node import VSN, OneNode, address, state
from tests.protocol.gossip.messages import node_state


def test_a_member_with_too_long_a_name_is_left_out_of_a_state_and_the_others_are_merged() -> None:
    one = OneNode()
    states = [node_state("n2"), node_state("n3")._replace(name="é" * 128), node_state("n4")]
    one.accept(encode_push_pull(states, b"", join=False))
    assert set(one.statuses()) == {"n1", "n2", "n4"}


@pytest.mark.parametrize(
    ("theirs", "becomes"),
    [(State.DEAD, State.SUSPECT), (State.SUSPECT, State.SUSPECT), (State.LEFT, State.LEFT)],
)
def test_dead_members_in_a_push_pull_are_only_suspected(theirs: State, becomes: State) -> None:
    one = OneNode("n2", "n3")
    one.accept(encode_push_pull([node_state("n2", theirs)], b"", join=False))
    assert state(one, "n2") is becomes


@pytest.mark.parametrize("theirs", [State.DEAD, State.SUSPECT, State.LEFT])
def test_unknown_dead_members_in_a_push_pull_are_not_added(theirs: State) -> None:
    one = OneNode()
    one.accept(encode_push_pull([node_state("n9", theirs)], b"", join=False))
    assert one.node.memberlist.table.get("n9") is None


def test_a_restarted_node_learns_its_old_incarnation_and_raises_its_own_above_it() -> None:
    one = OneNode("n2")
    old = node_state("n1", State.DEAD, incarnation=7)._replace(addr=bytes((10, 0, 0, 1)))
    one.accept(encode_push_pull([old], b"", join=False))
    assert one.node.memberlist.local.incarnation == 8


def test_one_incompatible_member_does_not_spoil_an_exchange() -> None:
    one = OneNode()
    states = [node_state("n2"), node_state("n3")._replace(vsn=b""), node_state("n4")]
    one.accept(encode_push_pull(states, b"", join=False))
    assert set(one.statuses()) == {"n1", "n2", "n4"}


def test_in_a_state_with_many_incompatible_versions_no_compatible_member_is_looked_for() -> None:
    one = OneNode()
    odd = [node_state("n3")._replace(vsn=bytes((9, 9, 9, 2, 5, n))) for n in range(MISFITS_MAX)]
    one.accept(encode_push_pull([*odd[1:], node_state("n2")], b"", join=False))
    assert set(one.statuses()) == {"n1", "n2"}
    one.accept(encode_push_pull([*odd, node_state("n4")], b"", join=False))
    assert set(one.statuses()) == {"n1", "n2"}


def test_a_member_with_too_long_tags_is_left_out_counted_and_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode()
    one.hear(OneNode.alive("n3", meta=bytes(513)))
    one.node.join(0.0, [address("n2")])
    ((stream, _),) = one.connects()
    longer = node_state("n4")._replace(meta=bytes(60_000))
    one.reply(stream, encode_push_pull([longer, node_state("n2")], b"", join=True))
    assert one.node.stats()["dropped_input"] == "2"
    one.accept(encode_push_pull([longer, node_state("n5")], b"", join=False))
    assert one.node.stats()["dropped_input"] == "3"
    assert set(one.statuses()) == {"n1", "n2", "n5"}
    why = "'n3': its tags have 513 bytes, at most 512 are possible"
    assert f"Dropped a member from 10.0.0.2:7946: {why}" in caplog.text


def test_a_large_state_is_merged_in_slices() -> None:
    one = OneNode()
    states = [node_state(f"n{i}") for i in range(2, 1502)]
    one.accept(encode_push_pull(states, b"", join=False))
    counts = [one.node.member_count]
    while one.node.member_count < 1501:
        due = one.node.next_wakeup()
        assert due is not None
        one.run_until(due)
        counts.append(one.node.member_count)
    assert counts == sorted(counts)
    # A slice has fewer new members than known ones, because they take longer.
    assert max(b - a for a, b in zip([1, *counts], counts, strict=False)) <= 150
    events = [
        len(effect.event.members)
        for effect in one.effects
        if isinstance(effect, Emit) and isinstance(effect.event, MemberEvent)
    ]
    assert max(events) > 100  # members of one slice are reported in one event


@pytest.mark.slow
def test_a_long_state_does_not_delay_a_short_one() -> None:
    one = OneNode()
    long = [node_state(f"n{i}") for i in range(100, 3100)]
    one.accept(encode_push_pull(long, b"", join=False), source="n9")
    one.run_until(0.01)
    before = one.node.member_count
    one.accept(encode_push_pull([node_state("n2")], b"", join=False), source="n2")
    one.run_until(0.014)
    assert "n2" in one.statuses()
    assert before < one.node.member_count < 3000
    # The bytes of the long state count until it is merged completely.
    assert one.node.sizes()["bytes of streams"][0] > 100_000
    one.run_until(1.0)
    assert one.node.member_count == 3002
    assert one.node.sizes()["bytes of streams"][0] == 0


@pytest.mark.slow
def test_one_host_may_have_most_of_the_states_that_wait_to_be_merged_but_not_all() -> None:
    one = OneNode()
    for number in range(merges.MERGES_MAX):
        states = [node_state(f"n{i}") for i in range(250 * number + 100, 250 * number + 350)]
        one.accept(encode_push_pull(states, b"", join=False), source="n9")
    assert one.node.sizes()["states to merge"][0] == merges.MERGES_SHARE
    one.accept(encode_push_pull([node_state("n2")], b"", join=False), source="n2")
    one.run_until(0.06)
    assert "n2" in one.statuses()
    one.run_until(10.0)
    assert one.node.sizes()["states to merge"][0] == 0


def test_a_lone_node_does_not_gossip_what_it_learns_from_the_cluster_that_it_joins() -> None:
    one = OneNode()
    one.node.join(0.0, [address("n2")])
    ((stream, _),) = one.connects()
    one.reply(stream, encode_push_pull([node_state("n2"), node_state("n3")], b"", join=True))
    one.run_until(0.4)
    assert {m.node for _, m in one.take(Alive)} == {"n1"}


def test_when_two_clusters_meet_members_of_each_are_gossiped_to_the_other() -> None:
    one = OneNode("n5")
    one.node.join(0.0, [address("n2")])
    ((stream, _),) = one.connects()
    one.reply(stream, encode_push_pull([node_state("n2"), node_state("n3")], b"", join=True))
    one.run_until(0.4)
    assert {m.node for _, m in one.take(Alive)} >= {"n2", "n3"}


def state_of(size: int, *, dead: int = 0) -> bytes:
    states = [node_state(f"n{number}") for number in range(10, 10 + size + dead)]
    states[size:] = [entry._replace(state=State.DEAD) for entry in states[size:]]
    return encode_push_pull(states, b"", join=True)


def gossiped_by(one: OneNode) -> set[str]:
    one.run_until(0.4)
    return {rumour.node for _, rumour in one.take(Alive)} - {"n1", "n2"}


def with_since(one: OneNode) -> set[str]:
    return {member.name for member in one.node.members() if member.since is not None}


def test_a_join_through_three_seeds_finds_no_news_in_a_large_cluster() -> None:
    one = OneNode()
    one.node.join(0.0, [address(name) for name in ("n10", "n11", "n12")])
    for stream, _ in one.connects():
        one.reply(stream, state_of(600))
    assert gossiped_by(one) == set()
    assert one.node.member_count == 601
    assert with_since(one) == {"n1"}


@pytest.mark.parametrize("known", [[], ["n2"]])
def test_a_far_larger_cluster_that_contacts_a_node_is_news_but_is_not_gossiped(known) -> None:
    one = OneNode(*known)
    one.accept(state_of(600))
    assert gossiped_by(one) == set()
    assert with_since(one) >= {f"n{number}" for number in range(10, 610)}


@pytest.mark.parametrize(("size", "is_gossiped"), [(128, True), (129, False)])
def test_only_living_members_make_a_cluster_far_larger(size, is_gossiped) -> None:
    one = OneNode("n2")
    one.accept(state_of(size, dead=50))
    assert bool(gossiped_by(one)) == is_gossiped


def test_without_regular_state_exchanges_a_far_larger_cluster_is_gossiped() -> None:
    one = OneNode("n2", gossip={"push_pull_interval": 0.0})
    one.accept(state_of(600))
    assert gossiped_by(one)


def test_without_regular_state_exchanges_a_node_that_joins_two_clusters_bridges_them() -> None:
    one = OneNode(gossip={"push_pull_interval": 0.0})
    one.node.join(0.0, [address("n10"), address("n700")])
    for (stream, _), size in zip(one.connects(), (600, 700), strict=True):
        one.reply(stream, state_of(size))
    assert gossiped_by(one)


def test_a_state_is_taken_in_order() -> None:
    reader = StreamReader(Envelope(), accepting=False)
    exchange = Exchange(1, address("n2"), reader, PushPull(None), 0.0)
    exchange.head = PushPullHead(5, 0, join=True)
    exchange.states = [NodeState(f"n{i}", b"\x0a\0\0\1", 1, b"", 1, 0, VSN) for i in range(5)]
    merge = Merge(exchange, b"user", is_news=True, present=1)
    taken = []
    while not merge.is_over:
        some = merge.take(2)
        assert 0 < len(some) <= 2
        taken += [state.name for state in some]
    assert taken == ["n0", "n1", "n2", "n3", "n4"]
    assert (merge.with_join, merge.user_state, merge.request.join) == (True, b"user", None)


def merge(*, present: int, join: JoinRun | None = None, asked: bool = True) -> Merge:
    """A state that was merged when `present` members were present before."""
    reader = StreamReader(Envelope(), accepting=False)
    purpose = PushPull(join) if asked else Inbound()
    exchange = Exchange(1, address("n2"), reader, purpose, 0.0)
    exchange.head = PushPullHead(0, 0, join is not None)
    return Merge(exchange, b"", is_news=True, present=present)


def test_a_node_that_joined_exchanges_state_until_the_cluster_stops_growing() -> None:
    growth = Growth()
    assert growth.calls_for_another(merge(present=1, join=JoinRun([], "t")), 5)
    assert growth.calls_for_another(merge(present=80), 81)  # 76 new ones since the join
    assert not growth.calls_for_another(merge(present=81), 81)
    assert not growth.calls_for_another(merge(present=100), 101)  # 20 new of 101: less than a third
    assert not growth.calls_for_another(merge(present=102), 102)


def test_three_new_members_in_one_exchange_mean_that_two_clusters_have_met() -> None:
    growth = Growth()
    growth.calls_for_another(merge(present=1), 100)
    assert growth.calls_for_another(merge(present=100, asked=False), 103)
    assert not growth.calls_for_another(merge(present=103, asked=False), 105)
    # Exchanges that a peer started do not count.
    assert not growth.calls_for_another(merge(present=105), 107)

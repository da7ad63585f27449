"""Which members a node tries to reach again: failed ones, and lost ones, which are not listed."""

from collections import Counter
from typing import Any

import pytest

from serfd.config.durations import Seconds
from serfd.config.settings import Config
from serfd.protocol.serf import search
from serfd.protocol.serf.snapshot import LOST_MAX
from serfd.protocol.wire.serf_messages import JoinIntent, LeaveIntent, encode
from serfd.protocol.wire.swim_messages import Alive, Dead, User
from tests.contexts import new_context
from tests.one_node import OneNode, address

REAPED_AT = 70.0


def having_lost(*lost: str, present: str | None = None, **settings: Any) -> OneNode:
    """A node that has reaped members that failed; `present` is alive and answers."""
    one = OneNode(
        *lost,
        *([present] if present else []),
        reconnect_timeout=Seconds(30.0),
        reconnect_interval=Seconds(10.0),
        **settings,
    )
    for name in lost:
        one.hear(Dead(1, name, "n9"), source=present or name)
    run(one, REAPED_AT, present)
    assert set(one.statuses()) == {"n1"} | ({present} if present else set())
    one.connects()
    return one


def run(one: OneNode, until: float, present: str | None = None) -> None:
    one.run_until(until, answering=[present] if present else [])


def tried(one: OneNode, seconds: float, present: str | None = None) -> list[str]:
    """The members to which the node connects in this time."""
    run(one, one.now + seconds, present)
    return [name for _, name in one.connects() if name != present]


def test_failed_members_are_tried_again() -> None:
    one = OneNode("n2", "n3", reconnect_interval=Seconds(10.0))
    one.hear(Dead(1, "n2", "n3"))
    one.effects.clear()
    # Not at every interval, because other members try, too.
    one.run_until(100.5, answering=["n3"])
    assert "n2" in {to for _, to in one.connects()}


@pytest.mark.slow
@pytest.mark.parametrize(("failed", "alive", "share"), [(1, 4, 0.2), (1, 1, 0.5), (3, 1, 1.0)])
def test_the_more_members_have_failed_the_more_often_one_is_tried(
    failed: int, alive: int, share: float
) -> None:
    gone = [f"n{number}" for number in range(2, 2 + failed)]
    present = [f"n{number}" for number in range(100, 100 + alive)]
    one = OneNode(*gone, *present, reconnect_interval=Seconds(10.0))
    for name in gone:
        one.hear(Dead(1, name, "n9"))
    one.run_until(4000.5, answering=present)
    attempts = Counter(to for _, to in one.connects() if to in gone)
    assert attempts.total() == pytest.approx(400 * share, rel=0.25)
    assert set(attempts) == set(gone)


def test_while_no_other_member_is_alive_a_lost_member_is_tried_at_every_interval() -> None:
    one = having_lost("n2")
    assert tried(one, 100.0) == ["n2"] * 10


@pytest.mark.slow
def test_while_others_are_alive_a_lost_member_is_tried_now_and_then() -> None:
    one = having_lost("n2", present="n3")
    count = len(tried(one, 12_000.0, "n3"))
    assert 12_000 / search.LOST_INTERVAL == 40
    assert 20 <= count <= 60


@pytest.mark.parametrize(
    "news",
    [
        OneNode.alive("n2", 2),
        User(encode(LeaveIntent(50, "n2", prune=False))),
        User(encode(LeaveIntent(50, "n2", prune=True))),
    ],
    ids=["alive", "forced to leave", "pruned"],
)
def test_a_member_that_is_back_or_forced_to_leave_is_no_longer_tried(news: Alive | User) -> None:
    one = having_lost("n2", "n4")
    one.hear(news, source="n2")
    # If n2 is alive, it leaves again, so that only a lost n2 would be tried.
    one.hear(Dead(2, "n2", "n2"), source="n3")
    run(one, one.now + 60)
    one.connects()
    assert set(tried(one, 300.0)) == {"n4"}


def test_an_old_join_intent_ends_no_search() -> None:
    one = having_lost("n2")
    one.hear_serf(JoinIntent(50, "n2"))
    assert "n2" in tried(one, 100.0)


@pytest.mark.slow
def test_a_lost_member_is_given_up_if_another_member_has_its_address() -> None:
    one = having_lost("n2", "n4")
    one.hear(OneNode.alive("n3", addr=bytes((10, 0, 0, 2))), source="n2")
    run(one, one.now + 6_000, "n2")
    one.connects()
    one.hear(Dead(1, "n3", "n3"), source="n2")
    assert set(tried(one, 300.0)) == {"n4"}


@pytest.mark.parametrize("prune", [False, True])
def test_a_member_that_left_is_not_tried(*, prune: bool) -> None:
    one = OneNode("n2", "n4", reconnect_interval=Seconds(10.0), tombstone_timeout=Seconds(30.0))
    one.hear(Dead(1, "n4", "n4"), Dead(1, "n2", "n9"))
    one.node.force_leave(one.now, "n2", prune=prune)
    run(one, REAPED_AT)
    assert set(one.statuses()) == {"n1"}
    one.connects()
    assert tried(one, 300.0) == []


def separate_search() -> tuple[OneNode, search.Search]:
    """A node, and a search in the place of its own."""
    one = OneNode(reconnect_interval=Seconds(10.0))
    layer = one.node.layer
    few = search.Search(new_context(), Config(), layer.members, layer.memberlist)
    return one, few


def test_of_too_many_lost_members_the_one_sought_for_longest_is_given_up(monkeypatch) -> None:
    monkeypatch.setattr("serfd.protocol.serf.search.LOST_MAX", 3)
    one, few = separate_search()
    for name in ("n2", "n3", "n4", "n2", "n5"):
        few.seek(name, address(name))
    assert few.sought == 3
    few._reconnect_due()
    assert {to for _, to in one.connects()} == {"n2", "n4", "n5"}
    few.settled("n4")
    few.settled("never sought")
    assert few.sought == 2


def test_as_many_lost_members_are_sought_as_a_snapshot_holds() -> None:
    one = OneNode(remembered=[f"#lost: m{port} 10.0.0.2:{port}" for port in range(1, 2000)])
    assert one.node.sizes()["lost members"] == (LOST_MAX, LOST_MAX)


def test_failed_and_lost_members_are_tried_alike_while_no_other_member_is_alive() -> None:
    one = having_lost("n2")
    names: list[str] = []
    for life in range(1, 11):
        one.hear(OneNode.alive("n3", life), Dead(life, "n3", "n9"), source="n3")
        names += tried(one, 20.0)
    assert sorted(names) == ["n2"] * 20 + ["n3"] * 20


def test_a_lone_node_tries_a_few_members_at_a_time_and_each_once_in_a_round(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("INFO")
    lost = [f"n{number}" for number in range(20, 40)]
    one = having_lost(*lost)
    turns = [tried(one, 10.0) for _ in range(30)]
    assert {len(turn) for turn in turns} == {8, 4}
    assert "and 7 others" in caplog.text
    counts = Counter(name for turn in turns for name in turn)
    assert set(counts) == set(lost)
    assert max(counts.values()) - min(counts.values()) <= 2


def test_a_failed_member_that_answers_pings_but_no_join_is_tried_less_and_less_often() -> None:
    one = OneNode("n2", "n3", reconnect_interval=Seconds(1000.0))
    one.hear(Dead(1, "n2", "n3"))
    tries = []
    for until in (20.0, 200.0):
        one.run_until(until, answering=["n2", "n3"])
        tries.append([to for _, to in one.connects()].count("n2"))
    assert 2 <= tries[0] <= 5
    assert 2 <= tries[1] <= 4


def test_a_node_that_leaves_tries_no_member() -> None:
    one = having_lost("n2")
    one.node.leave(one.now)
    assert tried(one, 100.0) == []

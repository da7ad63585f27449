"""A restarted node handles new events and queries, whatever their time, and no old one twice."""

import pytest
from msgspec.structs import replace

from serfd.events import Query, Status, UserEvent
from serfd.protocol.serf.handled import DIGESTS_MAX, Handled, digest_of
from tests.one_node import OneNode
from tests.protocol.serf.messages import query, user_event
from tests.protocol.serf.snapshot_lines import written
from tests.sim.clusters import make, seeds


def send(cluster, key, name):
    cluster.user_event(key, name)
    cluster.query(key, f"{name}?")
    cluster.run(0.05)


def handled(process):
    return [event.name for _, event in process.events if isinstance(event, UserEvent | Query)]


@pytest.mark.slow
@pytest.mark.parametrize("snapshots", [False, True])
@pytest.mark.parametrize("restarts", [1, 3])
def test_a_sender_whose_clock_is_behind_is_heard(snapshots, restarts):
    cluster = make(3, 1, snapshots=snapshots)
    cluster.config = replace(cluster.config, retry_join=["n0", "n1"])
    with cluster.cut(["n0", "n1"], ["n2"]):
        for number in range(5):
            send(cluster, "n1", f"old{number}")
        for key, via in [("n0", "n1"), ("n1", "n0"), ("n0", "n1")][:restarts]:
            process = cluster.restart(key, rejoin=False)
            cluster.run(0.3)  # The old messages are still being gossiped.
            cluster.join(key, key, via)
            cluster.run(0.1)
        send(cluster, "n2", "new")
    cluster.run(100)
    assert sorted(handled(process)) == ["new", "new?"]


def test_a_state_that_arrives_before_the_join_repeats_nothing():
    cluster = make(2, 1)
    cluster.config = replace(cluster.config, retry_join=["n1"])
    send(cluster, "n1", "old")
    process = cluster.restart("n0", rejoin=False)
    cluster.run_until(cluster.all_list_all, 100)
    send(cluster, "n1", "new")
    assert sorted(handled(process)) == ["new", "new?"]


@pytest.mark.parametrize("snapshots", [False, True])
def test_a_member_without_a_join_list_repeats_no_old_event(snapshots):
    cluster = make(2, 1, snapshots=snapshots)
    send(cluster, "n1", "old")
    cluster.run(30)  # Gossip about it ends.
    process = cluster.restart("n0", rejoin=False)
    cluster.run_until(cluster.all_list_all, 100)
    cluster.run(60)
    assert handled(process) == []


@pytest.mark.parametrize(
    ("appended", "new"),
    [
        ([], [3, 8]),
        (["#" * 200_000], [3, 8]),
        (["event-clock: 8", "query-clock: 8"], []),
        (["#handled1: event-clock 7 AAA"], [8]),
        (["leave"], [3, 7, 8]),
    ],
    ids=["as written", "compacted", "continued by Serf", "damaged", "left"],
)
def test_a_snapshot_tells_what_was_handled(appended, new):
    one = OneNode("n2", remembered=[])
    one.hear_serf(user_event(7), query(ltime=7))
    lines = written(one) + appended
    later = written(OneNode("n2", remembered=lines))
    lines = later if "event-clock: 7" in later else lines + later
    one = OneNode("n2", remembered=lines, replay_on_join=True)
    one.learn_clocks(asked=False)
    for ltime in (3, 7, 8):
        one.hear_serf(user_event(ltime), query(ltime=ltime))
    one.run_until(6.0)
    events = [getattr(effect, "event", None) for effect in one.effects]
    for kind in (UserEvent, Query):
        assert [event.ltime for event in events if isinstance(event, kind)] == new


def test_messages_whose_marks_were_dropped_are_old_after_a_restart():
    before, after = Handled(), Handled()
    digests = [digest_of(5 + number // 100, b"%d" % number) for number in range(DIGESTS_MAX + 150)]
    for one in digests:
        before.add(one)
    after.restore([before.encoded()], clock=100)
    assert all(one in after for one in digests)
    assert digest_of(7, b"new") not in after
    assert digest_of(5, b"new") not in before


def test_an_address_that_answers_a_join_late_brings_new_events():
    cluster = make(3, 1)
    with cluster.partition(["n2"]):
        process = cluster.restart("n0", rejoin=False)
        cluster.join("n0", "n1", "n2")
        cluster.run(1.5)
        cluster.user_event("n2", "new")
        cluster.run(1.4)
    cluster.run(60)
    assert handled(process) == ["new"]


def test_gossip_reaches_a_node_whose_join_keeps_failing():
    one = OneNode("n2", retry_join=["n2"])
    one.hear_serf(user_event(7))
    one.run_until(6.0, answering=["n2"])
    one.hear_serf(user_event(8))
    assert [event.ltime for event in one.user_events()] == [8]


@pytest.mark.slow
def test_the_second_answer_to_a_join_tells_new_events_from_past_ones():
    cluster = make(3, 1)
    with cluster.partition(["n2"]):
        cluster.run(40)
        cluster.user_event("n2", "past")
        cluster.run(2)
        process = cluster.restart("n0", rejoin=False)
        cluster.join("n0", "n1")
        cluster.run(0.1)
        cluster.user_event("n2", "new")
    cluster.join("n0", "n2")
    cluster.run(60)
    assert handled(process) == ["new"]


@pytest.mark.parametrize("seed", seeds(1, 2, 3, 4))
@pytest.mark.parametrize("end", ["leave", "force-leave"])
def test_a_member_that_returns_through_one_that_has_missed_its_end_is_listed_at_once(seed, end):
    cluster = make(8, seed)
    if end == "leave":
        cluster.leave("n7")
        cluster.run(3)
    cluster.kill("n7")
    if end == "force-leave":
        cluster.run_until(lambda: cluster.statuses("n7") == {Status.FAILED}, 30)
        cluster.force_leave("n0", "n7")
    cluster.run(5)
    cluster.restart("n1", rejoin=False)
    cluster.join("n1", "n0")
    cluster.run(3)
    cluster.restart("n7", rejoin=False)
    cluster.join("n7", "n1")
    cluster.run_until(cluster.all_list_all, 0.4)  # a state exchange follows after 0.5 s or more

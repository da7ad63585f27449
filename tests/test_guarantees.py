"""Promises of docs/concepts/guarantees.md that no test of a single module covers."""

import math
from pathlib import Path

import pytest

from serfd.config.durations import Seconds
from serfd.config.settings import Config
from serfd.events import Query, Status, UserEvent
from serfd.protocol.effects import SendPacket
from serfd.protocol.gossip.peer import State
from serfd.protocol.serf.query_values import QueryParams
from serfd.protocol.wire.serf_messages import QueryMessage, UserEventMessage
from serfd.protocol.wire.swim_messages import Dead, encode
from serfd.sim import checks
from serfd.sim.cluster import Cluster
from tests.one_node import OneNode, address, state
from tests.protocol.serf.messages import query
from tests.sim.clusters import agreed, make, usual_detection_bound
from tests.sim.conftest import silent_nodes

__all__ = ["silent_nodes"]

PAGE = Path(__file__).parents[1] / "docs/concepts/guarantees.md"


def heard(cluster: Cluster, key: str) -> list[str]:
    """Return the names of the user events that a process has delivered."""
    return [e.name for _, e in cluster.processes[key].events if isinstance(e, UserEvent)]


# Members


@pytest.mark.parametrize("members", [3, 10, 100, 1000])
def test_the_table_of_time_bounds_is_what_the_simulator_checks(members: int) -> None:
    config = Config()
    seconds = (
        checks.spreading_bound(config.gossip, members),
        checks.suspicion_timeout(config.gossip, members),
        usual_detection_bound(config.gossip, members),
        checks.detection_bound(config.gossip, members, score=0),
    )
    minutes = math.ceil(checks.convergence_bound(config, members, score=0) / 60)
    cells = " | ".join(f"{math.ceil(each):,} s" for each in seconds)
    assert f"| {members:,} | {cells} | {minutes} min |" in PAGE.read_text(encoding="utf-8")


def test_without_faults_no_member_is_ever_suspected() -> None:
    cluster = make(10, 1)
    cluster.run(seconds=120)
    assert cluster.happened("suspects") == cluster.happened("member-failed") == []


def test_a_crash_is_detected_by_all_even_if_a_third_of_all_packets_are_lost() -> None:
    cluster = make(10, 1)
    with cluster.lossy(1 / 3):
        cluster.kill("n3")
        cluster.run_until(
            lambda: cluster.statuses("n3") == {Status.FAILED}, cluster.detection_bound
        )


@pytest.mark.parametrize(("accuser", "status"), [("n2", "failed"), ("n3", "left")])
@pytest.mark.parametrize("incarnation", [4, 5])
def test_a_stale_alive_message_does_not_revive_a_member(
    incarnation: int, accuser: str, status: str
) -> None:
    one = OneNode("n2")
    one.hear(OneNode.alive("n3", 5), Dead(5, "n3", accuser))
    one.run_until(29.0, answering=["n2"])
    one.events()
    one.hear(OneNode.alive("n3", incarnation))
    assert (one.statuses()["n3"], one.events()) == (status, [])
    one.hear(OneNode.alive("n3", 6))
    assert state(one, "n3") is State.ALIVE


def test_a_very_late_alive_message_revives_only_a_member_that_answers() -> None:
    one = OneNode("n2", "n3")
    one.hear(Dead(1, "n3", "n2"))
    one.run_until(31.0, answering=["n2"])
    one.events()
    one.hear(OneNode.alive("n3"))
    one.run_until(60.0, answering=["n2"])
    assert one.events() == []
    one.hear(OneNode.alive("n3"))
    one.run_until(61.0, answering=["n2", "n3"])
    assert one.events() == [("member-join", ["n3"])]


def test_a_node_that_is_cut_off_lists_all_others_as_failed_and_is_isolated() -> None:
    cluster = make(3, 1)
    with cluster.partition({"n0"}):
        cluster.run(seconds=120)
        for name in ("n1", "n2"):
            assert cluster.statuses(name, seen_by={"n0"}) == {Status.FAILED}
        assert cluster.processes["n0"].node.stats()["isolated"] == "true"


def test_a_join_is_reported_even_if_an_update_is_coalesced_with_it() -> None:
    one = OneNode(coalesce_period=Seconds(3.0), quiescent_period=Seconds(1.0))
    one.hear(OneNode.alive("n2"))
    one.hear(OneNode.alive("n2", 2, b"\xff\x81\xa4role\xa3web"))
    one.run_until(2.0, answering=["n2"])
    assert one.events() == [("member-join", ["n1", "n2"])]


# User events and queries


@pytest.mark.slow
def test_with_five_percent_loss_every_event_arrives_once_and_in_order() -> None:
    cluster = make(10, 1)
    names = [f"e{number}" for number in range(100)]
    with cluster.lossy(0.05):
        for name in names:
            cluster.user_event("n0", name, bytes(200))
        cluster.run(seconds=60)
    for key in cluster.processes:
        assert heard(cluster, key) == names


@pytest.mark.slow
def test_a_node_that_was_cut_off_gets_only_the_latest_512_events() -> None:
    cluster = make(3, 1)
    names = [f"e{number}" for number in range(600)]
    with cluster.partition({"n2"}):
        for name in names:
            cluster.user_event("n0", name)
        cluster.run(seconds=60)
    cluster.run(seconds=120)
    assert heard(cluster, "n2") == names[-512:]


@pytest.mark.slow
def test_with_three_relays_nearly_all_answers_arrive_although_packets_are_lost() -> None:
    cluster = make(20, 1)
    answers = 0
    with cluster.lossy(0.1):
        for turn in range(5):
            params = QueryParams(timeout=0.9, relay_factor=3)
            asked = cluster.query("n0", f"q{turn}", params=params)
            cluster.run(seconds=0.7)  # After this, no member is asked again.
            for key, process in cluster.processes.items():
                _, event = process.events[-1]
                assert isinstance(event, Query)
                cluster.respond(key, event, b"")
            cluster.run(seconds=0.05)
            answers += len(asked.answers)
    assert answers >= 98  # about 90 without relays


def test_rumours_about_a_thousand_members_do_not_starve_an_event_or_a_query() -> None:
    one = OneNode("n2")
    for number in range(1000):
        one.hear(OneNode.alive("n2", node=f"member-{number}", port=number + 1))
    one.node.user_event(0.0, "deploy", bytes(450), coalesce=False)
    one.hear_serf(query(payload=bytes(450)))
    one.run_until(Config().gossip.gossip_interval)
    sent = list(one.sent)
    assert one.gossiped(UserEventMessage) != []
    one.sent = sent
    assert one.gossiped(QueryMessage) != []
    assert int(one.stat("gossip_queue")) >= 1000


# Restarts


def test_a_node_with_a_snapshot_rejoins_by_itself_and_repeats_no_event() -> None:
    cluster = make(4, 1, snapshots=True)
    cluster.user_event("n0", "before")
    cluster.run(seconds=5)
    assert heard(cluster, "n3") == ["before"]
    cluster.restart("n3", new_address=True, rejoin=False)
    cluster.run_until(cluster.all_list_all, limit=1.0)
    agreed(cluster, limit=6.0)
    cluster.user_event("n0", "after")
    cluster.run(seconds=90)  # Each state exchange contains both events.
    assert heard(cluster, "n3") == ["after"]


# Packets


@pytest.mark.parametrize("meta_size", [2, 512], ids=["many parts", "many bytes"])
def test_however_much_waits_a_packet_has_at_most_127_parts_and_fits_a_datagram(
    meta_size: int,
) -> None:
    one = OneNode("n2", gossip={"packet_size_max": 65_000})
    meta = b"\xff\x80".ljust(meta_size, b"\0")
    for number in range(400):
        rumour = OneNode.alive("n2", meta=meta, node=f"member-{number}", port=number + 1)
        one.node.packet_received(0.0, encode(rumour), address("n2"))
    one.node.wake(Config().gossip.gossip_interval)
    packets = [e.data for e in one.node.take_effects() if isinstance(e, SendPacket)]
    assert 100 < max(len(one.codec.open(data)[0]) for data in packets) <= 127
    assert max(map(len, packets)) <= 65_507
    assert one.stat("oversized_packets") == "0"

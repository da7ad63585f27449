"""User events, queries and keys among simulated nodes."""

import base64

import pytest

from serfd.base.errors import CommandError
from serfd.events import Query, QueryDone, UserEvent
from serfd.protocol.effects import Address
from serfd.protocol.serf.coordinates import distance
from serfd.protocol.serf.keys import INSTALL, LIST, REMOVE, USE, KeyResult
from serfd.protocol.serf.query_values import EVERYBODY, QueryParams
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.serf_messages import UserEventMessage, encode
from serfd.protocol.wire.swim_messages import Alive
from serfd.protocol.wire.swim_messages import encode as encode_swim
from serfd.sim.cluster import Cluster
from tests.sim.clusters import make, seeds

SEEDS = seeds(1, 2, 3)


def heard(cluster: Cluster, key: str) -> list[UserEvent]:
    return [e for _, e in cluster.processes[key].events if isinstance(e, UserEvent)]


@pytest.mark.slow
@pytest.mark.parametrize("loss", [0.0, 0.02, 0.1])
def test_a_burst_of_a_thousand_events_reaches_all_nodes_once_and_in_order(loss: float) -> None:
    cluster = make(10, 1)
    asked = [cluster.user_event("n0", f"e{i}", b"x" * 100) for i in range(1000)]
    with cluster.lossy(loss):
        cluster.run_until(
            lambda: all(len(heard(cluster, k)) >= 1000 for k in cluster.processes), 20
        )
    assert all(a.result is None for a in asked)
    for key in cluster.processes:
        events = heard(cluster, key)
        assert len(events) == len({e.name for e in events}) == 1000
        assert [e.ltime for e in events] == sorted(e.ltime for e in events)


@pytest.mark.slow
def test_a_node_that_holds_back_fetches_the_events_that_it_has_missed_in_a_burst():
    cluster = make(4, 1)
    cluster.run(3)
    for i in range(1000):
        cluster.user_event("n0", f"e{i}", b"x" * 100)
    for _ in range(2):
        cluster.processes["n3"].machine.lag.note(cluster.now - 2)
    for pause in (0.1, 0.2):
        cluster.run(pause)
        with cluster.cut(["n0", "n1", "n2"], ["n3"]):
            cluster.run(0.06)
    cluster.run(60)
    assert [event.name for event in heard(cluster, "n3")] == [f"e{i}" for i in range(1000)]


@pytest.mark.slow
def test_events_of_each_sender_stay_in_order_while_others_send_too() -> None:
    cluster = make(10, 1)
    senders = ["n0", "n1", "n2", "n3", "n4"]
    for turn in range(10):
        for place, key in enumerate(senders):
            cluster.after(0.03 * turn + 0.006 * place, cluster.user_event, key, key, b"%d" % turn)
    cluster.run(seconds=2)
    for key in cluster.processes:
        for sender in senders:
            payloads = [event.payload for event in heard(cluster, key) if event.name == sender]
            assert payloads == [b"%d" % turn for turn in range(10)]


def test_events_with_the_same_lamport_time_reach_all_nodes() -> None:
    cluster = make(3, 1)
    # All have the same Lamport time, as if 300 nodes had sent one each.
    for number in range(300):
        message = UserEventMessage(1, f"e{number}", b"", coalesce=False)
        cluster.processes["n0"].node.layer.message_received(
            encode(message), Address("10.0.0.1", 7946)
        )
    cluster.user_event("n0", "last")
    cluster.run_until(lambda: all(len(heard(cluster, k)) == 301 for k in cluster.processes), 5.0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_no_event_that_is_sent_during_a_partition_is_lost(seed: int) -> None:
    cluster = make(8, seed)
    with cluster.lossy(0.1):
        with cluster.partition({"n0", "n1", "n2"}):
            for turn in range(5):
                for key in cluster.processes:
                    cluster.user_event(key, f"{key} {turn}")
                cluster.run(seconds=4)
        cluster.run_until(lambda: all(len(heard(cluster, k)) == 40 for k in cluster.processes), 60)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_events_of_a_node_that_was_cut_off_reach_all_without_regular_exchanges(seed: int) -> None:
    cluster = make(8, seed)
    with cluster.partition({"n0"}):
        for turn in range(20):
            for key in cluster.processes:
                cluster.user_event(key, f"{key} {turn}")
            cluster.run(seconds=3)
    # Regular state exchanges alone, every 30 s, take up to 61 s.
    cluster.run_until(lambda: all(len(heard(cluster, k)) == 160 for k in cluster.processes), 15)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_node_that_restarts_in_a_partition_gets_all_later_events_of_both_sides(seed: int) -> None:
    cluster = make(6, seed)
    here, there = ["n0", "n1", "n2"], ["n3", "n4", "n5"]

    def send(name: str, keys: list[str]) -> None:
        for key in keys:
            cluster.user_event(key, f"{name} {key}")
            cluster.run(seconds=0.2)

    send("past", [*here, *there])
    with cluster.partition(here):
        send("past", here)
        cluster.restart("n2", rejoin=False)
        cluster.join("n2", "n1")
        cluster.run(seconds=1)
        # The other side has seen fewer events, so these have earlier Lamport times than n2's join.
        send("new", there)
        send("new", here)
        cluster.run(seconds=30)
    cluster.run_until(lambda: len(heard(cluster, "n2")) >= 6, 60)
    cluster.run(seconds=60)
    new = {event.name for event in heard(cluster, "n2")}
    assert new == {f"new {key}" for key in cluster.processes}


@pytest.mark.slow
def test_ten_nodes_that_send_fifty_events_each_at_the_same_instant_lose_none() -> None:
    cluster = make(12, 1)
    for number in range(500):
        cluster.user_event(f"n{number % 10}", f"e{number}", b"x" * 50)
    cluster.run_until(lambda: all(len(heard(cluster, k)) >= 500 for k in cluster.processes), 20)
    for key in cluster.processes:
        assert len({event.name for event in heard(cluster, key)}) == 500


def test_an_event_reaches_all_nodes_within_milliseconds() -> None:
    cluster = make(10, 1)
    start = cluster.now
    cluster.user_event("n3", "deploy")
    cluster.run_until(lambda: all(heard(cluster, k) for k in cluster.processes), 1.0, every=0.001)
    assert cluster.now - start < 0.03


def answer(cluster: Cluster, name: str) -> None:
    """Let every node that has received this query answer it."""
    for key, process in cluster.processes.items():
        for _, event in list(process.events):
            if isinstance(event, Query) and event.name == name:
                cluster.respond(key, event, key.encode())


@pytest.mark.parametrize("seed", SEEDS)
def test_a_query_ends_when_all_nodes_have_answered(seed: int) -> None:
    cluster = make(10, seed)
    start = cluster.now
    asked = cluster.query("n4", "load", params=QueryParams(want_ack=True, relay_factor=2))
    cluster.run(seconds=0.1)
    answer(cluster, "load")
    cluster.run(seconds=0.1)
    assert asked.result == QueryDone(acks=10, responses=10, audience=10)
    assert asked.finished_at is not None
    assert asked.finished_at - start < 0.2
    answers = {a.sender: a.payload for a in asked.answers if not a.is_ack}
    assert answers == {key: key.encode() for key in cluster.processes}


def answers_to_a_query(cluster: Cluster, name: str, params: QueryParams) -> list[str]:
    """Return whose answers n4 gets if every node answers as soon as it hears the query."""
    asked = cluster.query("n4", name, params=params)
    answered: set[str] = set()
    while asked.finished_at is None:
        cluster.run(seconds=0.05)
        for key, process in cluster.processes.items():
            for _, event in process.events:
                if isinstance(event, Query) and event.name == name and key not in answered:
                    answered.add(key)
                    cluster.respond(key, event, key.encode())
    return [answer.sender for answer in asked.answers]


@pytest.mark.slow
def test_answers_that_are_lost_are_sent_again() -> None:
    answers = 0
    for seed in range(5):
        cluster = make(20, seed)
        with cluster.lossy(0.10):
            answers += len(answers_to_a_query(cluster, "load", QueryParams(timeout=6.0)))
    # 91 of 100 without repetition; each answer, and the request for it, has two more attempts.
    assert answers >= 98


@pytest.mark.slow
def test_nearly_all_answers_arrive_although_three_packets_in_ten_are_lost() -> None:
    cluster = make(6, 1)
    with cluster.lossy(0.3):
        senders = [answers_to_a_query(cluster, f"q{turn}", QueryParams()) for turn in range(100)]
    assert sum(len(set(each) - {"n4"}) for each in senders) >= 0.95 * 500  # of the other five nodes


def test_a_query_that_a_node_does_not_answer_lasts_until_its_timeout() -> None:
    cluster = make(5, 1)
    asked = cluster.query("n0", "load", params=QueryParams(timeout=2.0, want_ack=True))
    cluster.run(seconds=1.9)
    assert asked.finished_at is None
    cluster.run(seconds=0.2)
    assert asked.result == QueryDone(acks=5, responses=0, audience=5)


def test_a_query_does_not_wait_for_a_node_that_fails_during_it() -> None:
    cluster = make(5, 1)
    cluster.kill("n4")
    asked = cluster.query("n0", "load", params=QueryParams(timeout=120.0))
    cluster.run(seconds=0.1)
    answer(cluster, "load")
    cluster.run(seconds=40)
    assert asked.result == QueryDone(acks=0, responses=4, audience=4)


def keys(cluster: Cluster, query: str, key: bytes = b"") -> KeyResult:
    asked = cluster.change_keys("n0", query, base64.b64encode(key).decode())
    cluster.run(seconds=1.0)
    assert asked.finished_at is not None
    assert isinstance(asked.result, KeyResult)
    return asked.result


def test_a_cluster_changes_its_keys_while_it_runs() -> None:
    old, new = bytes(range(16)), bytes(range(32))
    cluster = make(4, 1, keys=[old])
    assert keys(cluster, LIST).keys == {base64.b64encode(old).decode(): 4}
    for query in (INSTALL, USE):
        assert keys(cluster, query, new).error == ""
    assert keys(cluster, REMOVE, old).error == ""
    assert keys(cluster, LIST).keys == {base64.b64encode(new).decode(): 4}
    cluster.run(seconds=30)
    assert cluster.all_list_all()


def test_an_invalid_key_change_is_reported_by_every_node() -> None:
    key = bytes(range(16))
    cluster = make(3, 1, keys=[key])
    result = keys(cluster, REMOVE, key)
    assert result.error == "3/3 nodes reported failure"
    assert set(result.messages.values()) == {"Removing the primary key is not allowed"}
    assert "16, 24 or 32" in next(iter(keys(cluster, INSTALL, b"short").messages.values()))
    error = cluster.change_keys("n0", INSTALL, "!")
    cluster.run(seconds=0.1)
    assert isinstance(error.result, CommandError)
    assert str(error.result) == "illegal base64 data at input byte 0"


def test_key_changes_are_made_one_after_the_other() -> None:
    cluster = make(3, 1, keys=[bytes(16)])
    new = base64.b64encode(bytes(range(32))).decode()
    asked = [cluster.change_keys("n0", query, new) for query in (INSTALL, USE, LIST)]
    cluster.run(seconds=2)
    assert [a.result.error for a in asked] == ["", "", ""]
    assert len(asked[-1].result.keys) == 2


@pytest.mark.slow
def test_nodes_learn_their_distances() -> None:
    cluster = make(4, 1)
    cluster.run(seconds=120)
    n0 = cluster.processes["n0"].node
    own, other = n0.coordinate("n0"), n0.coordinate("n2")
    assert own is not None
    assert other is not None
    # A round trip takes about a millisecond.
    assert 0.0002 < distance(own, other) < 0.01
    assert n0.coordinate("nobody") is None


@pytest.mark.slow
def test_of_two_nodes_with_the_same_name_the_one_that_most_nodes_know_stays() -> None:
    cluster = make(5, 1)
    intruder = cluster.start("impostor", name="n1")
    cluster.join("impostor", "n3")
    cluster.run(seconds=60)
    assert not intruder.is_running
    assert cluster.processes["n1"].is_running


def test_a_forged_claim_to_the_name_of_a_lone_node_does_not_stop_it() -> None:
    cluster = make(1, 1)
    process = cluster.processes["n0"]
    local = process.node.memberlist.local
    claim = Alive(99, "n0", bytes((10, 9, 9, 9)), 7946, b"", local.versions)
    data = PacketCodec(Envelope()).seal([encode_swim(claim)], crc=False, nonce=bytes)
    cluster.deliver("n0", data, Address("10.9.9.9", 7946))
    cluster.run(seconds=30)
    assert process.is_running


def test_queries_are_for_all_nodes_by_default() -> None:
    assert QueryParams() == EVERYBODY

"""Membership, user events and queries share every packet: a flood of one does not stop the
others."""

from collections.abc import Iterable
from functools import partial

import pytest

from serfd.events import Query, Status, UserEvent
from serfd.sim.cluster import Cluster
from serfd.sim.process import IssuedCommand
from tests.sim.clusters import agreed, make, seeds, usual_detection_bound

pytestmark = pytest.mark.slow

SEEDS = seeds(1, 2)
LARGE = b"x" * 450
"""A message with this payload fills what two others of that size leave of a packet."""


def all_heard(cluster: Cluster, name: str, keys: Iterable[str]) -> bool:
    """Whether these nodes have received the event or query with this name."""
    return all(
        any(isinstance(e, UserEvent | Query) and e.name == name for _, e in reversed(events))
        for events in (cluster.processes[key].events for key in keys)
    )


def send_both(cluster: Cluster, keys: Iterable[str], limit: float, round_: int = 0) -> None:
    """Send an event and a query; each must reach these nodes within `limit` seconds."""
    event, query = f"event {round_}", f"query {round_}"
    cluster.user_event("n3", event, LARGE)
    cluster.query("n4", query, LARGE)
    for name in (event, query):
        cluster.run_until(partial(all_heard, cluster, name, keys), limit, every=0.01)


class Flood:
    """One node that sends events as fast as it can."""

    def __init__(self, cluster: Cluster, key: str) -> None:
        self.cluster = cluster
        self.key = key
        self.sent = 0
        self.go_on()

    def go_on(self) -> None:
        for _ in range(99):
            self.send()
        self.send().on_finish.append(lambda _: self.go_on())

    def send(self) -> IssuedCommand:
        self.sent += 1
        return self.cluster.user_event(self.key, f"e{self.sent}", b"x" * 200)


@pytest.mark.parametrize("seed", SEEDS)
def test_during_a_flood_of_events_a_crash_and_a_join_are_noticed_as_usual(seed: int) -> None:
    cluster = make(8, seed)
    flood = Flood(cluster, "n0")
    cluster.run(seconds=1)
    cluster.kill("n6")
    usual = usual_detection_bound(cluster.config.gossip, 8)
    cluster.run_until(lambda: cluster.statuses("n6") == {Status.FAILED}, usual)
    cluster.start("new")
    cluster.join("new", "n3")
    cluster.run_until(lambda: cluster.statuses("new") == {Status.ALIVE}, 0.5, every=0.01)
    cluster.update_tags("n5", {"role": "database"})
    agreed(cluster, limit=0.5)
    assert flood.sent >= 1000
    assert {happening.about for happening in cluster.happened("suspects")} == {"n6"}


@pytest.mark.parametrize("seed", SEEDS)
def test_while_a_hundred_nodes_join_events_and_queries_arrive_quickly(seed: int) -> None:
    cluster = make(20, seed)
    old = list(cluster.processes)
    for number in range(100):
        cluster.start(f"new-{number}")
        cluster.after(number * 0.005, cluster.join, f"new-{number}", old[number % 20])
    for round_ in range(5):
        send_both(cluster, old, 0.5, round_)
        cluster.run(seconds=0.1)


@pytest.mark.parametrize("seed", SEEDS)
def test_while_a_quarter_of_the_cluster_fails_events_and_queries_arrive(seed: int) -> None:
    cluster = make(40, seed)
    for number in range(30, 40):
        cluster.kill(f"n{number}")
    alive = list(cluster.processes)[:30]
    for round_ in range(25):
        send_both(cluster, alive, 1.0, round_)
        cluster.run(seconds=1)
    assert cluster.happened("member-failed") != []


def test_while_every_member_keeps_changing_its_tags_events_and_queries_arrive() -> None:
    cluster = make(20, 1)
    keys = list(cluster.processes)
    changes = [0]

    def change(key: str) -> None:
        changes[0] += 1
        cluster.update_tags(key, {"x": f"{changes[0]:06}" + "y" * 450})
        cluster.after(0.1, change, key)

    for number, key in enumerate(keys):
        cluster.after(number * 0.005, change, key)
    cluster.run(seconds=1)
    send_both(cluster, keys, 0.5)
    cluster.run(seconds=1)
    assert changes[0] > 400

"""A leave stays a leave, and a pruned host is forgotten until it runs again."""

import pytest

from serfd.events import MemberEvent, MemberEventKind, Service, Status
from serfd.protocol.serf.snapshot import replay
from serfd.sim.cluster import Cluster
from tests.sim.clusters import make, seeds

SEEDS = seeds(1, 2, 3)
PRUNE_WAIT = 5.5


def story(cluster: Cluster, observer: str, name: str, *, since: float) -> list[MemberEventKind]:
    return [
        event.kind
        for at, event in cluster.processes[observer].events
        if at >= since and isinstance(event, MemberEvent) and event.members[0].name == name
    ]


def say_farewell(cluster: Cluster, key: str) -> None:
    cluster.leave(key)
    cluster.run_until(lambda: cluster.statuses(key) == {Status.LEFT}, 1.0, every=0.01)


def crash_and_prune(cluster: Cluster, key: str) -> None:
    """Return when all have pruned a member whose death none has noticed."""
    since = cluster.now
    cluster.kill(key)
    cluster.force_leave("n0", key, prune=True)
    cluster.run(PRUNE_WAIT + 1.0)
    assert story(cluster, "n0", key, since=since) == [MemberEventKind.REAP]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_tag_that_is_set_after_the_farewell_revives_nobody(seed: int) -> None:
    cluster = make(4, seed)
    since = cluster.now
    say_farewell(cluster, "n3")
    tagged = cluster.update_tags("n3", {"role": "gone"})
    cluster.run(30)
    assert (tagged.result, tagged.took) == (None, 0.0)
    for observer in cluster.processes:
        assert story(cluster, observer, "n3", since=since) == [MemberEventKind.LEAVE]


def test_services_that_change_after_the_farewell_show_only_on_their_own_node() -> None:
    cluster = make(3, 1)
    since = cluster.now
    say_farewell(cluster, "n2")
    leaver = cluster.processes["n2"]
    web = Service(id="web", name="web", port=80)
    publish = leaver.node.layer.services.publish
    cluster.issue(leaver, leaver.node.call(cluster.now, lambda: publish([web])))
    cluster.run(30)
    assert [service.id for service in leaver.node.member("n2").services] == ["web"]
    for observer in cluster.processes:
        assert story(cluster, observer, "n2", since=since) == [MemberEventKind.LEAVE]


@pytest.mark.parametrize("new_address", [False, True])
@pytest.mark.parametrize("snapshots", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_host_that_is_pruned_before_its_death_is_noticed_is_listed_when_it_returns(
    seed: int, *, snapshots: bool, new_address: bool
) -> None:
    cluster = make(4, seed, "wan", snapshots=snapshots)
    crash_and_prune(cluster, "n3")
    cluster.restart("n3", rejoin=not snapshots, new_address=new_address)
    cluster.run(3)
    assert cluster.statuses("n3") == {Status.ALIVE}


def test_a_pruned_host_that_stays_away_is_not_reported_again() -> None:
    cluster = make(4, 1, "wan")
    since = cluster.now
    crash_and_prune(cluster, "n3")
    cluster.run(300)
    for observer in ("n0", "n1", "n2"):
        assert story(cluster, observer, "n3", since=since) == [MemberEventKind.REAP]


def test_a_host_that_returns_through_its_snapshot_in_time_is_not_pruned() -> None:
    cluster = make(4, 1, "wan", snapshots=True)
    cluster.kill("n3")
    cluster.force_leave("n0", "n3", prune=True)
    cluster.run(PRUNE_WAIT - 1.0)
    assert cluster.statuses("n3") == {Status.LEAVING}
    cluster.restart("n3", rejoin=False)
    cluster.run(10)
    assert cluster.statuses("n3") == {Status.ALIVE}
    assert cluster.happened("member-reap") == []


@pytest.mark.parametrize("seed", SEEDS)
def test_a_failed_host_that_was_pruned_twice_is_alive_when_it_returns(seed: int) -> None:
    cluster = make(4, seed, snapshots=True)
    cluster.kill("n3")
    cluster.run_until(lambda: cluster.statuses("n3") == {Status.FAILED}, cluster.detection_bound)
    for operator in ("n0", "n1"):
        cluster.force_leave(operator, "n3", prune=True)
        cluster.run(2)
    cluster.restart("n3", rejoin=False)
    cluster.run(3)
    assert cluster.statuses("n3") == {Status.ALIVE}


def test_a_host_that_was_pruned_while_it_was_cut_off_is_alive_when_it_is_back() -> None:
    cluster = make(4, 1)
    with cluster.partition(["n3"]):
        cluster.run(30)
        for operator in ("n0", "n1"):
            cluster.force_leave(operator, "n3", prune=True)
            cluster.run(6)
    cluster.run_until(lambda: Status.NONE not in cluster.statuses("n3"), 40)
    cluster.run(2)
    assert cluster.statuses("n3") == {Status.ALIVE}


def test_a_host_that_is_pruned_before_its_death_is_noticed_leaves_the_snapshot() -> None:
    cluster = make(2, 1, "wan", snapshots=True)
    crash_and_prune(cluster, "n1")
    remembered = replay(cluster.interpreter.snapshots["n0"], rejoin_after_leave=False)
    assert [*remembered.nodes, *remembered.lost] == ["n0"]


def test_the_last_member_trusts_its_view_when_it_has_pruned_the_other() -> None:
    cluster = make(2, 1, "wan")
    crash_and_prune(cluster, "n1")
    cluster.run(120)
    assert cluster.processes["n0"].node.stats()["trust"] == "trusted"


@pytest.mark.parametrize("seed", SEEDS)
def test_a_host_is_alive_when_it_is_back_although_another_was_forced_out_with_it(seed: int) -> None:
    cluster = make(4, seed)
    with cluster.partition(["n2", "n3"]):
        cluster.run(30)
        cluster.force_leave("n0", "n2", prune=False)
        for operator in ("n0", "n1"):
            cluster.force_leave(operator, "n3", prune=True)
            cluster.run(1)
    for _ in range(400):
        cluster.run(0.1)
        assert Status.LEAVING not in cluster.statuses("n3")
    assert cluster.statuses("n3") == {Status.ALIVE}


@pytest.mark.parametrize("prune", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_host_joins_as_alive_on_a_member_that_has_only_heard_its_force_leave(
    seed: int, *, prune: bool
) -> None:
    cluster = make(3, seed)
    cluster.kill("n2")
    cluster.run_until(lambda: cluster.statuses("n2") == {Status.FAILED}, cluster.detection_bound)
    cluster.restart("n1")
    cluster.run(2)
    cluster.force_leave("n1", "n2", prune=prune)
    cluster.run(3)
    since = cluster.now
    cluster.restart("n2")
    cluster.run(5)
    for observer in ("n0", "n1"):
        statuses = [
            member.status
            for at, event in cluster.processes[observer].events
            if at >= since and isinstance(event, MemberEvent)
            for member in event.members
        ]
        assert statuses == [Status.ALIVE]

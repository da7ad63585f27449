"""A drain of the whole node hands over its resources."""

import pytest

from serfd.features.failover.election.elected_keys import TAGS_SPARED
from serfd.features.failover.feature import FailoverFeature
from serfd.hooks import DrainIncomplete
from tests.features.failover.operations.lamps import (
    FAILING,
    MAJORITY,
    RUNNING,
    lamps,
    problems,
    starts,
)
from tests.features.services.drain.conftest import Operator, Site
from tests.plugins.owner.resources import Programs, table

__all__ = ["lamps"]
pytestmark = pytest.mark.slow


@pytest.fixture
def lit(lamps, tmp_path):
    """n1 holds the lamp."""

    def make(candidates):
        cluster = lamps(candidates)
        cluster.load(Operator)
        return Site(cluster, [], tmp_path)

    return make


def test_the_successor_runs_when_the_drain_ends_and_a_restart_takes_nothing_back(lit):
    site = lit(2)
    drain, held = site.drain("n1", ""), set()
    drain.deferred.addCallback(lambda _: held.update(RUNNING))
    assert (drain.result().kept, held) == ((), {"n2"})
    site.cluster.stop("n1")
    site.cluster.restart("n1")
    site.cluster.run(60)
    assert FailoverFeature.of(site.agent("n1")._agent).resources.is_drained
    site.undrain("n1", "").result()
    assert not FailoverFeature.of(site.agent("n1")._agent).resources.is_drained


def test_a_resource_without_another_candidate_fails_the_drain_unless_it_is_forced(lit):
    site = lit(1)
    with pytest.raises(DrainIncomplete, match=r"lamp.*Maintenance stays on"):
        site.drain("n1", "", keep=0).result(within=20)
    assert len(site.drain("n1", "", force=True).result(within=20).kept) == 1
    assert {"n1"} == RUNNING


def test_a_successor_that_cannot_start_is_named_at_the_timeout(lit):
    site = lit(2)
    FAILING.add(("n2", "gained"))
    with site.cluster.errors_allowed(), pytest.raises(DrainIncomplete, match="lamp"):
        site.drain("n1", "", timeout=1, force=True).result()
    FAILING.clear()


# A drain causes no outage.


@pytest.fixture
def operated(lamps, tmp_path):
    """n1 holds the lamp, and any node can be drained."""

    def make(candidates, **settings):
        cluster = lamps(candidates, **settings)
        cluster.load(Operator, on=cluster.names)
        return Site(cluster, [], tmp_path)

    return make


HEALTHY = {"tags": {"role": "lamp", "health": "(|passing)"}}


@pytest.mark.parametrize("settings", [{}, MAJORITY, {"own_process": True}])
def test_the_last_candidate_keeps_a_resource_with_health_in_its_tags(operated, settings):
    site = operated(3, **HEALTHY, **settings)
    for name in "n2", "n3":
        site.drain(name, "").result()
    with pytest.raises(DrainIncomplete, match="lamp stays on n1"):
        site.drain("n1", "", keep=0).result()
    site.cluster.run(20)
    site.undrain("n1", "").result()
    site.cluster.run(5)
    assert (RUNNING, starts()) == ({"n1"}, [])
    site.drain("n1", "", force=True).result()
    site.undrain("n3", "").result()
    site.cluster.run(5)
    assert (RUNNING, starts()) == ({"n3"}, ["n3"])


@pytest.mark.parametrize("apart", [0, 0.001, 0.1, 0.4])
@pytest.mark.parametrize("order", ["n1 n2", "n2 n1", "n1 n2 n3", "n3 n2 n1"])
def test_of_drains_of_all_candidates_one_fails_and_keeps_the_resource(operated, order, apart):
    names, drains = order.split(), {}
    site = operated(len(names), **(HEALTHY | MAJORITY if names[2:] else {}))
    for name in names:
        drains[name] = site.drain(name, "", keep=0, timeout=10)
        site.cluster.run(apart)
    site.cluster.run(12)
    (holder,) = RUNNING
    with pytest.raises(DrainIncomplete, match=f"lamp stays on {holder}"):
        drains.pop(holder).result()
    assert [each.result().kept for each in drains.values()] == [()] * len(drains)


@pytest.fixture
def requiring(serf_cluster, tmp_path):
    """n1 holds `db`, which requires a service and takes 2 s to stop; n2 stands by."""
    cluster, names = serf_cluster(3), ["n1", "n2"]
    site, programs = Site(cluster, [], tmp_path), Programs(cluster)
    cluster.load(Operator, on=cluster.names)
    for name in names:
        site.register(name, "disk")
    programs.load("owner", {"db": table("db", prefer=names, requires=["disk"])}, on=names)
    cluster.run(60)
    assert programs.running == {"db@n1"}
    programs.seconds["-db"] = 2
    return site, programs


def test_a_successor_that_becomes_unfit_takes_over_before_it_is_drained(requiring):
    site, programs = requiring
    first = site.drain("n1", "", keep=0)
    site.cluster.run(0.5)
    site.agent("n2").registry.set_maintenance("disk", enable=True)
    site.cluster.run(0.5)
    with pytest.raises(DrainIncomplete, match="db stays on n2"):
        site.drain("n2", "", keep=0).result()
    assert (first.result().kept, programs.running) == ((), {"db@n2"})


def test_the_drain_of_an_unfit_member_does_not_wait_for_a_holder_that_stays(requiring):
    site, programs = requiring
    site.agent("n2").registry.set_maintenance("disk", enable=True)
    site.cluster.run(2)
    site.drain("n1", "", force=True).result()
    assert (site.drain("n2", "", keep=0).result().kept, programs.running) == ((), {"db@n1"})


def test_a_successor_whose_drain_times_out_has_changed_nothing(operated):
    site = operated(2)
    site.drain("n1", "")
    site.cluster.run(0.1)
    with pytest.raises(DrainIncomplete, match=r"n1 \(it is handing lamp lamp over.*not begun"):
        site.drain("n2", "", timeout=0.05).result()
    site.cluster.run(2)
    assert (RUNNING, site.maintenance("n2")) == ({"n2"}, {})


@pytest.mark.parametrize("is_mutual", [True, False])
@pytest.mark.parametrize("leaving", ["is drained", "fails"])
def test_without_a_quorum_nobody_waits_for_a_drained_member_behind_a_broken_link(
    operated, is_mutual, leaving
):
    site = operated(3)
    cluster, cut = site.cluster, site.cluster.simulation.cut
    with cut(["n1"], ["n2"]), cut(["n2"] if is_mutual else [], ["n1"]):
        site.drain("n1", "").result()
        cluster.run(5)
        site.drain("n3", "").result() if leaving == "is drained" else cluster.fail("n3")
        cluster.run(10)
        assert RUNNING - {"n3"} == {"n2"}
        assert starts().count("n2") == 1
    site.undrain("n1", "").result()
    cluster.run(15)
    assert ("n1" in RUNNING, "unfit-lamp" in site.agent("n1").tags) == (True, False)


def test_a_drain_sets_no_tag_for_a_resource_whose_candidates_all_answer(operated):
    site = operated(2)
    site.drain("n1", "").result()
    site.cluster.run(10)
    assert "unfit-lamp" not in site.agent("n1").tags


def test_a_drained_member_with_many_resources_keeps_room_in_its_tags(serf_cluster):
    cluster = serf_cluster(3)
    things = {f"thing-{number}": table("it", prefer=cluster.names) for number in range(30)}
    Programs(cluster).load("owner", things)
    cluster.load(Operator, on="n1")
    cluster.run(11)
    agent = cluster.plugin("operator", on="n1").agent
    agent.resources.set_drained(is_drained=True)
    cluster.run(3)
    with cluster.simulation.cut(["n1"], ["n3"]):
        cluster.fail("n2")
        cluster.run(10)
    assert 10 < sum(tag.startswith("unfit-") for tag in agent.tags) < 30
    assert agent.tags_room() >= TAGS_SPARED
    assert "cannot be set" not in cluster.log


@pytest.mark.parametrize(("first", "second"), [("n2", "n3"), ("n3", "n2")])
def test_drains_count_a_witness_that_has_no_table(operated, first, second):
    site = operated(2, witnesses=["n3"], **MAJORITY)
    assert site.drain(first, "").result().warnings == ()
    site.cluster.run(2)
    assert site.drain(second, "").result().warnings == (
        f"lamp lamp has no holder while serfd is stopped on {second} and {first}: its quorum is "
        "2, and the voters that remain are: n1",
    )


def test_the_drain_of_a_witness_warns_if_a_candidate_is_down(operated):
    site = operated(2, witnesses=["n3"], **MAJORITY)
    site.cluster.fail("n2")
    (warning,) = site.drain("n3", "").result().warnings
    assert warning.startswith("lamp lamp has no holder while serfd is stopped on n3: its quorum")


def test_the_drain_of_a_member_that_does_not_vote_warns_of_nothing(operated):
    site = operated(3, **MAJORITY)
    site.cluster.fail("n2")
    assert site.drain("n4", "").result().warnings == ()


def test_a_drain_and_the_holder_warn_while_no_voter_can_be_spared(operated):
    site = operated(3, **MAJORITY)
    assert site.drain("n3", "").result().warnings == ()
    assert "stopped on n2 and n3" in site.drain("n2", "").result().warnings[0]
    site.cluster.fail("n3")
    assert site.drain("n2", "").result().warnings == (
        "lamp lamp has no holder while serfd is stopped on n2: its quorum is 2, and the voters "
        "that remain are: n1",
    )
    site.cluster.run(10)
    assert problems(site.cluster, "n1") == [
        "lamp lamp will stop if one more voter fails: its quorum is 2, and only n1, n2 answer"
    ]
    site.cluster.restart("n3")
    site.cluster.update_tags("n3", role="lamp")
    site.cluster.run(20)
    assert problems(site.cluster, "n1") == []


def test_status_warns_of_a_voter_too_many_even_if_it_is_in_maintenance(operated):
    site = operated(4, **HEALTHY, **MAJORITY)
    site.drain("n3", "").result()
    site.cluster.run(5)
    assert problems(site.cluster, "n1") == [
        "lamp lamp: quorum: 2 is no majority of 4 voters, so a partition can have two holders"
    ]
    site.cluster.leave("n3")
    site.cluster.run(5)
    assert problems(site.cluster, "n1") == []


@pytest.mark.parametrize(("settings", "holder"), [({}, "n1"), (HEALTHY, "n2")])
def test_maintenance_without_a_drain_names_what_stays(operated, settings, holder):
    site = operated(2, **settings)
    site.agent("n1").registry.set_maintenance("", enable=True)
    kept = site.agent("n1").resources.kept_in_maintenance()
    site.cluster.run(5)
    assert {holder} == RUNNING
    assert kept == ([] if settings else ["lamp lamp stays on n1: only a drain hands it over"])


# After a reboot.


def reboot(site, name):
    site.drain(name, "", force=True, until_restart=True, timeout=5).deferred.addErrback(
        lambda _: None
    )
    site.cluster.run(6)
    site.cluster.stop(name)
    site.cluster.restart(name)
    site.cluster.update_tags(name, role="lamp")
    site.cluster.run(30)


@pytest.fixture
def checked(lamps, tmp_path):
    """n1 and n2 are candidates, and have instances whose checks wait for a report."""

    def make(*instances, **settings):
        cluster = lamps(2, **settings)
        cluster.load(Operator, on=cluster.names)
        site = Site(cluster, [], tmp_path)
        for name in ("n1", "n2"):
            for instance in instances:
                site.register(name, instance, check={"ttl": "1h"})
        return site

    return make


def test_each_instance_returns_by_its_own_checks_and_the_resource_with_the_last(checked):
    site = checked("web", "db")
    reboot(site, "n1")
    site.agent("n1").registry.report("web")
    site.cluster.run(30)
    assert (site.healthy("n2"), site.maintenance("n1"), RUNNING) == (["n1"], {"db": ""}, {"n2"})
    site.agent("n1").registry.report("db")
    site.cluster.run(30)
    assert (site.maintenance("n1"), RUNNING) == ({}, {"n1"})


def test_a_standby_whose_check_never_passes_returns_its_instances_without_a_check(checked):
    site = checked("db")
    site.register("n2", "web")
    reboot(site, "n2")
    assert (site.healthy("n1"), site.maintenance("n2")) == (["n2"], {"db": ""})


@pytest.mark.parametrize("health", [{}, {"health": "(|passing)"}])
def test_a_node_whose_check_has_not_passed_takes_over_but_takes_nothing_back(checked, health):
    site = checked("db", tags={"role": "lamp", **health})
    reboot(site, "n2")
    reboot(site, "n1")
    assert {"n2"} == RUNNING
    site.agent("n1").registry.set_maintenance("", enable=False)
    site.cluster.run(30)
    assert (site.maintenance("n1"), RUNNING) == ({}, {"n1"})
